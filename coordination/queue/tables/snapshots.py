"""The snapshots of jobs, as the queue records them: only the roots of their trees, whose bytes are on the nodes.

docs/internals/snapshots.md describes the trees and how long each is kept.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Any, NamedTuple, Self

from coordination.jobs.records import FileTree, JobSnapshot
from coordination.queue import commands as c
from coordination.queue.tables import attempt_snapshots, snapshot_ranking
from coordination.queue.tables.files import MAX_SAVED_NAME, Outputs
from coordination.queue.tables.snapshot_ranking import DOUBTED, Ranked

# How the process had ended when a snapshot was taken. STOPPED: it was released, preempted or drained.
RUNNING, STOPPED, FAILED, COMPLETED = "", "stopped", "failed", "completed"
PARTS = ("whole", "outputs", "checkpoints")
FOLLOWED = "followed/"  # the start of the names of further parts
MAX_DOUBT_CHARS = 300
_ABOUT_FLAWS: dict[str, Any] = {"flaw": "", "is_unproven": False, "has_new_state": False}  # omitted at these defaults
_ABOUT_PROGRESS: dict[str, Any] = {"was_restored": False, "has_changed": False, "has_advanced": False}  # likewise
_OPTIONAL = {*_ABOUT_FLAWS, *_ABOUT_PROGRESS, "is_only_model"}
# `Ranked.set_aside` of the snapshot that has the row `s`, in either table. NULL if that snapshot was never ranked.
SET_ASIDE = "(SELECT CAST(body AS TEXT) ->> '$.marks[0]' FROM snapshots m WHERE m.seq = s.seq AND m.n = s.n LIMIT 1)"
_UP_TO = "seq = ? AND n <= ? AND n NOT IN (SELECT value FROM json_each(?))"


class Snapshot(NamedTuple):
    """The files of one process of a job at one moment.

    The next attempt is restored from the tree `whole`. `outputs` and `checkpoints` are the parts of it that users
    fetch, and None if they are empty. `name` is the newest entry of $P2P_CHECKPOINT_DIR. `resumes` is set if there are
    checkpoints or declared outputs, from which another attempt can continue. `metrics` is the job's summary at that
    moment (`metric_summary.packed`).

    `saved_after_ms` is how long the attempt had run when it wrote its newest checkpoint, or 0 if it has saved no new
    work. That is a guess, which ranks snapshots and estimates the work at risk. Retries depend on three observations
    instead: the attempt `was_restored` with files that an earlier one wrote, it `has_changed` a file, and it
    `has_advanced` from such a file (`p2p.snapshots.new_work`).

    `has_project` means that `whole` also serves as the project tree (docs/internals/files.md). `followed` has
    a tree for each folder that other components follow (`p2p.snapshots.followed`).

    `doubt` says why the program may have been in the middle of a save, and is empty if nothing suggests that. A
    snapshot `is_overdue` if the doubts had lasted until the job's deadline. It `has_state` unless the job has only
    written logs and settings so far, or a first save that is certainly cut off. The leader sets `is_mixed` if the
    snapshots of a gang's members have no moment in common.

    `flaw` names the files that were not captured as they were. With `is_unproven`, not all of them are merely
    unreadable. A flawed snapshot that has no other doubt repeats its flaw as an overdue `doubt`. With
    `has_new_state`, a file that is neither flawed, a log nor a setting has new content: since the attempt's start, or
    for a flawed snapshot since its last complete one."""

    whole: Outputs
    outputs: Outputs | None = None
    checkpoints: Outputs | None = None
    name: str = ""
    resumes: bool = False
    ending: str = RUNNING
    metrics: str = ""
    saved_after_ms: int = 0
    has_project: bool = False
    followed: Mapping[str, Outputs] = {}
    doubt: str = ""
    is_overdue: bool = False
    has_state: bool = True
    is_mixed: bool = False
    flaw: str = ""
    is_unproven: bool = False
    has_new_state: bool = False
    was_restored: bool = False
    has_changed: bool = False
    has_advanced: bool = False
    is_only_model: bool = False  # set by workers up to 0.6.0, and needed to replay their entries (`compared`)

    @property
    def may_be_in_save(self) -> bool:
        """Whether it has a doubt besides its flaw."""
        return self.doubt not in ("", self.flaw)

    @property
    def trees(self) -> dict[str, Outputs]:
        trees = {part: tree for part, tree in zip(PARTS, self[:3], strict=True) if tree is not None}
        return trees | {FOLLOWED + path: tree for path, tree in self.followed.items()}

    @property
    def needs_ranking(self) -> bool:
        """Whether it is the state of a doubtful exit, which may rank below an earlier snapshot."""
        return self.may_be_in_save and self.ending in (STOPPED, FAILED)

    def packed(self) -> bytes:
        fields = {**self._asdict(), **{part: tree._asdict() for part, tree in self.trees.items()}}
        del fields["followed"]
        fields["doubt"], fields["flaw"] = self.doubt[:MAX_DOUBT_CHARS], self.flaw[:MAX_DOUBT_CHARS]
        fields = {name: value for name, value in fields.items() if value or name not in _OPTIONAL}
        return json.dumps(fields, separators=(",", ":")).encode()

    @classmethod
    def unpacked(cls, raw: bytes) -> Self:
        """Raises ValueError for what `packed` does not produce. Unknown fields are those of a later build."""
        value = json.loads(raw)
        if not isinstance(value, dict):
            raise ValueError("a snapshot is an object")
        name, ending = value.get("name"), value.get("ending")
        if not isinstance(name, str) or len(name.encode()) > MAX_SAVED_NAME:
            raise ValueError(f"name: a text of at most {MAX_SAVED_NAME} bytes")
        if ending not in (RUNNING, STOPPED, FAILED, COMPLETED):
            raise ValueError("ending: not a known way to end")
        outputs, checkpoints = (value.get(part) and Outputs.of(value[part]) for part in PARTS[1:])
        whole = Outputs.of(value.get("whole"))
        metrics = value["metrics"] if isinstance(value.get("metrics"), str) else ""
        after_ms = value.get("saved_after_ms")
        saved_ms = max(after_ms, 0) if type(after_ms) is int else 0
        resumes, has_project = bool(value.get("resumes")), bool(value.get("has_project"))
        followed = {key[len(FOLLOWED) :]: Outputs.of(value[key]) for key in value if key.startswith(FOLLOWED)}
        trees = whole, outputs or None, checkpoints or None
        doubt = _printable(value.get("doubt"))
        flags = bool(value.get("is_overdue")), bool(value.get("has_state", True)), bool(value.get("is_mixed"))
        return cls(*trees, name, resumes, ending, metrics, saved_ms, has_project, followed, doubt, *flags)._replace(
            flaw=_printable(value.get("flaw")),
            is_unproven=bool(value.get("is_unproven")),
            has_new_state=bool(value.get("has_new_state")),
            was_restored=bool(value.get("was_restored")),
            has_changed=bool(value.get("has_changed")),
            has_advanced=bool(value.get("has_advanced")),
            is_only_model=bool(value.get("is_only_model")),
        )


def _printable(text: object) -> str:
    return text.encode(errors="backslashreplace").decode()[:MAX_DOUBT_CHARS] if isinstance(text, str) else ""


class Recorded(NamedTuple):
    """One snapshot of a job. `members` is keyed by rank, and lacks the members of a gang that have no files."""

    attempt: int
    at_ms: int
    members: dict[int, Snapshot]
    n: int = 0
    marks: object = None  # see `marks_of`

    @property
    def ranked(self) -> Ranked:
        members = self.members.values()
        saved_ms = sum(member.saved_after_ms for member in members)
        ranked = Ranked(
            self.n,
            self.attempt,
            save=(self.attempt, saved_ms) if saved_ms else (0, 0),
            has_state=any(member.has_state for member in members),
            has_doubt=bool(self.doubt),
            is_overdue=all(member.is_overdue for member in members if member.doubt),
            is_mixed=any(member.is_mixed for member in members),
            at_ms=self.at_ms,
        )
        match self.marks:
            case [str(aside), int(attempt), int(after_ms), bool(has_state), bool(inherits_doubt), *flaw]:
                if flaw:
                    ranked = self._as_flawed(ranked)._replace(is_unproven=bool(flaw[0]), inherits_flaw=bool(flaw[1]))
                save = attempt, after_ms
                return ranked._replace(set_aside=aside, save=save, has_state=has_state, inherits_doubt=inherits_doubt)
        return ranked

    @property
    def ranked_with_flaws(self) -> Ranked:
        """For a new snapshot with `KeepSnapshots.knows_flaws`. Only then do its marks say that it is flawed."""
        members = self.members.values()
        is_result = all(member.ending == COMPLETED for member in members)
        ranked = self.ranked._replace(has_new_state=is_result or any(member.has_new_state for member in members))
        return self._as_flawed(ranked) if not is_result and any(member.flaw for member in members) else ranked

    def _as_flawed(self, ranked: Ranked) -> Ranked:
        members = self.members.values()
        has_doubt = ranked.has_doubt and any(member.may_be_in_save for member in members)
        is_unproven = any(member.is_unproven for member in members)
        return ranked._replace(is_flawed=True, is_unproven=is_unproven, has_doubt=has_doubt)

    @property
    def doubt(self) -> str:
        """That of any member. The files of a completed job are its result, whatever they look like."""
        if all(member.ending == COMPLETED for member in self.members.values()):
            return ""
        return next((member.doubt for member in self.members.values() if member.doubt), "")

    @property
    def roots(self) -> tuple[str, ...]:
        """The trees from which it is restored."""
        return tuple(member.whole.root for member in self.members.values())

    @property
    def adds_work(self) -> bool:
        return any(member.saved_after_ms for member in self.members.values())

    @property
    def was_stopped(self) -> bool:
        endings = {member.ending for member in self.members.values()}
        return STOPPED in endings and endings <= {STOPPED, COMPLETED}

    @property
    def resumes(self) -> bool:
        return any(member.resumes for member in self.members.values())

    @property
    def has_final_checkpoints(self) -> bool:
        return any(member.ending == COMPLETED and member.checkpoints for member in self.members.values())

    def for_worker(self) -> dict[str, Any]:
        """`root` is the tree to restore. `trees` are all trees, which the worker has deleted once they are replaced."""
        roots = [
            {"rank": rank, "root": member.whole.root, "trees": [tree.root for tree in member.trees.values()]}
            for rank, member in self.members.items()
        ]
        return {"attempt": self.attempt, "at": self.at_ms / 1000, "members": roots}

    def as_json(self) -> JobSnapshot:
        members = self.members.values()
        trees = [tree for member in members for tree in {member.outputs, member.checkpoints} if tree is not None]
        return {
            "attempt": self.attempt,
            "at": self.at_ms / 1000,
            "final": all(member.ending != RUNNING for member in members),
            "size": sum(tree.size for tree in trees),
            "files": sum(tree.files for tree in trees),
            "members": [
                {"rank": rank, "outputs": _shown(member.outputs), "checkpoints": _shown(member.checkpoints)}
                for rank, member in self.members.items()
            ],
        }

    def with_projects(self) -> JobSnapshot:
        """For a job's record. The queue stores `as_json`, which must therefore stay as it is."""
        shown = self.as_json()
        for member, snapshot in zip(shown["members"], self.members.values(), strict=True):
            if snapshot.has_project and (project := _shown(snapshot.whole)) is not None:
                member["project"] = project
        return shown


