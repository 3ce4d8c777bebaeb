"""The pending jobs as placement sees them: lanes, the first jobs of each, and which lanes have changed.

Each lane's text (`coordination.jobs.lane`) is stored once under a number, its *shape*, so the cost of a round depends
on the number of shapes and not of jobs. `QueueState` maintains the counts, and `coordination.leader.term.rounds` reads
them.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import repeat, takewhile
from typing import Any, NamedTuple

from config import fast_json
from coordination.jobs.lane import Head
from coordination.queue.rows import rows_as

REMEMBERED_LANES = 1_024  # empty lanes whose last change is remembered; trimmed at twice this number


class ReadyLane(NamedTuple):
    """The pending jobs of one shape: how many, its text, and the first of them."""

    shape: int
    jobs: int
    requires: str
    heads: tuple[Head, ...]


class ChangedLanes(NamedTuple):
    """The lanes whose pending jobs have changed, including those that are now empty. With `whole`, these are all
    non-empty lanes. `upto` is the `since` for the next call."""

    upto: int
    whole: bool
    lanes: list[ReadyLane]


class GivenUp(NamedTuple):
    """A running attempt that was taken from this worker at `at_ms`. A gang has several."""

    seq: int
    job: str
    attempt: int
    worker: str
    at_ms: int
    spec: bytes


class PendingLanes:
    """The tables ``shapes`` and ``shape_counts`` on the state machine's connection, kept in memory too. `flush` writes
    the counts."""

    def __init__(
        self,
        run: Callable[..., Any],
        many: Callable[..., Any],
        statements: dict[str, str],
        change_numbers: Iterator[int],
    ) -> None:
        """`run` executes a statement once, and `many` once per row. `change_numbers` keeps counting when the tables are
        reloaded, so that a caller with an older number gets all lanes."""
        self._run, self._many, self._q = run, many, statements
        self._shapes: dict[str, int] = dict(run("SELECT requires, shape FROM shapes ORDER BY shape").fetchall())
        self.requires: dict[int, str] = {shape: requires for requires, shape in self._shapes.items()}
        self._jobs: dict[int, int] = dict(run("SELECT shape, jobs FROM shapes").fetchall())  # in whatever state
        self.pending: dict[int, int] = dict(run("SELECT shape, n FROM shape_counts").fetchall())  # shape -> jobs
        self._resized: set[int] = set()  # shapes whose job count has changed since the last `flush`
        self._pending_delta: defaultdict[int, int] = defaultdict(int)  # since the last `flush`
        self._change_numbers = change_numbers
        self._newest = next(change_numbers)
        self._forgotten = self._newest - 1
        self._changed: dict[int, int] = {}  # shape -> number of the last change of its pending jobs, in that order

    # -- updates from the state machine --------------------------------------------------------------------------------

    def add_job(self, requires: str, many: int = 1) -> int:
        """Adds `many` jobs to the shape of these requirements, and returns the shape."""
        shape = self._shapes.get(requires)
        if shape is None:
            shape = next(reversed(self.requires), 0) + 1  # they are in order
            self._shapes[requires] = shape
            self.requires[shape] = requires
            self._jobs[shape] = 0
        self._resized.add(shape)
        self._jobs[shape] += many
        return shape

    def remove_job(self, shape: int) -> None:
        """Removes one job from a shape. The shape is deleted with its last job."""
        self._resized.add(shape)
        self._jobs[shape] -= 1
        if not self._jobs[shape]:
            self._resized.remove(shape)
            del self._jobs[shape], self._shapes[self.requires.pop(shape)]
            self._run("DELETE FROM shapes WHERE shape = ?", (shape,))

    def add_pending(self, shape: int, n: int) -> None:
        """Adds `n`, which may be negative, to the pending count of a shape."""
        self.pending[shape] = self.pending.get(shape, 0) + n
        if not self.pending[shape]:
            del self.pending[shape]  # so that a round visits only shapes with pending jobs
        self._pending_delta[shape] += n
        self._changed.pop(shape, None)
        self._newest = self._changed[shape] = next(self._change_numbers)

    def flush(self) -> None:
        """Writes the counts that have changed since the last call."""
        counts = [(shape, self.pending.get(shape, 0)) for shape, n in self._pending_delta.items() if n]
        if some := [count for count in counts if count[1]]:
            self._many(self._q["put_shape_count"], some)
        if none := [(shape,) for shape, n in counts if not n]:
            self._many("DELETE FROM shape_counts WHERE shape = ?", none)
        if self._resized:
            sizes = [(shape, self.requires[shape], self._jobs[shape]) for shape in self._resized]
            self._many(self._q["put_shape"], sizes)
        self._pending_delta.clear()
        self._resized.clear()
        self._forget_old_changes()

    def _forget_old_changes(self) -> None:
        """A follower never asks for the changes, so this cannot wait for `changed`."""
        if len(self._changed) > len(self.pending) + 2 * REMEMBERED_LANES:
            idle = [shape for shape in self._changed if shape not in self.pending][:-REMEMBERED_LANES]
            for shape in idle:
                self._forgotten = self._changed.pop(shape)

    # -- queries from placement ----------------------------------------------------------------------------------------

    def has_changed(self, since: int) -> bool:
        """Whether `changed` may return anything. Thread-safe."""
        return since != self._newest

    def changed(self, limit: int, since: int = 0) -> ChangedLanes:
        """The lanes that changed after an earlier result's `upto`, each with its first `limit` jobs, or all non-empty
        lanes if `since` is too old. Callers keep their own position, so they do not affect each other."""
        whole = not self._forgotten < since <= self._newest
        shapes = list(self.pending) if whole else self._changed_since(since)
        heads = self._heads_of([shape for shape in shapes if shape in self.pending], limit)
        lanes = [
            ReadyLane(shape, self.pending[shape], self.requires[shape], tuple(heads[shape]))
            if shape in self.pending
            else ReadyLane(shape, 0, "{}", ())
            for shape in sorted(shapes)
        ]
        return ChangedLanes(self._newest, whole, lanes)

    def _changed_since(self, since: int) -> list[int]:
        return list(takewhile(lambda shape: self._changed[shape] > since, reversed(self._changed)))

    def heads(self, shape: int, limit: int) -> list[Head]:
        """The first `limit` pending jobs of a shape, by priority and then by age."""
        return self._heads_of([shape], limit)[shape]

    def _heads_of(self, shapes: list[int], limit: int) -> dict[int, list[Head]]:
        if not shapes:
            return {}
        # Use one statement and one row, because each of them releases the GIL and has to win it back from a busy event
        # loop.
        ((found,),) = self._run(self._q["ready_heads"], (fast_json.dumps(shapes).decode(), limit)).fetchall()
        return {
            shape: rows_as(Head, zip(numbers, priorities, repeat(shape)))
            for shape, numbers, priorities in fast_json.loads(found)
        }

    def given_up(self, lanes: Iterable[ReadyLane], since_ms: int, upto_ms: int) -> list[GivenUp]:
        """The last attempts of these lanes' first jobs, if they were given up between the two times and have not
        reported a result. They may still be exiting."""
        heads = json.dumps([head.seq for lane in lanes for head in lane.heads])
        return [GivenUp(*row) for row in self._run(self._q["given_up"], (heads, since_ms, upto_ms))]
