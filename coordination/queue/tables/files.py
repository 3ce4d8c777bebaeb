"""The queue's records of files: named versions, jobs' outputs and checkpoints, and the trees that jobs need.

Only the roots of trees are stored here (`p2p.transfer`), and the data is on the nodes. `tree_refs` says which
of them are needed.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from typing import Annotated, Any, NamedTuple, Self

from typing_extensions import TypedDict

from coordination.errors import Refused, not_owner
from coordination.jobs.values.file_times import valid as valid_times
from coordination.queue import commands as c
from coordination.queue.tables import attempt_snapshots, file_times, lineage
from coordination.responses import says

_ROOT = re.compile(r"[0-9a-f]{64}")
MAX_VERSIONS = 100_000  # of all names together
MAX_DROPPED = 100_000  # beyond this many drops, the oldest are forgotten if their names no longer exist
KEPT = 2  # checkpoints per job, in case the newest is unavailable
MAX_SAVED_NAME = 1_020  # bytes; undecodable bytes of a name are written as \\x..
_BEYOND_NEWEST = (
    "DELETE FROM files AS f WHERE name = ?1 AND (version < ?3 OR ?3 = 0) "
    "AND version <= (SELECT version FROM files WHERE name = ?1 ORDER BY version DESC LIMIT 1 OFFSET ?2) "
    "AND NOT EXISTS (SELECT 1 FROM readings r WHERE r.name = ?1 AND f.version BETWEEN r.first AND r.last)"
)
_NOTE_DROPPED = (
    "INSERT OR REPLACE INTO dropped_versions (name, version, content) "
    "SELECT name, version, root FROM files WHERE name = ?1 AND (version = ?2 OR ?2 = 0) ORDER BY version"
)
_FORGET_DROPPED = (
    "DELETE FROM dropped_versions AS d WHERE n <= (SELECT max(n) FROM dropped_versions) - ? "
    "AND NOT EXISTS (SELECT 1 FROM files WHERE name = d.name)"
)


class PutAnswer(TypedDict):
    """The version under which a tree was registered."""

    name: str
    version: int
    created: Annotated[bool, says("false if the newest version already was this tree")]


class Outputs(NamedTuple):
    """The tree of an attempt's output folder."""

    root: str
    size: int
    files: int

    def packed(self, project: Outputs | None = None, times: str = "", project_times: str = "") -> bytes:
        """`times` has the modification times of the files. `project` is a second tree: the manifest of a job with that
        field, or the part that is passed on by a job that keeps all that it writes (docs/internals/files.md)."""
        fields = self._asdict() | ({} if project is None else {"project": project._asdict()})
        if times:
            fields["times"] = times
        if project_times:
            fields["project"]["times"] = project_times
        return json.dumps(fields, separators=(",", ":")).encode()

    @classmethod
    def unpacked(cls, raw: bytes) -> Self:
        """Raises ValueError for invalid input. Unknown fields are from a later version and are ignored."""
        return cls.of(json.loads(raw))

    @classmethod
    def project_in(cls, raw: bytes) -> Self | None:
        """The `project` of `packed`. Raises ValueError."""
        project = json.loads(raw).get("project")
        return None if project is None else cls.of(project)

    @staticmethod
    def second_in(raw: bytes) -> bytes | None:
        """The second tree of `packed`, packed by itself."""
        second = json.loads(raw).get("project")
        return None if second is None else json.dumps(second).encode()

    @staticmethod
    def times_in(raw: bytes) -> str:
        """The `times` of `packed`, or "" if they are absent or invalid."""
        return valid_times(json.loads(raw).get("times"))

    @classmethod
    def of(cls, value: Any) -> Self:
        """As `unpacked`, from parsed JSON."""
        return cls(*_tree(value))


class Saved(NamedTuple):
    """The tree of a job's $P2P_CHECKPOINT_DIR, from `coordination.migrations.journal_entries.add_checkpoint`."""

    name: str  # for display
    root: str
    size: int
    files: int


def _tree(value: Any) -> tuple[str, int, int]:
    """The root, size and number of files that are in a JSON object."""
    if not isinstance(value, dict):
        raise ValueError("a tree of files is an object")
    root, size, files = (value.get(name) for name in ("root", "size", "files"))
    if not isinstance(root, str) or not _ROOT.fullmatch(root):
        raise ValueError("root: 64 hexadecimal digits")
    if type(size) is not int or type(files) is not int or not (0 <= size < 1 << 63 and 0 <= files < 1 << 63):
        raise ValueError("size, files: integers >= 0")
    return root, size, files


def owner_of(run: Callable[..., Any], name: str) -> str:
    """The user who owns a name, or an empty string."""
    rows = run("SELECT user FROM file_users WHERE name = ?", (name,)).fetchall()
    return str(rows[0][0]) if rows else ""


