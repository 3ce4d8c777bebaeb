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
from coordination.queue.tables import file_times
from coordination.responses import says

_ROOT = re.compile(r"[0-9a-f]{64}")
MAX_VERSIONS = 100_000  # of all names together
MAX_DROPPED = 100_000  # beyond this many drops, the oldest are forgotten if their names no longer exist
KEPT = 2  # checkpoints per job, in case the newest is unavailable
MAX_SAVED_NAME = 1_020  # bytes; undecodable bytes of a name are written as \\x..
_NOTE_DROPPED = (
    "INSERT OR REPLACE INTO dropped_versions (name, version, content) "
    "SELECT name, version, root FROM files WHERE name = ? AND version BETWEEN ? AND ? ORDER BY version"
)
_OF_NAME = "SELECT version FROM files WHERE name = ?1 UNION ALL SELECT version FROM withdrawn_versions WHERE name = ?1"
_HIGHEST = (
    "SELECT max(coalesce((SELECT max(version) FROM files WHERE name = ?1), 0), "
    "coalesce((SELECT max(version) FROM dropped_versions WHERE name = ?1), 0))"
)
_FORGET_DROPPED = (
    "DELETE FROM dropped_versions AS d WHERE n <= (SELECT max(n) FROM dropped_versions) - ? "
    "AND NOT EXISTS (SELECT 1 FROM files WHERE name = d.name) "
    "AND NOT EXISTS (SELECT 1 FROM withdrawn_versions WHERE name = d.name)"
)


class PutAnswer(TypedDict):
    """The version under which a tree was registered."""

    name: str
    version: int
    created: Annotated[bool, says("false if the newest version already was this tree")]


class Version(NamedTuple):
    """A row of ``files``. The defaults stand for a name without versions."""

    name: str
    version: int = 0
    root: str = ""
    size: int = 0
    files: int = 0
    kind: str = "data"
    tags: str = ""  # with spaces between them
    copies: int = 0
    at_ms: int = 0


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

    def newest(self, name: str) -> Version:
        rows = self._run("SELECT * FROM files WHERE name = ? ORDER BY version DESC LIMIT 1", (name,)).fetchall()
        return Version(*rows[0]) if rows else Version(name)

    def exists(self, name: str) -> bool:
        """Here and in `has`, withdrawn versions count."""
        return bool(self._run(f"{_OF_NAME} LIMIT 1", (name,)).fetchall())

    def has(self, name: str, version: int) -> bool:
        return bool(self._run(f"SELECT 1 FROM ({_OF_NAME}) WHERE version = ?2", (name, version)).fetchall())  # noqa: S608

    def next_number(self, name: str) -> int:
        """Only a user can take away the newest version of a name, so other deletions need no record."""
        return int(self._run(_HIGHEST, (name,)).fetchall()[0][0]) + 1

    def insert(self, version: Version) -> None:
        self._run("INSERT INTO files VALUES (?,?,?,?,?,?,?,?,?)", version)
        self.added += 1
        self._most_versions += 1

    def has_room(self) -> bool:
        """Counts the versions only near the limit, so that a publication costs the same however many there are."""
        if self._most_versions >= MAX_VERSIONS:
            self._most_versions = self._run("SELECT count(*) FROM files").fetchone()[0]
        return self._most_versions < MAX_VERSIONS

    def drop(self, command: c.DropFiles) -> int | Refused:
        """Returns the number of dropped versions."""
        name, version = command.name, command.version
        if not self.exists(name):
            return Refused(404, f"there are no files {name!r}", field="name")
        if refused := self.refusal(name, command.user, only_own=command.only_own):
            return refused
        if version and not self.has(name, version):
            return Refused(404, f"{name} has no version {version}", field="version")
        span = (version, version or 1 << 62)
        if command.by_hand:
            self._run(_NOTE_DROPPED, (name, *span))
            self._run(_FORGET_DROPPED, (MAX_DROPPED,))
        dropped = 0
        for table in ("files", "withdrawn_versions"):
            delete = f"DELETE FROM {table} WHERE name = ? AND version BETWEEN ? AND ? RETURNING 1"  # noqa: S608
            dropped += len(self._run(delete, (name, *span)).fetchall())
        self.free_name(name)
        return dropped

    def free_name(self, name: str) -> None:
        """A name without versions has no owner."""
        if not self.exists(name):
            for table in ("file_users", "trimmed_names", "name_keeps"):
                self._run(f"DELETE FROM {table} WHERE name = ?", (name,))  # noqa: S608 - a constant

    def refusal(self, name: str, user: str, *, only_own: bool) -> Refused | None:
        """Why this user may not change a name that exists."""
        if only_own and (owner := owner_of(self._run, name)) != user:
            return not_owner(f"the name {name}", owner, field="name")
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
        """Drops the references of job number `seq` to these trees, except those of its snapshots."""
        for root in roots:
            for table in ("outputs", "saved_files", "stored_logs"):
                self._run(f"DELETE FROM {table} WHERE seq = ? AND root = ?", (seq, root))  # noqa: S608 - a constant

    def saved_by(self, seq: int) -> tuple[Saved, ...]:
        """The checkpoints of job number `seq`, the newest first."""
        rows = self._run("SELECT name, root, size, files FROM saved_files WHERE seq = ? ORDER BY n DESC", (seq,))
        return tuple(Saved(*row) for row in rows)
