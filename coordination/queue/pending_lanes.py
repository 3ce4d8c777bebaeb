"""The pending jobs as placement sees them: lanes, the first jobs of each, and which lanes have changed.

The text of a lane (`coordination.jobs.lane`) is kept once, under a number: its *shape*. So what a round of placement
costs depends on how many shapes there are, not on how many jobs. Decides nothing: `QueueState` counts the jobs that
come and go, and `coordination.leader.rounds` places them.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import repeat, takewhile
from typing import Any, NamedTuple

import orjson

from coordination.jobs.lane import Head
from coordination.queue.rows import rows_as

REMEMBERED_LANES = 1_024  # that have nothing pending; beyond twice as many those longest unchanged are forgotten


class ReadyLane(NamedTuple):
    """The pending jobs of one shape: how many, its text, and the first of them."""

    shape: int
    jobs: int
    requires: str
    heads: tuple[Head, ...]


class ChangedLanes(NamedTuple):
    """Lanes whose pending jobs have changed, with those that have none any more. `whole`: these are all the lanes with
    pending jobs. `upto`: the number to ask with the next time."""

    upto: int
    whole: bool
    lanes: list[ReadyLane]


class GivenUp(NamedTuple):
    """An attempt that was taken from this worker at `at_ms`, while it ran; of a gang there are several."""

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
        """`run` executes a statement once, `many` for each of some rows. `change_numbers` numbers the changes. When the
        tables are read anew, the numbers go on, so that whoever asks with an older one gets all lanes."""
        self._run, self._many, self._q = run, many, statements
        self._shapes: dict[str, int] = dict(run("SELECT requires, shape FROM shapes ORDER BY shape").fetchall())
        self.requires: dict[int, str] = {shape: requires for requires, shape in self._shapes.items()}
        self._jobs: dict[int, int] = dict(run("SELECT shape, jobs FROM shapes").fetchall())  # in whatever state
        self.pending: dict[int, int] = dict(run("SELECT shape, n FROM shape_counts").fetchall())  # shape -> jobs
        self._resized: set[int] = set()  # shapes that have more jobs since the last `flush`, or fewer
        self._pending_delta: defaultdict[int, int] = defaultdict(int)  # since the last `flush`
        self._change_numbers = change_numbers
        self._newest = next(change_numbers)
        self._forgotten = self._newest - 1
        self._changed: dict[int, int] = {}  # shape -> number of the last change of its pending jobs, in that order

    # -- what the state machine counts -------------------------------------------------------------------------------

    def add_job(self, requires: str, many: int = 1) -> int:
        """The shape of these requirements, which has so many jobs more from now on."""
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
        """This shape has one job less from now on. It is deleted with the last one."""
        self._resized.add(shape)
        self._jobs[shape] -= 1
        if not self._jobs[shape]:
            self._resized.remove(shape)
            del self._jobs[shape], self._shapes[self.requires.pop(shape)]
            self._run("DELETE FROM shapes WHERE shape = ?", (shape,))

    def add_pending(self, shape: int, n: int) -> None:
        """Counts so many pending jobs more of this shape, or fewer if `n` is negative."""
        self.pending[shape] = self.pending.get(shape, 0) + n
        if not self.pending[shape]:
            del self.pending[shape]  # what a claim looks at is the shapes that wait now, not all there ever were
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

    # -- what placement asks -----------------------------------------------------------------------------------------

    def changed(self, limit: int, since: int) -> ChangedLanes:
        """The lanes whose pending jobs have changed since an earlier result's `upto`, each with its first `limit` jobs.
        If that was too long ago: all lanes that have pending jobs. The caller keeps the number it has reached, so one
        caller's questions take nothing from another's, such as the leader of the term before or after."""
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
        if len(self._changed) > len(self.pending) + 2 * REMEMBERED_LANES:
            idle = [shape for shape in self._changed if shape not in self.pending][:-REMEMBERED_LANES]
            for shape in idle:
                self._forgotten = self._changed.pop(shape)
        return list(takewhile(lambda shape: self._changed[shape] > since, reversed(self._changed)))

    def heads(self, shape: int, limit: int) -> list[Head]:
        """The best `limit` pending jobs of a shape: priority, then first come first served."""
        return self._heads_of([shape], limit)[shape]

    def _heads_of(self, shapes: list[int], limit: int) -> dict[int, list[Head]]:
        if not shapes:
            return {}
        # One statement and one row: each of them releases the GIL, and waits to get it back from a busy event loop.
        ((found,),) = self._run(self._q["ready_heads"], (orjson.dumps(shapes).decode(), limit)).fetchall()
        return {
            shape: rows_as(Head, zip(numbers, priorities, repeat(shape)))
            for shape, numbers, priorities in orjson.loads(found)
        }

    def given_up(self, lanes: Iterable[ReadyLane], since_ms: int, upto_ms: int) -> list[GivenUp]:
        """Attempts that may still be ending: the last attempts of these lanes' first jobs, as far as they were given up
        between the two times and no end of them has been reported."""
        heads = json.dumps([head.seq for lane in lanes for head in lane.heads])
        return [GivenUp(*row) for row in self._run(self._q["given_up"], (heads, since_ms, upto_ms))]
