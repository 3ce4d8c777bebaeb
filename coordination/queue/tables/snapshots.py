"""Records the snapshots of jobs, and chooses those from which the next attempt is restored.

The invariant: a job's rows are numbered in the order of their ranking, so the highest `n` is the best snapshot to
resume from. That is not always the newest one, because a snapshot that was taken in the middle of a save must not
replace a sound one. The rules of the ranking are pure, and are in `snapshot_ranking`. The queue stores only the roots
of a snapshot's trees, whose bytes are on the nodes.

A snapshot passes through this module as follows:

1. A worker describes its files as a `Snapshot`, and the leader journals that in a `commands.KeepSnapshots`.
2. `record_snapshot` inserts it, unless it is a repetition. It ranks the job's snapshots again, and deletes those that
   are no longer needed. If the new one does not rank first, the job's spec notes that, for
   `coordination.reads.older_snapshots`.
3. If it ranks first, it also becomes the *last snapshot of its attempt*, which stays fetchable after later attempts
   have replaced it.
4. When the job is claimed again, `SnapshotTable.to_restore` gives the worker the ranking.
5. If that attempt fails before it has saved, the leader may rule that `switch_for_retry` puts another snapshot first.

docs/internals/snapshots.md describes the trees and how long each is kept.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Any, NamedTuple, Self

from coordination.jobs.records import DroppedSnapshot, FileTree, JobSnapshot
from coordination.queue import commands as c
from coordination.queue.rows import RunStatement
from coordination.queue.tables import job_notes, snapshot_ranking
from coordination.queue.tables.files import MAX_SAVED_NAME, Outputs
from coordination.queue.tables.job_notes import Fallback, PassedOver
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


# -- one snapshot ------------------------------------------------------------------------------------------------------


class Snapshot(NamedTuple):
    """The files of one process of a job at one moment.

    The next attempt is restored from the tree `whole`. `outputs` and `checkpoints` are the parts of it that users
    fetch, and None if they are empty. `name` is the newest entry of $P2P_CHECKPOINT_DIR. `resumes` is set if it has a
    checkpoint or any kept file of the working directory, from which another attempt can continue. Without declared
    outputs, a user's job keeps all that it writes there. Only $P2P_OUTPUT_DIR does not count. `metrics` is the job's
    summary at that moment (`metric_summary.packed`).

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
    marks: object = None  # see `_marks_of`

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


def _marks_of(ranked: Ranked) -> list[str | int]:
    """What the ranking has found out about a snapshot. The queue adds this to the stored body."""
    flaw = [ranked.is_unproven, ranked.inherits_flaw] if ranked.is_flawed else []
    return [ranked.set_aside, *ranked.save, ranked.has_state, ranked.inherits_doubt, *flaw]


def _shown(tree: Outputs | None) -> FileTree | None:
    return None if tree is None else {"root": tree.root, "size": tree.size, "files": tree.files}


# -- recording and ranking ---------------------------------------------------------------------------------------------


def record_snapshot(run: RunStatement, seq: int, item: c.JobSnapshot, command: c.KeepSnapshots) -> set[str]:
    """Records a snapshot, unless it is a repetition. Returns the trees of the snapshots that it displaces."""
    members = {rank: Snapshot.unpacked(body) for rank, body in enumerate(item.members) if body is not None}
    new = Recorded(item.attempt, item.taken_ms, members)
    before, notes = recorded(run, seq), job_notes.of(run, seq)
    if not members or _is_repeated(new, before):
        return set()
    if "fallback" in notes and notes["fallback"]["switched_after"] == new.attempt and not new.adds_work:
        return set()  # the other members of a gang exit after its failure, and still have the files that caused it
    new = new._replace(n=SnapshotTable(run).insert(seq, item))
    ranking = [snapshot.ranked for snapshot in before]
    if new.resumes and before and not before[0].resumes:
        ranking[0] = ranking[0]._replace(has_state=False)  # it would not be restored
    ranking = snapshot_ranking.with_new(ranking, new.ranked_with_flaws if command.knows_flaws else new.ranked)
    ranking += _also_kept(before, ranking, command.also_keeps)
    displaced = _store_ranking(run, seq, ranking)
    if before and not before[0].marks:  # it has never been ranked
        note_last_of_attempt(run, seq, before[0].attempt, before[0].at_ms, before[0].as_json())
    first = snapshot_ranking.first_of(ranking)
    if first is not None and first.n == new.n:
        note_last_of_attempt(run, seq, new.attempt, new.at_ms, new.as_json())
        run("DELETE FROM saved_files WHERE seq = ?", (seq,))  # the snapshot contains what they were restored to
        if "passed_over" in notes and notes["passed_over"]["attempt"] == new.attempt:
            job_notes.change(run, seq, passed_over=None)
    elif new.resumes or new.was_stopped:
        job_notes.change(
            run, seq, passed_over=PassedOver(attempt=new.attempt, doubt=new.doubt, to_upload=first is None)
        )
    return displaced | trim_attempts(run, seq)