def marks_of(ranked: Ranked) -> list[str | int]:
    """What the ranking has found out about a snapshot. The queue adds this to the stored body."""
    flaw = [ranked.is_unproven, ranked.inherits_flaw] if ranked.is_flawed else []
    return [ranked.set_aside, *ranked.save, ranked.has_state, ranked.inherits_doubt, *flaw]


def indispensable(snapshots: Sequence[Recorded]) -> set[int]:
    """The numbers of the complete snapshots that no flawed one can stand in for: the newest, and the best."""
    complete = [snapshot for snapshot in snapshots if not snapshot.ranked.is_flawed]
    if not complete or len(complete) == len(snapshots):
        return set()
    return {complete[0].n, max(complete, key=attrgetter("attempt", "at_ms")).n}


def restorable(snapshots: Sequence[Recorded]) -> list[Recorded]:
    """Those that the ranking has not set aside."""
    return [snapshot for snapshot in snapshots if not snapshot.ranked.set_aside]


def compared(members: Mapping[int, Snapshot]) -> dict[int, Snapshot]:
    """A snapshot that differs from another only in its flaws or its progress counts as a repetition of it. Voters of
    every release must agree on that."""
    return {rank: member._replace(**_ABOUT_FLAWS, **_ABOUT_PROGRESS) for rank, member in members.items()}


