"""The stored state of job arrays. `state_machine` creates the members.

An array is one row and a template. Its members are ordinary jobs with the ids ``ARRAY.INDEX``. Their numbers (`seq`)
are reserved at submission, which fixes their place in the queue. Their rows are created a window at a time, as earlier
members start (`MOST_AHEAD`) or finish (Slurm's ``%K`` limit). An array of 100,000 members therefore takes one journal
entry the size of a single job, and no entry creates or cancels more than `MOST_AT_ONCE` members.

The remaining work depends only on the rows, never on how entries were batched.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, cast

import msgpack

from coordination.jobs.grids import Template
from coordination.jobs.values.indexes import PLACEHOLDER, Indexes, parse
from coordination.queue.commands import NewJob

MOST_AHEAD = 1_000  # members that have been created but have not started
MOST_AT_ONCE = 500  # members created or cancelled by one entry
CACHED = 1_000  # finished arrays kept in memory
UNSTARTED, UNFINISHED = ("waiting", "pending"), ("waiting", "pending", "claimed", "running")
STATES = (*UNFINISHED, "completed", "failed", "cancelled")

_OF_ARRAYS = (
    "arrays",
    "needed_files",
    "kept_jobs",
    "deleted_files",
    "watched",
    "image_pins",
    "url_pins",
    "job_descent",
    "job_notes",
)


@dataclass(slots=True)
class Array:
    """The state of one array. `state` is "" until it has finished."""

    seq: int
    id: str
    size: int
    indexes: Indexes
    kind: str
    group: str
    unique_key: str | None
    state: str = ""
    reason: str | None = None
    finished_ms: int | None = None
    blockers: int = 0  # its unfinished dependencies
    closed: int = 0  # 1: no more members are created; 2: the existing ones are also being cancelled
    made: int = 0
    parked: int = 0  # manually retried members that wait for a free slot
    pruned: int = 0
    counts: dict[str, int] = field(default_factory=lambda: dict.fromkeys(STATES, 0))

    @property
    def to_come(self) -> int:
        """The number of members that have not been created yet."""
        return 0 if self.closed or self.state else self.size - self.made

    @property
    def unfinished(self) -> int:
        return sum(self.counts[state] for state in UNFINISHED)

    @property
    def room(self) -> int:
        """How many more members may be queued now."""
        room = MOST_AHEAD - sum(self.counts[state] for state in UNSTARTED) + self.parked
        if self.indexes.at_once:
            room = min(room, self.indexes.at_once - self.unfinished + self.parked)
        return max(room, 0)

    @property
    def has_work(self) -> bool:
        """Whether the next entry has members to create, unpark or cancel."""
        if self.closed == 2 and self.unfinished:
            return True
        return bool(not self.state and not self.blockers and self.room and (self.parked or self.to_come))

    @property
    def is_over(self) -> bool:
        return not self.state and not self.unfinished and not self.to_come

    def outcome(self) -> str:
        """The final state, for an array that is over."""
        if self.counts["failed"]:
            return "failed"
        return "cancelled" if self.counts["cancelled"] or self.made < self.size else "completed"


def standing(state: str, blockers: int, counts: Mapping[str, int]) -> str:
    """The state of an array as shown to users. `state` is its final state, or "" while it is unfinished."""
    if state:
        return state
    started = counts["claimed"] + counts["running"] + counts["completed"] + counts["failed"]
    return "waiting" if blockers else "running" if started else "pending"


class ArrayTable:
    """The table ``arrays`` on the state machine's connection. `flush` writes the counts. Columns that later statements
    read (the final state, `closed`) are written immediately."""

    def __init__(self, run: Callable[..., Any], statements: dict[str, str]) -> None:
        self._run, self._q = run, statements
        self._sizes: dict[int, int] = dict(run("SELECT seq, size FROM arrays").fetchall())
        self._seqs = sorted(self._sizes)
        self._known: dict[int, Array] = {}
        self._dirty: dict[int, Array] = {}
        self._templates: dict[int, NewJob] = {}
        self._grids: dict[int, Template | None] = {}  # None for an array that is not a grid
        self.touched: dict[int, Array] = {}  # by the current entry
        self.with_work: list[int] = []  # those that have work for the next entry, the oldest first
        self.to_come = 0  # uncreated members of all arrays
        for (seq,) in run("SELECT seq FROM arrays WHERE finished_ms IS NULL").fetchall():
            array = self.at(seq)
            self.to_come += array.to_come
            self.note_work(array)

    def __contains__(self, seq: int) -> bool:
        return seq in self._sizes

    def __len__(self) -> int:
        return len(self._sizes)

    def of(self, seq: int) -> Array | None:
        """The array that job number `seq` is a member of."""
        if not self._seqs:
            return None
        at = bisect_right(self._seqs, seq) - 1
        if at < 0 or not self._seqs[at] < seq <= self._seqs[at] + self._sizes[self._seqs[at]]:
            return None
        return self.at(self._seqs[at])

    def at(self, seq: int) -> Array:
        array = self._known.get(seq)
        if array is None:
            row = self._run(self._q["array_row"], (seq,)).fetchone()
            assert row is not None, f"array number {seq} is gone"
            array = self._known[seq] = _read(row)
        return array

    def by_id(self, id: str) -> Array | None:
        row = self._run("SELECT seq FROM arrays WHERE id = ?", (id,)).fetchone() if self._seqs else None
        return self.at(cast(int, row[0])) if row else None

    def unmade(self, job_id: str) -> Array | None:
        """The array of the member with this id, if the member has not been created yet."""
        id, dot, index = job_id.rpartition(".")
        if not dot or not (index.isascii() and index.isdigit() and len(index) <= 8):
            return None
        array = self.by_id(id)
        position = array.indexes.position(int(index)) if array is not None else None
        return array if array is not None and position is not None and position >= array.made else None

    def add(self, seq: int, job: NewJob, now_ms: int) -> Array:
        """Adds a new array, and writes its row immediately."""
        indexes = parse(job.array)
        array = Array(seq, job.id, indexes.size, indexes, job.kind, job.group, job.unique_key)
        member = job._replace(depends_on=(), unique_key=None, array="")[:-1]  # the needed files belong to the array
        self._run(
            self._q["insert_array"],
            (seq, job.id, array.size, job.array, job.kind, job.group, job.unique_key, now_ms, msgpack.packb(member)),
        )
        insort(self._seqs, seq)
        self._sizes[seq] = array.size
        self._known[seq] = array
        self.to_come += array.to_come
        self.touch(array)
        return array

    def touch(self, array: Array) -> None:
        """Notes that an array has changed: for `flush`, and for the end of the entry."""
        self._dirty[array.seq] = self.touched[array.seq] = array

    def save(self, array: Array) -> None:
        """Writes an array's row now."""
        self._dirty.pop(array.seq, None)
        self._run(
            self._q["save_array"],
            (
                array.state,
                array.reason,
                array.finished_ms,
                array.blockers,
                array.closed,
                array.made,
                array.parked,
                array.pruned,
                *(array.counts[state] for state in STATES),
                array.seq,
            ),
        )

    def flush(self) -> None:
        for array in list(self._dirty.values()):
            self.save(array)
        if len(self._known) > CACHED:
            keep = self.touched
            self._known = {seq: array for seq, array in self._known.items() if not array.state or seq in keep}
        if len(self._templates) > CACHED:
            self._templates.clear()
            self._grids.clear()

    def forget(self, array: Array) -> None:
        """Deletes an array, once none of its members is left."""
        for table in _OF_ARRAYS:
            self._run(f"DELETE FROM {table} WHERE seq = ?", (array.seq,))  # noqa: S608 - a constant
        del self._sizes[array.seq]
        self._seqs.remove(array.seq)
        for kept in (self._known, self._dirty, self.touched, self._templates, self._grids):
            kept.pop(array.seq, None)
        self.note_work(array, gone=True)

    def note_work(self, array: Array, *, gone: bool = False) -> None:
        """Adds an array to those that have work, or removes it."""
        at = bisect_left(self.with_work, array.seq)
        is_listed = self.with_work[at : at + 1] == [array.seq]
        if array.has_work and not gone:
            if not is_listed:
                self.with_work.insert(at, array.seq)
        elif is_listed:
            del self.with_work[at]

    def moved(self, seq: int, old: str | None, new: str) -> None:
        """Counts the transition of a job, if it is a member of an array."""
        array = self.of(seq)
        if array is None:
            return
        if old is not None:
            array.counts[old] -= 1
        array.counts[new] += 1
        self.touch(array)

    def template(self, array: Array) -> NewJob:
        """The job from which members are copied, with their own ids and indexes."""
        template = self._templates.get(array.seq)
        if template is None:
            (packed,) = self._run("SELECT template FROM arrays WHERE seq = ?", (array.seq,)).fetchone()
            template = self._templates[array.seq] = NewJob(*msgpack.unpackb(packed, use_list=False))
        return template

    def set_spec(self, array: Array, spec: bytes) -> None:
        """Replaces the spec in the template of an array. Existing members keep theirs."""
        template = self._templates[array.seq] = self.template(array)._replace(spec=spec)
        self._run("UPDATE arrays SET template = ? WHERE seq = ?", (msgpack.packb(template[:-1]), array.seq))

    def next_member(self, array: Array) -> tuple[int, NewJob]:
        """The number and job of the next member to create. Depends only on the array's row."""
        template = self.template(array)
        index = array.indexes.at(array.made)
        array.made += 1
        self.to_come -= 1
        if array.seq not in self._grids:
            self._grids[array.seq] = Template.of(template.spec)
        grid = self._grids[array.seq]
        spec = grid.member(index) if grid else template.spec.replace(PLACEHOLDER.encode(), str(index).encode())
        membership = f',"array":{{"id":"{array.id}","index":{index},"size":{array.size}}}}}'.encode()
        return array.seq + array.made, template._replace(id=f"{array.id}.{index}", spec=spec[:-1] + membership)

    def close(self, array: Array, *, cancel: bool, reason: str) -> int:
        """Stops creating members, and with `cancel` cancels the existing ones. Returns how many are never created."""
        left = array.to_come
        self.to_come -= left
        array.closed = 2 if cancel else max(array.closed, 1)
        array.reason = array.reason or reason
        self.touch(array)
        self.save(array)
        return left

    def reopen(self, array: Array) -> None:
        """Makes an array unfinished again, because one of its members is retried."""
        array.state, array.finished_ms = "", None
        array.closed = min(array.closed, 1)
        self.touch(array)
        self.save(array)

    def resume(self, array: Array, template: NewJob, indexes: str) -> None:
        """Like `reopen`, but also undoes `close`. Further members are copied from `template`. `indexes` may differ from
        the present ones only in their limit."""
        self.to_come -= array.to_come
        array.closed, array.reason, array.indexes = 0, None, parse(indexes)
        self.reopen(array)
        self.to_come += array.to_come
        self._templates[array.seq] = template
        self._grids.pop(array.seq, None)
        row = (msgpack.packb(template[:-1]), indexes, array.seq)
        self._run("UPDATE arrays SET template = ?, indexes = ? WHERE seq = ?", row)

    def waiting_for_their_turn(self, array: Array, limit: int) -> Iterator[int]:
        """The numbers of parked members, in queue order."""
        for (seq,) in self._run(
            "SELECT seq FROM deps WHERE dep = ? ORDER BY seq LIMIT ?", (-array.seq, limit)
        ).fetchall():
            yield cast(int, seq)


def _read(row: Any) -> Array:
    (seq, id, size, text, kind, group, unique_key, *rest) = row
    (state, reason, finished_ms, blockers, closed, made, parked, pruned, *counts) = rest
    return Array(
        seq, id, size, parse(text), kind, group, unique_key, state, reason, finished_ms, blockers, closed, made, parked,
        pruned, dict(zip(STATES, counts, strict=True)),
    )  # fmt: skip