def switch_for_retry(run: RunStatement, seq: int, attempt: int) -> None:
    """Gives the next attempt another snapshot, because this one has failed before it saved."""
    ranking = snapshot_ranking.switched([snapshot.ranked for snapshot in recorded(run, seq)])
    if ranking is None:
        return
    _store_ranking(run, seq, ranking)
    if snapshot_ranking.is_falling_back(ranking):
        to_upload = snapshot_ranking.first_of(ranking) is None
        job_notes.change(run, seq, fallback=Fallback(attempt=attempt, switched_after=attempt, to_upload=to_upload))
    elif note := job_notes.of(run, seq).get("fallback"):
        job_notes.change(run, seq, fallback=note | {"switched_after": attempt})


def _also_kept(before: Sequence[Recorded], ranking: Sequence[Ranked], roots: Sequence[str]) -> list[Ranked]:
    """The snapshots with these trees that the ranking would drop. A job that starts from its upload needs none."""
    if not roots or snapshot_ranking.first_of(ranking) is None:
        return []
    best_by_root = {snapshot.roots[0]: snapshot for snapshot in reversed(restorable(before))}
    wanted = {best_by_root[root].n for root in roots if root in best_by_root} - {kept.n for kept in ranking}
    return [snapshot.ranked for snapshot in before if snapshot.n in wanted]


def _is_repeated(new: Recorded, before: Sequence[Recorded]) -> bool:
    latest = [*before[:1], *(snapshot for snapshot in before if snapshot.ranked.set_aside == DOUBTED)]
    members = compared(new.members)
    return any(snapshot.attempt == new.attempt and compared(snapshot.members) == members for snapshot in latest)


def compared(members: Mapping[int, Snapshot]) -> dict[int, Snapshot]:
    """A snapshot that differs from another only in its flaws or its progress counts as a repetition of it. Voters of
    every release must agree on that."""
    return {rank: member._replace(**_ABOUT_FLAWS, **_ABOUT_PROGRESS) for rank, member in members.items()}


def _store_ranking(run: RunStatement, seq: int, ranking: Sequence[Ranked]) -> set[str]:
    """Returns the trees of the dropped snapshots. One that moves up gets a new number, because a request to drop a
    spare snapshot by its number may be on its way."""
    rows = run("SELECT n, rank, body FROM snapshots WHERE seq = ? ORDER BY n, rank", (seq,)).fetchall()
    kept = {ranked.n: ranked for ranked in ranking}
    dropped = set[str]()
    for n, rank, body in rows:
        if n in kept:
            marked = json.dumps(json.loads(body) | {"marks": _marks_of(kept[n])}, separators=(",", ":")).encode()
            run("UPDATE snapshots SET body = ? WHERE seq = ? AND n = ? AND rank = ?", (marked, seq, n, rank))
        else:
            run("DELETE FROM snapshots WHERE seq = ? AND n = ? AND rank = ?", (seq, n, rank))
            trees = run("DELETE FROM snapshot_trees WHERE seq = ? AND n = ? RETURNING root", (seq, n))
            dropped.update(root for (root,) in trees)
    below = 0
    for ranked in reversed(ranking):
        n = ranked.n if ranked.n > below else max(below, *kept) + 1
        if n != ranked.n:
            run("UPDATE snapshots SET n = ? WHERE seq = ? AND n = ?", (n, seq, ranked.n))
            run("UPDATE snapshot_trees SET n = ? WHERE seq = ? AND n = ?", (n, seq, ranked.n))
        below = n
    return dropped


