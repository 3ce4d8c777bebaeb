"""Reservations of capacity for jobs that fit nowhere yet, and backfilling around them. Pure.

A reservation is made once, behind the existing reservations on its nodes, for the time when the blocking jobs reach
their time limits. Until then, another job may use the capacity if its own time limit expires first, or if the reserved
job fits beside it. This is conservative backfilling, in which every reservation is binding (Lifka's EASY, JSSPP 1995;
Mu'alem and Feitelson, TPDS 2001). Time limits are enforced, so the start time is guaranteed. Without time limits the
start time is unknown (`NEVER`), and only jobs that fit beside the reserved one may run.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.scheduling.architectures import Architectures
from coordination.scheduling.candidates import CandidateNode, Candidates
from coordination.scheduling.fit import WHOLE, Need, PlannedNode
from coordination.scheduling.running_usage import NEVER, RunningAttempt, RunningUsage
from coordination.scheduling.shelves import Ask
from coordination.scheduling.wall_time import may_run


@dataclass(slots=True, kw_only=True, eq=False)
class Reservation:
    """Capacity reserved for the first job of a lane. `members` maps nodes to GPU indexes."""

    lane: int
    seq: int
    need: Need
    members: dict[str, tuple[int, ...]]
    until_ms: int  # when it will fit at the latest; NEVER: unknown
    ends_ms: int = NEVER  # when its job will have finished
    awaited: set[RunningAttempt]  # attempts that must finish first
    after: set[Reservation] = field(default_factory=set)  # reserved jobs that must run first
    preempts: bool = False

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(self.members)


class ReservationOption(NamedTuple):
    """A node where a job will fit once some attempts have finished. Options sort best first."""

    until_ms: int
    unknown: int  # how many of those attempts finish at an unknown time
    elsewhere: bool  # not where the job has its reservation already
    name: str
    later: PlannedNode  # the node at that time
    awaited: list[RunningAttempt]
    after: list[Reservation]


class Reservations:
    """All reservations, by lane and by node; on each node in the order in which they were made."""

    def __init__(self, candidates: Candidates, usage: RunningUsage, places: dict[str, int]) -> None:
        self._candidates, self._usage, self._places = candidates, usage, places
        self.by_lane: dict[int, Reservation] = {}
        self.by_node: dict[str, list[Reservation]] = {}
        self.released = 0  # how often reserved capacity became free for all

    # -- adding and dropping -------------------------------------------------------------------------------------------

    def keep(self, reservation: Reservation, *, first: bool = False) -> None:
        """Adds a reservation. It replaces the lane's previous one, and keeps its position if the nodes are the same."""
        former = self.by_lane.get(reservation.lane)
        if former is not None and former.members.keys() == reservation.members.keys() and not first:
            self._release(reservation.members)
            for name in reservation.members:
                on_node = self.by_node[name]
                on_node[on_node.index(former)] = reservation
                for other in on_node:
                    if former in other.after:
                        other.after.remove(former)
                        other.after.add(reservation)
        else:
            self.drop(reservation.lane)
            for name in reservation.members:
                on_node = self.by_node.setdefault(name, [])
                on_node.insert(0 if first else len(on_node), reservation)
        self.by_lane[reservation.lane] = reservation

    def drop(self, lane: int) -> None:
        reservation = self.by_lane.pop(lane, None)
        if reservation is None:
            return
        self._release(reservation.members)
        for name in reservation.members:
            left = [other for other in self.by_node[name] if other is not reservation]
            for other in left:
                other.after.discard(reservation)
            if left:
                self.by_node[name] = left
            else:
                del self.by_node[name]

    def drop_occupied(self, node: PlannedNode) -> None:
        """Drops the reservations of whole GPUs that a foreign process has taken, since it may never leave."""
        for reservation in list(self.by_node.get(node.name, ())):
            if reservation.need.share == WHOLE and any(node.gpus[n].occupied for n in reservation.members[node.name]):
                self.drop(reservation.lane)

    def _release(self, nodes: Iterable[str]) -> None:
        """Marks these nodes as changed, so that other lanes are considered for them."""
        self._candidates.news.update(nodes)
        self.released += 1

    def set_due(self, reservation: Reservation, now: int) -> None:
        """The start time of a reservation was unknown, and has come. That changes which jobs fit beside it."""
        reservation.until_ms = now
        self._release(reservation.members)

    def started(self, lane: int, attempts: Iterable[RunningAttempt]) -> None:
        """Drops the reservation of a job that has started. Reservations behind it now wait for its attempts."""
        reservation = self.by_lane.get(lane)
        if reservation is not None:
            for attempt in attempts:
                for other in self.by_node.get(attempt.node, ()):
                    if reservation in other.after:
                        other.awaited.add(attempt)
            self.drop(lane)

    def ended(self, attempt: RunningAttempt) -> None:
        for reservation in self.by_node.get(attempt.node, ()):
            reservation.awaited.discard(attempt)

    # -- where and when ---------------------------------------------------------------------------------------------

    def look(
        self,
        lane: int,
        seq: int,
        need: Need,
        bound_ms: int,
        now: int,
        architectures: Architectures,
        *,
        connected: bool,
        behind: bool = False,
    ) -> Reservation | None:
        """Finds the nodes where a job will fit soonest. Returns None if it never will, because foreign processes hold
        the resources. A node is reserved for one job at a time, so that the next job is chosen as late as possible.
        `connected` rules out nodes that are apart, and `behind` allows a reservation behind the existing one."""
        own, earliest, routes = self.by_lane.get(lane), now, self._candidates.routes
        while True:
            nodes: Iterable[PlannedNode] = self._candidates.nodes.values()
            if self._candidates.with_end:
                nodes = [node for node in nodes if may_run(bound_ms, node, earliest)]
            if architectures.narrows or (connected and routes.has_gaps):
                every = self._best(nodes, need, len(self._candidates.nodes), now, own, behind=behind)
                options = {option.name: option for option in every}
                names = architectures.narrow(list(options))
                if connected:
                    names = routes.group(names, need.nodes) or []
                best = [options[name] for name in names[: need.nodes]]
            else:
                best = self._best(nodes, need, need.nodes, now, own, behind=behind)
            if len(best) < need.nodes:
                return None
            until = max(option.until_ms for option in best)
            if until == NEVER or all(may_run(bound_ms, option.later, until) for option in best):
                break
            earliest = until  # one of these nodes leaves too soon, and no other choice starts earlier
        return Reservation(
            lane=lane,
            seq=seq,
            need=need,
            members={option.name: self._gpus(need, option.later) for option in best},
            until_ms=until,
            ends_ms=until + bound_ms if bound_ms and until < NEVER else NEVER,
            awaited={attempt for option in best for attempt in option.awaited},
            after={reservation for option in best for reservation in option.after},
        )

    def _best(
        self, nodes: Iterable[PlannedNode], need: Need, most: int, now: int, own: Reservation | None, *, behind: bool
    ) -> list[ReservationOption]:
        """The earliest options on these nodes."""
        best: list[ReservationOption] = []
        for node in nodes:
            on_node = self.by_node.get(node.name)
            if on_node is not None and not behind and on_node[0] is not own:
                continue
            if node.admits(need) is not None:
                full = len(best) == most
                option = self._soonest(node, need, now, best[-1].until_ms if full else NEVER, own)
                if option is not None:
                    insort(best, option, key=lambda option: option[:4])
                    del best[most:]
        return best

    @staticmethod
    def _enough_at(node: PlannedNode, need: Need, ending: list[RunningAttempt], latest: int) -> bool:
        """A quick check, by totals only, of whether enough will be free by `latest`. It rules out most nodes."""
        cpu, memory, gpu = node.cpu_milli, node.memory_mb, sum(gpu.share for gpu in node.gpus)
        for attempt in ending:
            if attempt.ends_ms > latest:
                break
            theirs = attempt.need
            cpu, memory, gpu = cpu + theirs.cpu_milli, memory + theirs.memory_mb, gpu + theirs.gpus * theirs.share
        return cpu >= need.cpu_milli and memory >= need.memory_mb and gpu >= need.gpu_milli

    def _gpus(self, need: Need, node: PlannedNode) -> tuple[int, ...]:
        free = node.fitting(need)
        assert free is not None
        return self._candidates.score(need, node, free)[1]

    def _soonest(
        self, node: PlannedNode, need: Need, now: int, latest: int, own: Reservation | None
    ) -> ReservationOption | None:
        """The earliest option on this node, or None if there is none by `latest`. Other reservations count as allocated
        from now until their jobs finish, so that they are not displaced."""
        name = node.name
        others = self.by_node.get(name, [])
        is_own = own is not None and name in own.members
        if is_own and own is not None:
            others = others[: others.index(own)]
        places = self._places.get(name, 0) - len(others)
        if not others and places > 0 and node.fitting(need) is not None:
            # It fits, but the node is not open at this moment.
            return ReservationOption(now, 0, not is_own, name, node, [], [])
        ending = self._usage.ending(name)
        if not others and not self._enough_at(node, need, ending, latest):
            return None
        later = node.copy()
        for reservation in others:
            later.take(reservation.need, reservation.members[name])
        steps: list[RunningAttempt | Reservation] = sorted([*ending, *others], key=lambda step: step.ends_ms)
        awaited: list[RunningAttempt] = []
        after: list[Reservation] = []
        until, unknown = now, 0
        while later.fitting(need) is None or places <= 0:
            if not steps or steps[0].ends_ms > latest:
                return None
            step = steps.pop(0)
            if isinstance(step, RunningAttempt):
                later.give(step.need, later.numbers(step.gpus))
                awaited.append(step)
            else:
                later.give(step.need, step.members[name])
                after.append(step)
            places += 1
            until = max(until, step.ends_ms)
            unknown += not now <= step.ends_ms < NEVER  # an overdue attempt may take any time
        return ReservationOption(until, unknown, not is_own, name, later, awaited, after)

    # -- backfilling ---------------------------------------------------------------------------------------------------

    def usable(
        self,
        candidate: CandidateNode,
        need: Need,
        lane: int,
        now: int,
        bound_ms: int,
        may_ignore: Callable[[Reservation], bool],
    ) -> CandidateNode | None:
        """Returns the candidate, possibly with other GPUs, or None if using it would delay a reserved job. `may_ignore`
        selects the reservations that do not bind this need."""
        on_node = self.by_node.get(candidate.name)
        if on_node is None:
            return candidate
        own = self.by_lane.get(lane)
        before = on_node[: on_node.index(own)] if own is not None and own in on_node else on_node

        def ends_first(reservation: Reservation) -> bool:
            return bool(bound_ms) and now + bound_ms <= reservation.until_ms < NEVER

        binding = [reservation for reservation in before if not (ends_first(reservation) or may_ignore(reservation))]
        if own is not None and own in on_node:
            # The job may start early, but on other GPUs only if that delays no job behind it.
            behind = [
                reservation
                for reservation in on_node[len(before) + 1 :]
                if own not in reservation.after and not ends_first(reservation)
            ]
            for gpus in (candidate.gpus, own.members[candidate.name]):
                if self._leaves_room(candidate.name, need, gpus, [*binding, *behind], own):
                    return candidate._replace(gpus=gpus)
            if now < own.until_ms:
                return None
        if self._leaves_room(candidate.name, need, candidate.gpus, binding, own):
            return candidate
        if not need.gpus:
            return None
        node, promised = (
            self._candidates.nodes[candidate.name],
            {n for reservation in binding for n in reservation.members[candidate.name]},
        )
        free = [n for n in node.fitting(need) or () if n not in promised]
        if len(free) < need.gpus:
            return None
        gpus = self._candidates.score(need, node, free)[1]
        return candidate._replace(gpus=gpus) if self._leaves_room(candidate.name, need, gpus, binding, own) else None

    def limits(self, name: str, family: Need, now: int, least: int) -> list[Ask]:
        """Upper bounds for a lane of this family that has no reservation on the node. A lane that exceeds all of them
        is certainly not `usable`. `least` is the lowest priority of a job with a reservation there."""
        node = self._candidates.nodes[name]
        free = node.fitting(family)
        if free is None:
            return []
        free_gpus = [(node.gpus[n].share, node.gpus[n].memory_mb) for n in free]
        share, memory = map(max, zip(*free_gpus, strict=True)) if free_gpus else (0, 0)
        most = Ask(node.cpu_milli, node.memory_mb, node.disk_mb, len(free), share, memory)
        on_node = self.by_node.get(name)
        if on_node is None:
            return [most]
        limits = [most._replace(unimportance=-least - 1)]  # jobs of higher priority may ignore the reservations
        longest_ms = max((r.until_ms for r in on_node if r.until_ms < NEVER), default=now) - now
        if longest_ms > 0:
            limits.append(most._replace(bound_ms=longest_ms))
        beside = most
        for reservation in on_node:
            later, places = self._when_it_starts(reservation, name, None)
            if places < 2:
                return limits
            later.take(reservation.need, reservation.members[name])
            cards = [
                (min(a, later.gpus[n].share), min(b, later.gpus[n].memory_mb))
                for n, (a, b) in zip(free, free_gpus, strict=True)
            ]
            share, memory = map(max, zip(*cards, strict=True)) if cards else (0, 0)
            beside = Ask(
                min(beside.cpu_milli, later.cpu_milli),
                min(beside.memory_mb, later.memory_mb),
                min(beside.disk_mb, later.disk_mb),
                len(free),
                min(beside.share, share),
                min(beside.gpu_memory_mb, memory),
            )
        return [*limits, beside]

    def _leaves_room(
        self, name: str, need: Need, gpus: tuple[int, ...], binding: Iterable[Reservation], own: Reservation | None
    ) -> bool:
        node = self._candidates.nodes[name]
        free = node.fitting(need)
        if free is None or not set(gpus).issubset(free):
            return False
        for reservation in binding:
            later, places = self._when_it_starts(reservation, name, own)
            later.take(need, gpus)
            free = later.fitting(reservation.need)
            if places < 2 or free is None or not set(reservation.members[name]).issubset(free):
                return False
        return True

    def _when_it_starts(self, reservation: Reservation, name: str, own: Reservation | None) -> tuple[PlannedNode, int]:
        """The node and its free job slots just before a reserved job starts, ignoring the reservation `own`."""
        node, places = self._candidates.nodes[name].copy(), self._places.get(name, 0)
        for attempt in self._usage.attempts(name):
            if attempt in reservation.awaited or attempt.ends_ms <= reservation.until_ms < NEVER:
                node.give(attempt.need, node.numbers(attempt.gpus))
                places += 1
        for earlier in self.by_node[name]:
            if earlier is reservation:
                break
            if earlier is not own and earlier not in reservation.after:
                node.take(earlier.need, earlier.members[name])
                places -= 1
        return node, places