class FileTable:
    """The tables ``files``, ``dropped_versions``, ``file_users``, ``outputs``, ``saved_files`` and ``needed_files`` on
    the state machine's connection. Any thread may read `added`, which counts the new versions."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run
        self._most_versions = MAX_VERSIONS  # there are no more than this
        self.added = 0

    def put(self, command: c.PutFiles, now_ms: int) -> PutAnswer | Refused:
        """Returns the version, and whether it is a new one."""
        newest = self._run(
            "SELECT version, root, at_ms FROM files WHERE name = ? ORDER BY version DESC LIMIT 1", (command.name,)
        ).fetchone()
        if newest is not None and (refused := self._check_owner(command)):
            return refused
        is_new = newest is None or newest[1] != command.root
        version = (newest[0] if newest is not None else 0) + is_new
        if is_new and command.numbers_once:
            version = max(version, self._last_dropped(command.name) + 1)
        if is_new and not self._has_room():
            return Refused(409, f"there are {MAX_VERSIONS} versions of files already; drop some first", field="name")
        if not command.numbers_once:  # the number of a dropped version is given again
            self._run("DELETE FROM dropped_versions WHERE name = ? AND version = ?", (command.name, version))
        self._run(
            "INSERT OR REPLACE INTO files VALUES (?,?,?,?,?,?,?,?,?)",
            (
                command.name,
                version,
                command.root,
                command.size,
                command.files,
                command.kind,
                " ".join(command.tags),
                command.copies,
                now_ms if is_new or not command.numbers_once else newest[2],
            ),
        )
        if newest is None and command.user:
            self._run("INSERT OR REPLACE INTO file_users VALUES (?, ?)", (command.name, command.user))
        if is_new:
            file_times.put_for_version(self._run, command.name, version, command.times)
        if is_new and command.job:
            lineage.add(self._run, command.name, version, command.job)
        if command.keep and command.numbers_once:
            self._run(_BEYOND_NEWEST, (command.name, command.keep, command.spares_from))
        elif command.keep:
            self._run("DELETE FROM files WHERE name = ? AND version <= ?", (command.name, version - command.keep))
        self.added += is_new
        self._most_versions += is_new
        return {"name": command.name, "version": version, "created": is_new}

    def _has_room(self) -> bool:
        """Counts the versions only near the limit, so that a publication costs the same however many there are."""
        if self._most_versions >= MAX_VERSIONS:
            self._most_versions = self._run("SELECT count(*) FROM files").fetchone()[0]
        return self._most_versions < MAX_VERSIONS

    def _last_dropped(self, name: str) -> int:
        """Only a drop by hand can remove the newest version of a name, so other deletions need no record."""
        query = "SELECT coalesce(max(version), 0) FROM dropped_versions WHERE name = ?"
        return int(self._run(query, (name,)).fetchone()[0])

    def drop(self, command: c.DropFiles) -> int | Refused:
        """Returns the number of dropped versions."""
        known = [version for (version,) in self._run("SELECT version FROM files WHERE name = ?", (command.name,))]
        if not known:
            return Refused(404, f"there are no files {command.name!r}", field="name")
        if refused := self._check_owner(command):
            return refused
        if command.version and command.version not in known:
            return Refused(404, f"{command.name} has no version {command.version}", field="version")
        if command.by_hand:
            self._run(_NOTE_DROPPED, (command.name, command.version))
            self._run(_FORGET_DROPPED, (MAX_DROPPED,))
        self._run(
            "DELETE FROM files WHERE name = ? AND (version = ? OR ? = 0)",
            (command.name, command.version, command.version),
        )
        dropped = 1 if command.version else len(known)
        if dropped == len(known):
            self._run("DELETE FROM file_users WHERE name = ?", (command.name,))
        return dropped

    def _check_owner(self, command: c.PutFiles | c.DropFiles) -> Refused | None:
        if command.only_own and (owner := owner_of(self._run, command.name)) != command.user:
            return not_owner(f"the name {command.name}", owner, field="name")
        return None

    def need(self, seq: int, roots: Iterable[str]) -> None:
        """Job or array number `seq` needs these trees."""
        for root in roots:
            self._run("INSERT OR IGNORE INTO needed_files VALUES (?, ?)", (seq, root))

    def publish(self, seq: int, item: c.AttemptDone, rank: int, now_ms: int) -> None:
        """Records an attempt's outputs. Its second tree is another row, with the negated attempt and without `ok`.
        It is thus kept, copied and deleted like the outputs."""
        if item.outputs is not None:
            insert = "INSERT OR REPLACE INTO outputs VALUES (?,?,?,?,?,?,?,?)"
            fields, rank = json.loads(item.outputs), max(rank, 0)
            self._run(insert, (seq, item.attempt, rank, *_tree(fields), int(item.ok), now_ms))
            file_times.put_for_outputs(self._run, seq, item.attempt, rank, fields.get("times", ""))
            if (project := fields.get("project")) is not None:
                self._run(insert, (seq, -item.attempt, rank, *_tree(project), 0, now_ms))
                if "times" in project:
                    file_times.put_for_outputs(self._run, seq, -item.attempt, rank, project["times"])

    def forget_lost(self, seq: int, roots: Iterable[str]) -> None:
        """Drops the references of job number `seq` to these trees. A snapshot is dropped as a whole."""
        for root in roots:
            for table in ("outputs", "saved_files", "stored_logs"):
                self._run(f"DELETE FROM {table} WHERE seq = ? AND root = ?", (seq, root))  # noqa: S608 - a constant
            for (n,) in self._run("SELECT n FROM snapshot_trees WHERE seq = ? AND root = ?", (seq, root)).fetchall():
                for table in ("snapshots", "snapshot_trees"):
                    self._run(f"DELETE FROM {table} WHERE seq = ? AND n = ?", (seq, n))  # noqa: S608 - a constant
            attempt_snapshots.forget_lost(self._run, seq, root)

    def forget_snapshots(self, seq: int) -> None:
        attempt_snapshots.forget_completed(self._run, seq)
        for table in ("saved_files", "snapshots", "snapshot_trees"):
            self._run(f"DELETE FROM {table} WHERE seq = ?", (seq,))  # noqa: S608 - a constant

    def saved_by(self, seq: int) -> tuple[Saved, ...]:
        """The checkpoints of job number `seq`, the newest first."""
        rows = self._run("SELECT name, root, size, files FROM saved_files WHERE seq = ? ORDER BY n DESC", (seq,))
        return tuple(Saved(*row) for row in rows)