class SnapshotTable:
    """Inserts, drops and hands out the snapshots of jobs, on the state machine's connection."""

    def __init__(self, run: RunStatement) -> None:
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
                    dropped |= drop_last_of_attempt(self._run, seq, attempt, command.reason)
                elif n < newest:
                    dropped |= self.drop_up_to(seq, n, indispensable(recorded(self._run, seq)))
        return sorted(dropped)

    def drop_up_to(self, seq: int, n: int, spared: Collection[int] = ()) -> set[str]:
        chosen = seq, n, json.dumps(sorted(spared))
        self._run(f"DELETE FROM snapshots WHERE {_UP_TO}", chosen)  # noqa: S608 - a constant
        rows = self._run(f"DELETE FROM snapshot_trees WHERE {_UP_TO} RETURNING root", chosen)  # noqa: S608
        return {root for (root,) in rows}

    def forget_lost(self, seq: int, roots: Iterable[str]) -> None:
        """Drops each snapshot of job number `seq` that has one of these trees, as a whole. Only a retry by hand does
        this. An automatic retry still gets a lost snapshot, because its node may return, and the worker skips it."""
        run = self._run
        for root in roots:
            for (n,) in run("SELECT n FROM snapshot_trees WHERE seq = ? AND root = ?", (seq, root)).fetchall():
                for table in ("snapshots", "snapshot_trees"):
                    run(f"DELETE FROM {table} WHERE seq = ? AND n = ?", (seq, n))  # noqa: S608 - a constant
            attempts = run("SELECT attempt FROM attempt_trees WHERE seq = ? AND root = ?", (seq, root)).fetchall()
            for (attempt,) in attempts:
                drop_last_of_attempt(run, seq, attempt, LOST)

    def forget_completed(self, seq: int, *, keeps_newest: bool) -> None:
        """For a completed job that runs again. The files of its snapshots have not been kept, except those of the
        newest one of a component (`tree_refs`)."""
        last_attempt = "(SELECT attempt FROM jobs WHERE seq = ?1)"
        for table in ("attempt_snapshots", "attempt_trees"):
            self._run(f"DELETE FROM {table} WHERE seq = ?1 AND attempt = {last_attempt}", (seq,))  # noqa: S608
        self._run("DELETE FROM saved_files WHERE seq = ?", (seq,))
        (newest,) = self._run("SELECT coalesce(max(n), 0) FROM snapshots WHERE seq = ?", (seq,)).fetchone()
        self.drop_up_to(seq, newest - 1 if keeps_newest else newest)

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


# -- reading a job's snapshots -----------------------------------------------------------------------------------------


class _Row(NamedTuple):
    n: int
    attempt: int
    at_ms: int
    rank: int
    body: bytes


def recorded(run: RunStatement, seq: int) -> list[Recorded]:
    """The snapshots of job number `seq`, in the order of their ranking."""
    query = "SELECT n, attempt, at_ms, rank, body FROM snapshots WHERE seq = ? ORDER BY n DESC, rank"
    rows = (_Row(*row) for row in run(query, (seq,)))
    return [_of_rows(list(members)) for _, members in groupby(rows, attrgetter("n"))]


def _of_rows(rows: list[_Row]) -> Recorded:
    first, members = rows[0], {row.rank: Snapshot.unpacked(row.body) for row in rows}
    stored = json.loads(first.body)
    return Recorded(first.attempt, first.at_ms, members, first.n, stored.get("marks"))


def indispensable(snapshots: Sequence[Recorded]) -> set[int]:
    """The numbers of the complete snapshots that no flawed one can stand in for: the newest, and the best."""
    complete = [snapshot for snapshot in snapshots if not snapshot.ranked.is_flawed]
    if not complete or len(complete) == len(snapshots):
        return set()
    return {complete[0].n, max(complete, key=attrgetter("attempt", "at_ms")).n}


def restorable(snapshots: Sequence[Recorded]) -> list[Recorded]:
    """Those that the ranking has not set aside."""
    return [snapshot for snapshot in snapshots if not snapshot.ranked.set_aside]


# -- the last snapshot of each attempt ---------------------------------------------------------------------------------

# A program that does not resume overwrites its restored files, so an earlier attempt may have the only copy of the best
# model. These snapshots are never restored, and so their `whole` trees are not kept. A dropped snapshot leaves its
# reason, which `fetch` reports.


_LATEST_ATTEMPTS = 2  # whose last snapshots a job keeps
_LONGEST_ATTEMPTS = 2  # likewise, among its other attempts
_MAX_DROP_REASONS = 100  # reasons per job
OVER_LIMIT = (
    f"a job keeps only those of its {_LATEST_ATTEMPTS} latest attempts, "
    f"and of the {_LONGEST_ATTEMPTS} others that ran longest"
)
LOST = "no node had it any more"
# The trees `t` that the job `j` needs. Those of its newest attempt are in its newest snapshot or its result.
EARLIER_TREES = "attempt_trees t JOIN jobs j ON j.seq = t.seq AND t.attempt < j.attempt"
_STARTED = (
    "SELECT coalesce(min(at_ms) FILTER (WHERE state = 'running'), min(at_ms) FILTER (WHERE state = 'claimed')) "
    "FROM history WHERE seq = ? AND attempt = ?"
)
_NOTE_LAST = (
    "INSERT INTO attempt_snapshots VALUES (?,?,?,?,?,NULL) ON CONFLICT (seq, attempt) "
    "DO UPDATE SET at_ms = excluded.at_ms, body = excluded.body WHERE dropped IS NULL RETURNING 1"
)