def _shown(tree: Outputs | None) -> FileTree | None:
    return None if tree is None else {"root": tree.root, "size": tree.size, "files": tree.files}


class _Row(NamedTuple):
    n: int
    attempt: int
    at_ms: int
    rank: int
    body: bytes


def recorded(run: Callable[..., Any], seq: int) -> list[Recorded]:
    """The snapshots of job number `seq`, in the order of their ranking. `run` executes a statement."""
    query = "SELECT n, attempt, at_ms, rank, body FROM snapshots WHERE seq = ? ORDER BY n DESC, rank"
    rows = (_Row(*row) for row in run(query, (seq,)))
    return [_of_rows(list(members)) for _, members in groupby(rows, attrgetter("n"))]


def _of_rows(rows: list[_Row]) -> Recorded:
    first, members = rows[0], {row.rank: Snapshot.unpacked(row.body) for row in rows}
    stored = json.loads(first.body)
    return Recorded(first.attempt, first.at_ms, members, first.n, stored.get("marks"))


class SnapshotTable:
    """The tables ``snapshots`` and ``snapshot_trees`` on the state machine's connection."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def insert(self, seq: int, item: c.JobSnapshot) -> int:
        """Writes the rows of a snapshot, and returns its number, which is the highest of its job."""
        _, attempt, at_ms, members = item
        bodies = {rank: body for rank, body in enumerate(members) if body is not None}
        new = {rank: Snapshot.unpacked(body) for rank, body in bodies.items()}
        n: int = self._run("SELECT coalesce(max(n), 0) + 1 FROM snapshots WHERE seq = ?", (seq,)).fetchone()[0]
        for rank, member in new.items():
            row = (seq, n, rank, attempt, at_ms, int(member.resumes), bodies[rank])
            self._run("INSERT INTO snapshots VALUES (?,?,?,?,?,?,?)", row)
        completed = (member for member in new.values() if member.ending == COMPLETED)
        results = {tree for member in completed for tree in (member.checkpoints, *member.followed.values())}
        for tree in sorted({tree for member in new.values() for tree in member.trees.values()}):
            self._run(
                "INSERT OR IGNORE INTO snapshot_trees VALUES (?,?,?,?)", (seq, n, tree.root, int(tree in results))
            )
        return n

    def drop_spare(self, command: c.DropSnapshots) -> list[str]:
        dropped = set[str]()
        query = "SELECT seq, (SELECT coalesce(max(n), 0) FROM snapshots WHERE seq = j.seq) FROM jobs j WHERE id = ?"
        for id, attempt, n in command.items:
            for seq, newest in self._run(query, (id,)).fetchall():
                if attempt:
                    dropped |= attempt_snapshots.drop(self._run, seq, attempt, command.reason)
                elif n < newest:
                    dropped |= self.drop_up_to(seq, n, indispensable(recorded(self._run, seq)))
        return sorted(dropped)

    def drop_up_to(self, seq: int, n: int, spared: Collection[int] = ()) -> set[str]:
        chosen = seq, n, json.dumps(sorted(spared))
        self._run(f"DELETE FROM snapshots WHERE {_UP_TO}", chosen)  # noqa: S608 - a constant
        rows = self._run(f"DELETE FROM snapshot_trees WHERE {_UP_TO} RETURNING root", chosen)  # noqa: S608
        return {root for (root,) in rows}

    def to_restore(self, seq: int, *, has_checkpoint: bool) -> tuple[Recorded, ...]:
        """The snapshots for the next attempt, the best first. `has_checkpoint`: it gets a ``checkpoint.json``.

        A job that failed with nothing to continue from starts from the beginning, with an empty $P2P_OUTPUT_DIR."""
        snapshots = recorded(self._run, seq)
        if snapshot_ranking.first_of([snapshot.ranked for snapshot in snapshots]) is None:
            return ()
        first = snapshots[0]
        doubted = (snapshot for snapshot in snapshots if snapshot.ranked.set_aside == DOUBTED)
        newest = next((snapshot for snapshot in doubted if snapshot.attempt >= first.attempt), first)
        return tuple(snapshots) if has_checkpoint or first.was_stopped or newest.was_stopped or first.resumes else ()
