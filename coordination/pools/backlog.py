"""The pending jobs that pools may grow for, and the capacity that the present nodes have for them soon."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Sequence

from coordination.pools.facts import NodeCapacity, Waiting
from coordination.scheduling.fit import NO_END, Need, without_hints
from coordination.scheduling.planner import Lane, Planner
from coordination.scheduling.quotas import POPULATOR, Amounts, Quotas

PATIENCE_MS = 2_000  # how long jobs must have been pending, so that placement has had its chance
WINDOW_MS = 30_000  # over which the speed of a lane is measured
MOST_LANES = 500  # the others are considered once these have started


class PoolBacklog:
    """Belongs to one term. Times are monotonic."""

    def __init__(self) -> None:
        self._counts: dict[int, deque[tuple[int, int]]] = {}  # lane -> its recent (time, pending jobs)

    def look(
        self,
        planner: Planner,
        templates: Sequence[NodeCapacity],
        now_ms: int,
        soon_ms: int,
        ignored: Collection[int] = (),
    ) -> list[Waiting]:
        """The jobs that fit some pool and will still be pending in `soon_ms`, the most urgent first. `ignored` are
        the numbers of jobs that do not count."""
        lanes = [lane for lane in planner.lanes.values() if lane.user != POPULATOR and lane.undecided > 0]
        lanes.sort(key=lambda lane: (-lane.heads[0].priority, lane.heads[0].seq))
        before, self._counts = self._counts, {}
        found: list[Waiting] = []
        allowance = _Allowance(planner.quotas)
        for lane in lanes:
            if len(self._counts) >= MOST_LANES:
                break
            need = _need_to_serve(planner, lane, templates)
            if need is None or planner.is_over_quota(lane):
                continue
            counts = self._counts[lane.number] = before.get(lane.number) or deque()
            counts.append((now_ms, lane.undecided - sum(head.seq in ignored for head in lane.heads[lane.at :])))
            if jobs := allowance.take(lane, _still_pending(counts, soon_ms)):
                found.append(Waiting(need, jobs, lane.bound_ms, _apart_for(planner, lane, need, now_ms)))
        for lanes in planner.unplaceable:
            first, *others = (Waiting(without_hints(lane.need)[-1], 1, lane.bound_ms) for lane in lanes)
            if all(allowance.take(lane, 1) for lane in lanes):
                found.append(first._replace(beside=tuple(others)))
        return found


def _apart_for(planner: Planner, lane: Lane, need: Need, now_ms: int) -> Callable[[str, str], bool] | None:
    """Tells whether two nodes cannot share this lane's gang. A machine that the gang will not use is not rented."""
    gangs = planner.gangs
    minds_routes = gangs.pools_see_gaps and not gangs.ignores_routes(lane.need)
    if not gangs.architectures(lane.need, need, lane.bound_ms, now_ms).must_agree:
        return gangs.are_apart if minds_routes else None
    known = gangs.known_architectures()

    def are_apart(first: str, second: str) -> bool:
        differ = first in known and second in known and known[first] != known[second]
        return differ or (minds_routes and gangs.are_apart(first, second))

    return are_apart


def free_soon(planner: Planner, name: str, now_ms: int, soon_ms: int) -> NodeCapacity:
    """A node's free capacity, with that of the attempts whose time limits expire within `soon_ms`."""
    node, until_ms = planner.candidates.nodes[name], now_ms + soon_ms
    room = NodeCapacity(
        node.copy(), planner.places.get(name, 0), None if node.leaves_ms == NO_END else node.leaves_ms - now_ms
    )
    for attempt in planner.usage.attempts(name):
        if attempt.ends_ms <= until_ms or attempt.stopping:
            room.node.give(attempt.need, room.node.numbers(attempt.gpus))
            room.places += 1
    return room


def _need_to_serve(planner: Planner, lane: Lane, templates: Sequence[NodeCapacity]) -> Need | None:
    """As in placement, the hints from failed attempts apply if some node or pool can satisfy them."""
    for need in without_hints(lane.need):
        if any(template.accepts(Waiting(need, 1, lane.bound_ms)) for template in templates):
            return need
        if need.has_hints and planner.candidates.could(lane.need) is need:
            break
    return None


def _still_pending(counts: deque[tuple[int, int]], soon_ms: int) -> int:
    """Assumes that the lane keeps shrinking at its recent speed."""
    now_ms, pending = counts[-1]
    while len(counts) > 2 and now_ms - counts[1][0] >= WINDOW_MS:
        counts.popleft()
    then_ms, pending_then = counts[0]
    if now_ms - then_ms < PATIENCE_MS:
        return 0
    return max(pending - max(pending_then - pending, 0) * soon_ms // (now_ms - then_ms), 0)


class _Allowance:
    """How many more jobs the users' quotas let start."""

    def __init__(self, quotas: Quotas) -> None:
        self._quotas = quotas
        self._left: dict[str, list[int]] = {}

    def take(self, lane: Lane, jobs: int) -> int:
        if not self._quotas:
            return jobs
        left, asked = self._left.setdefault(lane.user, list(self._quotas.left(lane.user))), Amounts.of(lane.need)
        jobs = min(jobs, *(most // per_job for most, per_job in zip(left, asked, strict=True) if per_job))
        left[:] = [most - jobs * per_job for most, per_job in zip(left, asked, strict=True)]
        return jobs