def note_last_of_attempt(run: RunStatement, seq: int, attempt: int, at_ms: int, snapshot: Mapping[str, Any]) -> None:
    """Records the last snapshot so far of an attempt of job number `seq`. `snapshot` is a `Recorded.as_json`."""
    started_ms = run(_STARTED, (seq, attempt)).fetchall()[0][0] or at_ms
    if not run(_NOTE_LAST, (seq, attempt, started_ms, at_ms, json.dumps(snapshot, separators=(",", ":")))).fetchall():
        return
    _forget_attempt_trees(run, seq, attempt)
    for member in snapshot["members"]:
        for tree in filter(None, (member["outputs"], member["checkpoints"])):
            run("INSERT OR IGNORE INTO attempt_trees VALUES (?,?,?,?)", (seq, attempt, tree["root"], tree["size"]))


def trim_attempts(run: RunStatement, seq: int) -> set[str]:
    """Drops a job's snapshots beyond the limit, and returns their trees. If a program resumes, its latest attempt got
    furthest. If it starts again each time, its longest attempt did."""
    query = "SELECT at_ms - started_ms, attempt FROM attempt_snapshots WHERE seq = ? AND dropped IS NULL ORDER BY 2"
    shortest_first = sorted(run(query, (seq,)).fetchall()[:-_LATEST_ATTEMPTS])
    return {
        root
        for _, attempt in shortest_first[:-_LONGEST_ATTEMPTS]
        for root in drop_last_of_attempt(run, seq, attempt, OVER_LIMIT)
    }


def drop_last_of_attempt(run: RunStatement, seq: int, attempt: int, reason: str) -> set[str]:
    """Drops the snapshot of an attempt, and returns its trees."""
    run(
        "UPDATE attempt_snapshots SET dropped = ?, body = NULL WHERE seq = ? AND attempt = ? AND dropped IS NULL",
        (reason, seq, attempt),
    )
    run(
        "DELETE FROM attempt_snapshots WHERE seq = ?1 AND attempt IN (SELECT attempt FROM attempt_snapshots "
        "WHERE seq = ?1 AND dropped IS NOT NULL ORDER BY attempt DESC LIMIT -1 OFFSET ?2)",
        (seq, _MAX_DROP_REASONS),
    )
    return _forget_attempt_trees(run, seq, attempt)


def _forget_attempt_trees(run: RunStatement, seq: int, attempt: int) -> set[str]:
    rows = run("DELETE FROM attempt_trees WHERE seq = ? AND attempt = ? RETURNING root", (seq, attempt))
    return {root for (root,) in rows}


def best_kept_attempt(run: RunStatement, seq: int, attempt: int) -> int:
    """This attempt, or if its snapshot was dropped, the earlier attempt of the job that ran longest and has one.
    Returns 0 if there is none."""
    query = "SELECT 1 FROM attempt_snapshots WHERE seq = ? AND attempt = ? AND dropped IS NOT NULL"
    if not run(query, (seq, attempt)).fetchall():
        return attempt
    query = (
        "SELECT s.attempt FROM attempt_snapshots s JOIN jobs j ON j.seq = s.seq AND s.attempt < j.attempt "
        "WHERE s.seq = ? AND s.dropped IS NULL ORDER BY s.at_ms - s.started_ms DESC, s.attempt LIMIT 1"
    )
    rows = run(query, (seq,)).fetchall()
    return int(rows[0][0]) if rows else 0


def of_earlier_attempts(run: RunStatement, seq: int, attempt: int) -> tuple[list[JobSnapshot], list[DroppedSnapshot]]:
    """The last snapshots of the attempts before `attempt`: those that are kept, and those that were dropped."""
    query = "SELECT attempt, body, dropped FROM attempt_snapshots WHERE seq = ? AND attempt < ? ORDER BY attempt DESC"
    rows = run(query, (seq, attempt)).fetchall() if attempt > 1 else []
    kept = [json.loads(body) for _, body, dropped in rows if dropped is None]
    return kept, [{"attempt": number, "reason": dropped} for number, _, dropped in rows if dropped]
