"""Decides which pending jobs go to which nodes: lanes x nodes -> assignments, reservations, preemptions. Pure.

Jobs with the same requirements, group, user, kind and time limit share a *lane*. There may be as many lanes as jobs, so
a round skips the lanes that cannot use the capacity that has changed (`shelves`). It takes the first jobs, or *heads*,
of the other lanes in this order:

1. the group with the lowest weighted usage (`fair_share`)
2. within the group, kinds that are below their floor
3. higher priority
4. the user with the lowest usage in the group
5. the later stage in a chain of triggers (`stages`)
6. earlier submission

Each head gets the best open node (`candidates`). A head that would exceed its user's quota (`quotas`) is skipped: it
gets no node, no reservation and no preemption. A head gets no node that leaves before its time limit expires
(`wall_time`), and no pool node if one of the cluster's own is about to request work (`own_nodes`). A gang gets,
reserves and preempts only nodes that can connect to each other (`gangs`).

If a head fits nowhere now and a later job is about to take a node that could serve it, capacity is reserved where the
head will fit soonest. Other jobs may use that capacity only if they do not delay the head (`reservations`). A head
therefore waits for running jobs, but not for jobs behind it. Only a job that has a higher priority and also comes first
in the order may ignore a reservation, and never one for a kind below its floor. Jobs of equal size need no
reservations, because their order is decided when capacity becomes free.

A head may preempt running work of much lower priority (`Preemption`). The planner stops as few attempts as possible,
lowest priority first, on one node per rank, and reserves that node for the head. It does not preempt for a group with
more usage than the victim's, nor a job that started early because its kind was below its floor. Otherwise fair share
and preemption would start and stop the same work forever. A job that is preempted repeatedly becomes exempt for longer
each time (`spared_until`), so that every finite job finishes. The dispatcher and the worker do the stopping: a victim
gets SIGTERM and its grace period, keeps its checkpoint and does not use up an attempt.

If an index overlooks a job that fits, `safety_net` detects that, and the job is placed anyway.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple

from coordination.jobs.features import EXTERNAL, ROUTE_CHECKS
from coordination.jobs.lane import Head
from coordination.scheduling.candidates import CandidateNode, Candidates
from coordination.scheduling.fair_share import FairShares
from coordination.scheduling.fit import MAX_KNOWN_NEEDS, NO_END, WHOLE, Need, Offer, PlannedNode
from coordination.scheduling.gangs import Gangs
from coordination.scheduling.own_nodes import CLAIM_GAP_MS, ClosedNodes, OwnNodes
from coordination.scheduling.quotas import NO_LIMITS, Quotas, Records, account_of
from coordination.scheduling.ranks import by_rank
from coordination.scheduling.reservations import Reservation, Reservations
from coordination.scheduling.running_usage import NEVER, RunningAttempt, RunningUsage, StartedAttempt
from coordination.scheduling.safety_net import SafetyNet
from coordination.scheduling.shelves import ALL, START, Ask, Entry, Place, Shelf, Shelves
from coordination.scheduling.wall_time import may_run

MAX_RESERVATIONS = 8
LOOK_AGAIN_MS = 1_000  # minimum interval between two full node scans for the same lane
SETTLE_MS = 5_000  # time for a node to report a finished attempt, before capacity is reserved elsewhere
MAX_LOOKED = 500  # nodes searched for reservations per round; the rest waits for the next round
MAX_SCORED = 4_000  # limits on nodes scored and jobs placed per round, so that a round does not block the event loop
MAX_PLACED = 512
MAX_SLOW = 64  # lanes that take the slow path in one round
MOST_LIMITS = 8  # more sets of limits than this are merged into their maximum
MOST_URGENT = 100  # the highest priority
SPARED_AFTER, SPARED_MS = 3, 600_000  # a job preempted this often is first exempt for this long
MANY_GROUPS = 64  # with more pending groups than this, only thorough rounds sort them again


@dataclass(slots=True, kw_only=True)
class Lane:
    """Pending jobs that are identical for placement. `heads` are the first of them, and `count` is their number.

    `bound_ms` is the longest that one of them may run once it is placed, or 0 if there is no limit.
    """

    number: int
    need: Need
    group: str = "default"
    user: str = ""
    kind: str = "command"
    bound_ms: int = 0
    preemptible: bool = True
    heads: Sequence[Head] = ()
    count: int = 0
    completes: bool = False  # its job's other components hold resources, so it must not wait for reservations
    is_expected: bool = False  # its job has not been submitted yet, so it must not preempt
    at: int = 0  # heads before this one have been decided; they come back only with another `set_lane`

    @property
    def undecided(self) -> int:
        return self.count - self.at


class PlannedAssignment(NamedTuple):
    """The placement of a job on nodes and GPUs (uuids). A gang has several members, in rank order.

    `owed` means that the job overtook more urgent work because its kind was below its floor, so that work must not
    preempt it. `slow` means that the slow path found it (`safety_net`).
    """

    seq: int
    lane: int
    members: tuple[tuple[str, tuple[str, ...]], ...]
    owed: bool = False
    slow: bool = False


class Preemption(NamedTuple):
    """The attempts to preempt for job `seq` of this lane."""

    seq: int
    lane: int
    victims: tuple[RunningAttempt, ...]


class PlacementPlan(NamedTuple):
    """The result of a round. With `unfinished`, another round must follow immediately."""

    assignments: list[PlannedAssignment]
    preemptions: list[Preemption]
    unfinished: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanPolicy:
    """`preempt_gap` is the priority difference that allows preemption. A value above 100 disables it."""

    preempt_gap: int = 20
    preempt_after_ms: int = 5_000
    reservations: int = MAX_RESERVATIONS


def spared_until(made_way: int, saves: bool, began_ms: int) -> int:
    """The time until which an attempt is exempt from preemption, after its job was preempted `made_way` times.

    A job that saves checkpoints gets a fixed period to make progress, like Slurm's PreemptExemptTime. Any other job
    restarts from scratch, so its period doubles each time. A job of duration t is then preempted at most SPARED_AFTER +
    1 + log2(t / SPARED_MS) times, or SPARED_AFTER times if it is short. A permanent exemption (LSF's MAX_JOB_PREEMPT)
    would let an endless job run forever.
    """
    times = made_way - SPARED_AFTER
    if times < 0:
        return 0
    return began_ms + (SPARED_MS if saves else SPARED_MS << times)


# The order: (group's usage, not below its floor, negated priority, user's usage, negated stage, job number)
Key = tuple[float, bool, int, float, int, int]


class TurnKind(IntEnum):
    """Why a lane is considered in a round."""

    SHELF = 0  # the next lane of its shelf that may fit a changed node
    ANY_NODE = 1  # all open nodes are considered for it
    URGENT = 2  # it fits nowhere, but could preempt other jobs
    GROUP = 3  # a group, which is expanded into turns for its lanes
    SLOW = 4  # the indexes have overlooked it, so the nodes are searched without them


class LaneTurn(NamedTuple):
    """An entry in a round's priority queue. `shelf` is where the next lane is found."""

    key: Key
    lane: int
    kind: TurnKind
    shelf: Shelf | None = None


@dataclass(slots=True)
class _Round:
    """The state of one round: `this` in the methods of `Planner`."""

    now: int
    below: set[str]  # kinds below their floor
    plan: PlacementPlan
    thorough: bool
    all_lanes: bool
    news: set[str]  # nodes whose capacity may have grown
    may_preempt: bool = False  # decided when the round starts, so that the first lane in the order gets the chance
    nodes_to_look_at: int = MAX_LOOKED
    passed_over: bool = False  # for some head every node was reserved for another
    groups: list[str | None] = field(default_factory=list)  # whose lanes have got turns
    looked: set[int] = field(default_factory=set)  # lanes for which a reservation was searched
    blocked: dict[int, int] = field(default_factory=dict)  # lane -> its first job, which fits nowhere now
    turns: dict[int, LaneTurn] = field(default_factory=dict)  # the one turn of each shelf
    limits: dict[Need, list[Ask]] = field(default_factory=dict)  # by family: see `Planner._limits`
    misses: int = 0  # lanes that were within these limits and still fitted nowhere
    shares: dict[str, float] = field(default_factory=dict)  # cached usage of each group
    closed: ClosedNodes | None = None  # made when the first job is about to get a pool node
    kept: dict[int, int] | None = None  # lane -> how many of its jobs those nodes will take


@dataclass(slots=True)
class _Waiting:
    """A lane's head, and since when it could have been placed."""

    seq: int
    since_ms: int
    again_ms: int = 0  # when to search for a reservation again
    stop_again_ms: int = 0  # when preemption is considered again
    pool_ms: int | None = None  # when it stops waiting for an own node, if a pool node is free


class _Victims(NamedTuple):
    """The attempts to preempt on one node. Options sort best first."""

    worst: int  # the highest priority among them
    many: int
    lost_ms: int  # their running time
    node: str
    stopped: list[RunningAttempt]
    awaited: list[RunningAttempt]  # these, and those that were asked to stop before
    later: PlannedNode  # the node after they have stopped

    @property
    def grace_ms(self) -> int:
        return max((attempt.grace_ms for attempt in self.awaited), default=0)


class Planner:
    """Holds the nodes (`candidates`), their running attempts and the heads of the lanes, and plans rounds."""

    def __init__(self, candidates: Candidates, shares: FairShares, policy: PlanPolicy | None = None) -> None:
        self.candidates, self.shares, self.policy = candidates, shares, policy or PlanPolicy()
        self.lanes: dict[int, Lane] = {}
        self.places: dict[str, int] = {}  # free job slots of each node
        self.in_flight: set[int] = set()  # jobs of decisions that are being committed
        self.preferred: dict[int, Sequence[str]] = {}  # by job number: nodes that have its files, or are fetching them
        self.usage = RunningUsage()
        self.reserved = Reservations(candidates, self.usage, self.places)
        self._own_nodes = OwnNodes(candidates, self.places)
        self.gangs, self._routes_version = Gangs(candidates), 0
        self._waiting: dict[int, _Waiting] = {}
        self._fresh: dict[int, None] = {}  # lanes that have been set since the last round
        self.unplaceable: list[list[Lane]] = []  # for pools: the components of each job that needs further nodes
        self._completing: dict[int, None] = {}  # see `Lane.completes`
        self.shelves = Shelves()
        self.safety_net = SafetyNet()
        self._first_user: str | None = None
        self._has_users = False  # whether there has been a second user; until then their usage cannot affect the order
        self.stages: Mapping[str, int] = {}  # by kind
        self.quotas = Quotas()
        self.holds: Mapping[str, str] = {}  # why an account starts no jobs (`coordination.space.holds`)
        self._quota_freed = False  # whether some user may start more than in the last round
        self._order: list[str] = []  # groups sorted by usage, as of the last thorough round
        self._moved: dict[str, None] = {}  # groups whose use has changed since, or that are new
        self._totals: tuple[int, int, int] = (0, 0, 0)
        self._part: dict[Need, float] = {}

    @property
    def running(self) -> dict[str, dict[str, RunningAttempt]]:
        """Node -> job -> attempt."""
        return self.usage.running

    @property
    def reservations(self) -> dict[int, Reservation]:
        """By lane."""
        return self.reserved.by_lane

    # -- nodes ----------------------------------------------------------------------------------------------------

    def set_node(
        self,
        free: Offer,
        total: Offer | None,
        places: int,
        *,
        waits: bool = True,
        pool: str = "",
        leaves_ms: int = NO_END,
        features: frozenset[str] | None = None,
    ) -> None:
        """Records a node's report of its free resources and job slots (`places`). `waits` means that it accepts work
        now. The free amounts are capped at `total` minus the known attempts (`running_usage`). `features` replace
        those that it advertises (`trust`)."""
        node = PlannedNode.of(free, total)
        node.pool, node.leaves_ms, node.features = pool, leaves_ms, features or node.features
        self.usage.limit(node, total)
        known = self.candidates.nodes.get(node.name)
        if self.candidates.put(node) is not known:
            self._drop_reservations(node.name)
            self._count_totals()
            if ROUTE_CHECKS in node.features and EXTERNAL not in node.features:
                self.gangs.routes.measurable.add(node.name)
            else:
                self.gangs.routes.forget(node.name)
        self.reserved.drop_occupied(node)
        # not yet in the node's report
        uncounted = sum(1 for attempt in self.usage.attempts(node.name) if not attempt.attempt)
        self.places[node.name] = places - uncounted
        self.candidates.set_open(node.name, waits and places > uncounted)

    def close(self, name: str) -> None:
        """Excludes a node from placement until the next `set_node`."""
        self.candidates.set_open(name, False)

    def remove_node(self, name: str) -> None:
        """Removes a node that is gone or must get no work, and drops its reservations."""
        if name in self.candidates.nodes:
            self._drop_reservations(name)
            self.candidates.remove(name)
            self.places.pop(name, None)
            self.usage.forget(name)
            self._count_totals()

    def note_routes(self) -> None:
        """Takes account of new measurements."""
        routes = self.gangs.routes
        if self._routes_version != routes.version:
            self._routes_version = routes.version
            self.candidates.forget_derived()
            for number, reservation in list(self.reservations.items()):
                if not self.gangs.ignores_routes(self.lanes[number].need) and not routes.is_whole(reservation.nodes):
                    self.reserved.drop(number)

    def _drop_reservations(self, name: str) -> None:
        for reservation in list(self.reserved.by_node.get(name, ())):
            self.reserved.drop(reservation.lane)

    def _count_totals(self) -> None:
        nodes = self.candidates.nodes.values()
        self._totals = (
            sum(node.total_cpu_milli for node in nodes),
            sum(node.total_memory_mb for node in nodes),
            sum(len(node.gpus) for node in nodes) * WHOLE,
        )
        self._part.clear()

    def forget_needs(self) -> None:
        """Clears all that is cached by need. See `lane_caches`."""
        self._part.clear()
        self.candidates.forget_needs()

    def part_of_all(self, need: Need) -> float:
        """The fraction of the cluster that one member of this need takes, by its dominant resource."""
        part = self._part.get(need)
        if part is None:
            if len(self._part) >= MAX_KNOWN_NEEDS:
                self._part.clear()
            asked = (need.cpu_milli, need.memory_mb, need.gpu_milli)
            parts = [mine / total for mine, total in zip(asked, self._totals, strict=True) if total > 0]
            part = self._part[need] = max(parts, default=0.0)
        return part

    # -- running attempts ----------------------------------------------------------------------------------------------

    def began(self, attempt: RunningAttempt, now: int) -> None:
        """An attempt was given to a node."""
        self.ended(attempt.job, attempt.node, now)
        self._note_user(attempt.user)
        self._add(attempt, now)
        self._shelve_group(attempt.group)

    def _note_user(self, user: str) -> None:
        if self._first_user is None:
            self._first_user = user
        self._has_users |= user != self._first_user

    def _add(self, attempt: RunningAttempt, now: int) -> None:
        self.usage.add(attempt)
        attempt.part = self.part_of_all(attempt.need)
        self.shares.add(attempt.group, attempt.kind, attempt.part, now, attempt.user)
        self._moved[attempt.group] = None
        if self.quotas.records:
            self.quotas.add(attempt, 1)
            self._drop_over_quota()

    def ended(self, job: str, node: str, now: int) -> None:
        """Removes a finished attempt. Its resources become free once the node reports them (`set_node`)."""
        attempt = self.usage.remove(job, node)
        if attempt is not None:
            self.shares.add(attempt.group, attempt.kind, -attempt.part, now, attempt.user)
            self._moved[attempt.group] = None
            self.reserved.ended(attempt)
            if self.quotas.records:
                self.quotas.add(attempt, -1)
                self._quota_freed |= self.quotas.limits(attempt.user) != NO_LIMITS

    def settled(self, decision: PlannedAssignment, began: Collection[StartedAttempt], now: int) -> None:
        """Resolves a decision that was committed or failed. `began` are the resulting attempts. If there are none, the
        job is planned again after the next `set_lane`."""
        self.in_flight.discard(decision.seq)
        placeholder = _under_way(decision.seq)
        for attempt in began:
            self.usage.rename(placeholder, attempt, now)
        if len(began) < len(decision.members):
            for node, _ in decision.members:
                self.ended(placeholder, node, now)

    # -- quotas ---------------------------------------------------------------------------------------------------

    def set_quotas(self, records: Records) -> None:
        """Replaces all quotas. Attempts in progress continue, even if they exceed the new limits."""
        self.quotas, self._quota_freed = Quotas(records, self.usage), True
        self._drop_over_quota()

    def set_holds(self, holds: Mapping[str, str]) -> None:
        """Replaces all holds. A held account is treated as if its quota were used up."""
        self.holds, self._quota_freed = holds, True
        self._drop_over_quota()

    @property
    def has_limits(self) -> bool:
        return bool(self.quotas.records or self.holds)

    def is_over_quota(self, lane: Lane) -> bool:
        """Whether the lane's next job would exceed its user's quota, or is held."""
        if self.holds and account_of(lane.user, lane.kind) in self.holds:
            return True
        return bool(self.quotas.records) and not self.quotas.allows(lane.user, lane.need)

    def jobs_over_quota(self) -> int:
        """The number of pending jobs that quotas and holds keep from starting."""
        return sum(lane.undecided for lane in self.lanes.values() if self.is_over_quota(lane)) if self.has_limits else 0

    def _drop_over_quota(self) -> None:
        for number in [number for number in self.reservations if self.is_over_quota(self.lanes[number])]:
            self.reserved.drop(number)

    def _restart_waits(self, now: int) -> None:
        """Time over quota does not count towards preemption. The job that frees the quota also frees a node, but the
        node reports that a little later."""
        for number in self._urgent_lanes():
            if self.is_over_quota(self.lanes[number]):
                self._waiting[number].since_ms = max(self._waiting[number].since_ms, now)

    # -- lanes ----------------------------------------------------------------------------------------------------

    def set_lane(self, lane: Lane) -> None:
        """Sets the first jobs of a lane, or drops the lane if it has none."""
        known = self.lanes.get(lane.number)
        if not lane.heads or (known is not None and not _are_alike(known, lane)):  # the number may be reused
            self.drop_lane(lane.number)
        if lane.heads:
            if lane.user != self._first_user:
                self._note_user(lane.user)
            self.lanes[lane.number] = lane
            self._fresh[lane.number] = None
            if lane.completes:
                self._completing[lane.number] = None
            self._shelve(lane)

    def drop_lane(self, number: int) -> None:
        """The lane has no pending jobs."""
        self.lanes.pop(number, None)
        self._waiting.pop(number, None)
        self.reserved.drop(number)
        self.shelves.drop(number)
        self._fresh.pop(number, None)
        self._completing.pop(number, None)
        self.safety_net.forget(number)

    def _shelve(self, lane: Lane) -> Shelf | None:
        """Puts the lane where its head belongs."""
        head = self._head(lane)
        if head is None:
            self.shelves.drop(lane.number)
            return None
        had = self.shares.has_had(lane.group)
        if had and lane.group not in self.shelves.of:
            self._moved[lane.group] = None
        return self.shelves.put(
            lane.number, head, lane.need, lane.bound_ms, lane.group, lane.kind, had=had, user=lane.user
        )

    def _head(self, lane: Lane) -> Head | None:
        heads, at = lane.heads, lane.at
        while at < len(heads) and heads[at].seq in self.in_flight:
            at += 1
        lane.at = at
        return heads[at] if at < len(heads) else None

    def _key(self, lane: Lane, head: Head, this: _Round) -> Key:
        share = self._share(lane.group, this)
        users = self.shares.of_user(lane.group, lane.user, this.now, share) if self._has_users else 0.0
        return (share, lane.kind not in this.below, -head.priority, users, -self.stages.get(lane.kind, 0), head.seq)

    def _key_on(self, shelf: Shelf, entry: Entry, this: _Round) -> Key:
        share = self._share(shelf.group, this)
        users = 0.0
        if self._has_users and shelf.group is not None:
            users = self.shares.of_user(shelf.group, shelf.user, this.now, share)
        return (share, shelf.kind not in this.below, entry[0], users, -self.stages.get(shelf.kind, 0), entry[1])

    def _share(self, group: str | None, this: _Round) -> float:
        if group is None:
            return 0.0
        share = this.shares.get(group)
        if share is None:
            share = this.shares[group] = self.shares.of_group(group, this.now)
        return share

    def _below(self, now: int) -> set[str]:
        return self.shares.kinds_below_floor(set(self.shelves.kinds), now)

    # -- a round --------------------------------------------------------------------------------------------------

    def plan(self, now: int, lanes: Iterable[int] | None = None, *, thorough: bool = True) -> PlacementPlan:
        """Plans one round for these lanes (default: all lanes that a change may affect; see `TurnKind`).

        Assigned jobs and their resources are held until `settled`. A `thorough` round also considers preemption, and
        considers lanes even if no node is open. One such round per second is enough.
        """
        this = _Round(now, self._below(now), PlacementPlan([], []), thorough, lanes is None, set())
        this.may_preempt = thorough and not any(r.preempts for r in self.reservations.values())
        for number in self._fresh:
            self._note_waiting(self.lanes[number], now)
        if thorough and self.has_limits:
            self._restart_waits(now)
        turns: list[LaneTurn] = []
        if lanes is None:
            this.news, self.candidates.news = self.candidates.news, set()
            if thorough or len(self.shelves.of) > 1:  # time and the groups' shares decide who may use what is reserved
                this.news.update(self.reserved.by_node)
            if self._quota_freed:  # lanes that were skipped may fit nodes that have not changed
                this.news |= self.candidates.open
                self._quota_freed = False
            self._add_all_turns(turns, this)
        else:
            lanes = list(lanes)
            self._add_turns(turns, lanes, TurnKind.ANY_NODE, this)
        finished = self._take_turns(turns, this)
        if finished and thorough and this.all_lanes and self.candidates.open:
            finished = self._take_turns(self._slow_turns(this), this)
        # The next round starts from the first lane again. It gets further only if the ranks of this round still exist.
        self.candidates.keep_ranks = not finished and not this.plan.assignments
        if not finished:
            self.candidates.news |= this.news
            return this.plan._replace(unfinished=True)
        if lanes is None:
            self._fresh.clear()  # a closed node is added to `news` when it opens
        else:
            for number in lanes:
                self._fresh.pop(number, None)
        return this.plan

    def _take_turns(self, turns: list[LaneTurn], this: _Round) -> bool:
        """Takes these turns, and those that follow from them. Returns False if the round's budget ran out first."""
        heapq.heapify(turns)
        most = self.candidates.scored + MAX_SCORED
        while turns and (this.thorough or self.candidates.open):
            if self.candidates.scored > most or len(this.plan.assignments) >= MAX_PLACED:
                return False
            turn = heapq.heappop(turns)
            released = self.reserved.released
            self._take_turn(turn, turns, this)
            if this.all_lanes and self.reserved.released > released:
                self._add_again(turns, turn.key, this)
        return True

    def _slow_turns(self, this: _Round) -> list[LaneTurn]:
        """Has the safety net check some lanes, and returns turns for the first of those that are overdue."""
        # A node is closed for a moment between two claims. That must not restart the time for which a job has fitted.
        with_places = [name for name, places in self.places.items() if places > 0]

        def fitting(number: int, suspected: bool) -> int | None:
            lane, names = self.lanes[number], with_places if suspected else self.candidates.open
            head = None if self.is_over_quota(lane) else self._head(lane)
            return head.seq if head is not None and self._find_among(names, lane, head, this) else None

        self.safety_net.check(self.lanes, len(with_places), fitting, this.now)
        turns: list[LaneTurn] = []
        self._add_turns(turns, self.safety_net.overdue(this.now), TurnKind.SLOW, this)
        for turn in turns:
            this.blocked.pop(turn.lane, None)
        return heapq.nsmallest(MAX_SLOW, turns)

    def _note_waiting(self, lane: Lane, now: int) -> None:
        head, waits = self._head(lane), self._waiting.get(lane.number)
        if head is None:
            return
        if waits is None:
            self._waiting[lane.number] = _Waiting(head.seq, now)
        elif waits.seq != head.seq:
            waits.seq, waits.since_ms, waits.pool_ms = head.seq, now, None

    def _add_turns(self, turns: list[LaneTurn], lanes: Iterable[int], kind: TurnKind, this: _Round) -> None:
        for number in lanes:
            lane = self.lanes.get(number)
            head = self._head(lane) if lane is not None else None
            if lane is not None and head is not None:
                turns.append(LaneTurn(self._key(lane, head, this), number, kind))

    def _add_all_turns(self, turns: list[LaneTurn], this: _Round) -> None:
        if this.thorough or len(self._moved) > len(self._order):
            had = [group for group in self.shelves.of if group is not None]
            self._order, self._moved = sorted(had, key=lambda group: self._share(group, this)), {}
        if len(self._order) <= MANY_GROUPS:
            self._moved.update(dict.fromkeys(self._order))
        for group in (None, *self._moved):
            self._add_group(turns, group, this)
        self._add_next_group(turns, 0, this)
        self._add_turns(turns, (*self.reservations, *self._completing), TurnKind.ANY_NODE, this)
        if not self.candidates.open <= this.news:
            self._add_turns(turns, self._fresh, TurnKind.ANY_NODE, this)
        self._add_urgent(turns, this)

    def _add_group(self, turns: list[LaneTurn], group: str | None, this: _Round) -> None:
        this.groups.append(group)
        for shelf in self.shelves.of.get(group, {}).values():
            self._add_next_lane(turns, shelf, START, this)

    def _add_next_group(self, turns: list[LaneTurn], at: int, this: _Round) -> None:
        """Adds the next of the groups whose use has not changed, from this place in their order on."""
        for n in range(at, len(self._order)):
            group = self._order[n]
            if group not in self._moved and group in self.shelves.of:
                first = (self._share(group, this), False, -ALL, 0.0, 0, 0)
                heapq.heappush(turns, LaneTurn(first, n, TurnKind.GROUP))
                return

    def _add_urgent(self, turns: list[LaneTurn], this: _Round) -> None:
        """Adds the lanes that have waited long enough and whose priority could preempt some running attempt."""
        if this.may_preempt:
            urgent = [number for number in self._urgent_lanes() if self._has_waited(number, this)]
            self._add_turns(turns, urgent, TurnKind.URGENT, this)

    def _urgent_lanes(self) -> list[int]:
        least = max(self.policy.preempt_gap, self.usage.least_priority() + self.policy.preempt_gap)
        return [entry[2] for shelf in self.shelves for entry in shelf.upto(-least)] if least <= MOST_URGENT else []

    def _add_again(self, turns: list[LaneTurn], key: Key, this: _Round) -> None:
        """Requeues the lanes behind `key`, because they may fit capacity that was released during the round."""
        this.news |= self.candidates.news  # which stays for the next round, for the lanes that came before
        this.limits.clear()
        for shelf in [shelf for group in this.groups for shelf in self.shelves.of.get(group, {}).values()]:
            its = self._key_on(shelf, shelf.first(), this)
            if its[:2] > key[:2]:
                self._add_next_lane(turns, shelf, START, this)
            elif its[:2] == key[:2]:  # at equal priority, the users' usage and the stages decide before the job numbers
                seq = key[5] if its[3:5] == key[3:5] else -1 if its[3:5] > key[3:5] else ALL
                self._add_next_lane(turns, shelf, (key[2], seq), this)

    def _add_next_lane(self, turns: list[LaneTurn], shelf: Shelf, after: Place, this: _Round) -> None:
        """Adds the shelf's next lane that may fit a changed node. This replaces the shelf's previous turn."""
        entry = self._following(shelf, after, self._limits(shelf.family, this))
        if entry is not None:
            turn = this.turns[id(shelf)] = LaneTurn(self._key_on(shelf, entry, this), entry[2], TurnKind.SHELF, shelf)
            heapq.heappush(turns, turn)
        else:
            this.turns.pop(id(shelf), None)

    def _following(self, shelf: Shelf, after: Place, limits: list[Ask]) -> Entry | None:
        """The shelf's next lane that is within one of these limits, and may be within its user's quota."""
        if self.quotas.records:
            limits = self.quotas.capped(shelf.user, limits)
        return shelf.following(after, limits, self.shelves.count_looked)

    def _limits(self, family: Need, this: _Round) -> list[Ask]:
        """Upper bounds on what a lane of this family can request and still fit a changed node. With many nodes, the
        bounds are merged into their maximum, which no single node may reach."""
        limits = this.limits.get(family)
        if limits is None:
            limits = []
            for name in this.news & self.candidates.open:
                limits += self.reserved.limits(name, family, this.now, self._least_reserved(name))
            if len(limits) > MOST_LIMITS:
                limits = [Ask(*map(max, zip(*limits, strict=True)))]
            this.limits[family] = limits
        return limits

    def _least_reserved(self, name: str) -> int:
        """The lowest priority of a job with a reservation on this node, or -1 if a reservation has lost its job."""
        heads = [self._head(self.lanes[reservation.lane]) for reservation in self.reserved.by_node.get(name, ())]
        return min((head.priority if head is not None else -1 for head in heads), default=-1)

    def _take_turn(self, turn: LaneTurn, turns: list[LaneTurn], this: _Round) -> None:
        key, number, kind, shelf = turn
        if shelf is not None and this.turns.get(id(shelf)) is not turn:
            return
        if kind is TurnKind.GROUP:
            self._add_group(turns, self._order[number], this)
            self._add_next_group(turns, number + 1, this)
            return
        lane = self.lanes[number]
        head = self._head(lane)
        undecided = head is not None and head.seq == key[5] and this.blocked.get(number) != head.seq
        # A lane that has left this shelf has a turn from the one where it is now.
        if head is not None and undecided and (shelf is None or self.shelves.has(shelf, number)):
            fresh = self._key(lane, head, this)
            if fresh > key:  # its group has been served since
                turn = turn._replace(key=fresh)
                if shelf is not None:
                    this.turns[id(shelf)] = turn
                heapq.heappush(turns, turn)
                return
            if shelf is None or self.shelves.fits(number, self._limits(shelf.family, this)):
                self._decide(lane, head, fresh, kind, turns, this)
        if shelf is not None:
            self._add_next_lane(turns, shelf, (key[2], key[5]), this)

    def _decide(self, lane: Lane, head: Head, key: Key, kind: TurnKind, turns: list[LaneTurn], this: _Round) -> None:
        if self.is_over_quota(lane):
            return
        members = self._find(lane, head, kind, this)
        if members is not None and self._reserve_for_earlier(lane, key, members, this):
            members = self._find(lane, head, kind, this)
        if members is None:
            this.blocked[lane.number] = head.seq
            this.misses += 1
            if this.misses >= len(this.news):
                this.limits.clear()
                this.misses = 0
            self._handle_blocked(lane, head, this)
            return
        if self.candidates.pooled and self._waits_for_own_node(lane, members, this):
            this.blocked[lane.number] = head.seq
            this.looked.add(lane.number)  # it needs no reservation
            self.candidates.news.update(member.name for member in members)  # the next round considers it again
            return
        this.plan.assignments.append(self._assign(lane, head, members, this, slow=kind is TurnKind.SLOW))
        if kind is not TurnKind.SLOW and not (this.kept and this.kept.get(lane.number)):
            self._fill(lane, members[0].name, this)
        if len(this.news) <= MOST_LIMITS:
            this.limits.clear()
        self._shelve(lane)
        for moved in self._shelve_group(lane.group):
            if this.all_lanes:
                this.groups.append(lane.group)
                self._add_next_lane(turns, moved, START, this)
        following = self._head(lane)
        if following is not None:
            self._note_waiting(lane, this.now)
            kind = kind if kind is TurnKind.SLOW else TurnKind.ANY_NODE
            heapq.heappush(turns, LaneTurn(self._key(lane, following, this), lane.number, kind))

    def _waits_for_own_node(self, lane: Lane, members: list[CandidateNode], this: _Round) -> bool:
        """Whether the lane's remaining jobs are left to own nodes that are between two claims."""
        if self.candidates.pooled.isdisjoint(member.name for member in members):
            return False
        if this.closed is None or this.kept is None:
            this.closed, this.kept = self._own_nodes.between_claims(this.now), {}

        def may_use(node: PlannedNode) -> bool:
            reserved = self.reserved.by_node.get(node.name)
            is_free = reserved is None or reserved[0].lane == lane.number
            return is_free and node.name not in lane.need.last_resort and may_run(lane.bound_ms, node, this.now)

        if lane.number not in this.kept:
            need = self._could(lane, this.now) or lane.need
            this.kept[lane.number] = this.closed.take(need, lane.undecided, may_use)
        if lane.undecided > this.kept[lane.number]:
            return False
        waits = self._waiting[lane.number]
        if waits.pool_ms is None:
            waits.pool_ms = this.now + CLAIM_GAP_MS  # in a busy cluster, some node is always between two claims
        return this.now < waits.pool_ms

    def _could(self, lane: Lane, now: int) -> Need | None:
        """See `Candidates.could`. A hint must not send a job to nodes that leave too soon for it."""
        if lane.bound_ms and self.candidates.with_end and lane.need.has_hints:
            return self.candidates.could_among(lane.need, lambda node: may_run(lane.bound_ms, node, now))
        return self.candidates.could(lane.need)

    def _fill(self, lane: Lane, name: str, this: _Round) -> None:
        """A fast path that fills the node with further jobs of this lane, and does the accounting of `_assign` once for
        all of them. It applies only if there is no choice to make: no other lane is pending, nothing is reserved, and
        either no other node is open or the jobs take no resources."""
        need, placed, is_open = lane.need, this.plan.assignments, self.candidates.open
        if need.gpus or need.nodes > 1 or self.reservations or len(self.shelves) > 1:
            return
        if len(is_open) > 1 and (need.cpu_milli or need.memory_mb or need.disk_mb or self.preferred):
            return
        if lane.kind in this.below or name not in is_open:
            return  # the floor must be checked again after each job of this kind
        node, members, many = self.candidates.nodes[name], ((name, ()),), 0
        most, part = min(self.places[name], MAX_PLACED - len(placed)), self.part_of_all(need)
        has_quotas = bool(self.quotas.records)
        while many < most and node.fitting(need) is not None and (head := self._head(lane)) is not None:
            attempt = self._attempt(lane, head, name, (), this.now, part)
            if has_quotas:
                if self.is_over_quota(lane):
                    break
                self.quotas.add(attempt, 1)
            node.take(need, ())
            self.usage.add(attempt)
            self.in_flight.add(head.seq)
            placed.append(PlannedAssignment(head.seq, lane.number, members))
            many += 1
        if many:
            self.candidates.note_change(name)
            self._fill_places(name, many)
            self.shares.add(lane.group, lane.kind, many * part, this.now, lane.user)

    def _shelve_group(self, group: str) -> list[Shelf]:
        """Moves the lanes of a group that has now had some use to shelves of its own, and returns these."""
        if not self.shares.has_had(group):
            return []
        moved = [self._shelve(self.lanes[number]) for number in self.shelves.lanes_without_use(group)]
        return list({id(shelf): shelf for shelf in moved if shelf is not None}.values())

    def _find(self, lane: Lane, head: Head, kind: TurnKind, this: _Round) -> list[CandidateNode] | None:
        """The best open node that this lane may use now, or as many as a gang needs."""
        if kind is TurnKind.URGENT:
            return None
        if kind is TurnKind.SLOW:  # changed nodes are left to the next round, which uses the indexes
            return self._find_among(self.candidates.open - self.candidates.news, lane, head, this)
        need, with_end = lane.need, self.candidates.with_end
        if with_end and need.has_hints:
            need = self._could(lane, this.now) or need
        best = self.candidates.best(need)
        if best is None:
            return None
        preferred = self.preferred.get(head.seq, ())
        if need.nodes == 1 and not preferred and best.name not in self.reserved.by_node and best.name not in with_end:
            return [best]
        wanted = self.candidates.could(need) or need
        with closing(self.candidates.preferring(need, preferred)) as candidates:
            return self._first_usable(wanted, candidates, lane, head, this)

    def _find_among(self, names: Iterable[str], lane: Lane, head: Head, this: _Round) -> list[CandidateNode] | None:
        """Like `_find`, but checks each of these nodes instead of using the index."""
        need = (self._could(lane, this.now) or lane.need) if self.candidates.with_end else lane.need
        need, candidates = self.candidates.scan(need, names)
        return self._first_usable(need, candidates, lane, head, this) if candidates else None

    def _first_usable(
        self, need: Need, candidates: Iterable[CandidateNode], lane: Lane, head: Head, this: _Round
    ) -> list[CandidateNode] | None:
        """The first `need.nodes` candidates on which the head has enough time and delays no reserved job; None if there
        are fewer. Those of a gang must also agree in architecture, and have been shown to connect."""
        key, nodes = self._key(lane, head, this), self.candidates.nodes

        def may_ignore(reservation: Reservation) -> bool:
            return (lane.completes and not reservation.preempts) or self._may_ignore(head, key, reservation, this)

        architectures = self.gangs.architectures(lane.need, need, lane.bound_ms, this.now)
        found: list[CandidateNode] = []
        for candidate in candidates:
            if not may_run(lane.bound_ms, nodes[candidate.name], this.now):
                continue
            usable = self.reserved.usable(candidate, need, lane.number, this.now, lane.bound_ms, may_ignore)
            if usable is not None:
                found.append(usable)
                is_enough = len(found) == need.nodes and not architectures.narrows
                if is_enough and self.gangs.may_start(lane.need, [member.name for member in found], this.now):
                    return found
        if len(found) < need.nodes:
            return None
        by_name = {node.name: node for node in found}
        names = architectures.narrow(list(by_name))
        return [by_name[name] for name in self.gangs.choose(lane.need, names, this.now) or ()] or None

    def _may_ignore(self, head: Head, key: Key, reservation: Reservation, this: _Round) -> bool:
        """Whether a job may ignore a reservation for another."""
        other = self.lanes.get(reservation.lane)
        theirs = self._head(other) if other is not None else None
        if other is None or theirs is None:
            return True
        if reservation.preempts or other.kind in this.below or head.priority <= theirs.priority:
            return False
        return key < self._key(other, theirs, this)

    def _assign(
        self, lane: Lane, head: Head, members: list[CandidateNode], this: _Round, *, slow: bool
    ) -> PlannedAssignment:
        placed, attempts = [], []
        for member in by_rank(members, self.preferred.get(head.seq, ())) if len(members) > 1 else members:
            gpus = self.candidates.nodes[member.name].uuids(member.gpus)
            placed.append((member.name, gpus))
            self.candidates.take(lane.need, member.name, member.gpus)
            self._fill_places(member.name, 1)
            attempts.append(self._attempt(lane, head, member.name, gpus, this.now))
        owed = lane.kind in this.below and self.shelves.as_urgent_as(head.priority + self.policy.preempt_gap)
        for attempt in attempts:
            self._add(attempt, this.now)
        this.shares.pop(lane.group, None)
        if lane.kind in this.below:
            this.below = self._below(this.now)
        self.in_flight.add(head.seq)
        self.reserved.started(lane.number, attempts)
        self.gangs.started(lane.need)
        self._waiting.pop(lane.number, None)
        self.safety_net.forget(lane.number)
        return PlannedAssignment(head.seq, lane.number, tuple(placed), owed, slow)

    def _fill_places(self, name: str, many: int) -> None:
        self.places[name] -= many
        if self.places[name] <= 0:
            self.candidates.set_open(name, False)

    @staticmethod
    def _attempt(
        lane: Lane, head: Head, node: str, gpus: tuple[str, ...], now: int, part: float = 0.0
    ) -> RunningAttempt:
        """The placeholder attempt of a decision until it is `settled`."""
        return RunningAttempt(
            job=_under_way(head.seq),
            attempt=0,
            node=node,
            need=lane.need,
            gpus=gpus,
            group=lane.group,
            user=lane.user,
            seq=head.seq,
            kind=lane.kind,
            priority=head.priority,
            preemptible=False,
            started_ms=now,
            ends_ms=now + lane.bound_ms if lane.bound_ms else NEVER,
            part=part,
        )

    # -- reservations and preemption --------------------------------------------------------------------------------

    def _has_waited(self, number: int, this: _Round) -> bool:
        """Whether a lane has waited long enough to preempt, and preemption was not considered recently."""
        waits = self._waiting[number]
        return this.now - waits.since_ms >= self.policy.preempt_after_ms and this.now >= waits.stop_again_ms

    def _handle_blocked(self, lane: Lane, head: Head, this: _Round) -> None:
        """Handles a head that fits nowhere now: preempts for it if possible, or renews its reservation when due."""
        reservation = self.reservations.get(lane.number)
        if reservation is not None and self.candidates.with_end and self._is_too_late(lane, reservation, this.now):
            self.reserved.drop(lane.number)
            self._reserve(lane, head, this)
            reservation = self.reservations.get(lane.number)
        if reservation is not None:
            reservation.seq = head.seq  # the lane's jobs are identical, and its head may have changed
            if reservation.preempts and reservation.awaited:
                return
        waited = this.may_preempt and not lane.is_expected and self._has_waited(lane.number, this)
        if waited and (reservation is None or not reservation.preempts) and self._preempt(lane, head, this):
            return
        if reservation is None:
            return
        if reservation.until_ms == NEVER and not reservation.awaited:
            self.reserved.set_due(reservation, this.now)
        if this.now >= reservation.until_ms + SETTLE_MS:
            self._reserve(lane, head, this)

    def _is_too_late(self, lane: Lane, reservation: Reservation, now: int) -> bool:
        """Whether a reserved node no longer has enough time left for the job."""
        return not all(may_run(lane.bound_ms, self.candidates.nodes[name], now) for name in reservation.members)

    def _reserve_for_earlier(self, lane: Lane, key: Key, members: list[CandidateNode], this: _Round) -> bool:
        """Before a lane takes these nodes, reserves capacity for earlier lanes that one of the nodes could serve.
        Returns whether any reservation was added."""
        most, had = self.policy.reservations, len(self.reservations)
        if had >= most or len(self.shelves) == 1:
            return False
        nodes = [self.candidates.nodes[member.name] for member in members]
        for number in self._earlier_lanes(key, nodes, this):
            all_reserved = len(self.reserved.by_node) >= len(self.candidates.nodes)
            if this.nodes_to_look_at <= 0 or len(self.reservations) >= most or (all_reserved and this.passed_over):
                break
            other = self.lanes[number]
            head = self._head(other)
            if other is lane or head is None or number in this.looked or number in self.reservations:
                continue
            need = self._could(other, this.now)
            if need is None or this.now < self._waiting[number].again_ms or self.is_over_quota(other):
                continue  # nothing can be done for it now
            if any(node.admits(need) is not None and may_run(other.bound_ms, node, this.now) for node in nodes):
                this.looked.add(number)
                self._reserve(other, head, this)
        return len(self.reservations) > had

    def _earlier_lanes(self, key: Key, nodes: list[PlannedNode], this: _Round) -> Iterator[int]:
        """The lanes ahead of `key` that may fit these nodes when they are idle."""
        turns: list[LaneTurn] = []

        def add_next(shelf: Shelf, after: Place) -> None:
            limits = [most for node in nodes if (most := _most_when_idle(node, shelf.family)) is not None]
            entry = self._following(shelf, after, limits)
            if entry is not None:
                its = self._key_on(shelf, entry, this)
                if its < key:
                    heapq.heappush(turns, LaneTurn(its, entry[2], TurnKind.SHELF, shelf))

        for shelf in self._shelves_upto(key[0], this):
            if self._key_on(shelf, shelf.first(), this) < key:
                add_next(shelf, START)
        while turns:
            turn = heapq.heappop(turns)
            yield turn.lane
            assert turn.shelf is not None
            add_next(turn.shelf, (turn.key[2], turn.key[5]))

    def _shelves_upto(self, share: float, this: _Round) -> Iterator[Shelf]:
        """The shelves of all groups with usage up to `share`, and possibly of others."""
        for group in (None, *self._moved):
            yield from self.shelves.of.get(group, {}).values()
        for group in self._order:
            if group not in self._moved and group in self.shelves.of:
                if self._share(group, this) > share:
                    return
                yield from self.shelves.of[group].values()

    def _reserve(self, lane: Lane, head: Head, this: _Round) -> None:
        """Reserves capacity where the head will fit soonest, if it will ever fit."""
        this.nodes_to_look_at -= len(self.candidates.nodes)
        reservation, need = self.reservations.get(lane.number), self._could(lane, this.now)
        if need is None:
            self.reserved.drop(lane.number)
            return
        architectures = self.gangs.architectures(lane.need, need, lane.bound_ms, this.now)
        about = (lane.number, head.seq, need, lane.bound_ms, this.now, architectures)
        connected = not self.gangs.ignores_routes(lane.need)
        found = self.reserved.look(*about, connected=connected)
        if found is None and need.nodes > 1 and not this.passed_over and not self._any_is_behind(lane):
            # Enough nodes for a gang may never be unreserved at the same time, so it queues behind others.
            found = self.reserved.look(*about, connected=connected, behind=True)
        if found is None:
            this.passed_over = True
            self.reserved.drop(lane.number)
            if not self.reserved.by_node:  # nothing is reserved, so foreign processes hold the resources
                self._waiting[lane.number].again_ms = this.now + LOOK_AGAIN_MS
            return
        found.preempts = (
            reservation is not None and reservation.preempts and reservation.members.keys() == found.members.keys()
        )
        self.reserved.keep(found)
        if connected:  # `note_routes` drops the reservation if a route turns out to be missing
            nodes = self.candidates.nodes.values()
            self.gangs.survey(found.nodes, (node.name for node in nodes if node.admits(need) is not None))

    def _any_is_behind(self, lane: Lane) -> bool:
        return any(on[-1].lane != lane.number for on in self.reserved.by_node.values() if len(on) > 1)

    def _preempt(self, lane: Lane, head: Head, this: _Round) -> bool:
        """Preempts the lowest-priority work that blocks the head. Returns False if that would not help."""
        if head.priority < self.policy.preempt_gap or any(r.preempts for r in self.reservations.values()):
            return False  # one at a time: each changes what must be stopped for the next
        least = head.priority - self.policy.preempt_gap
        need = self._could(lane, this.now)
        if need is None or least < self.usage.least_priority() or this.nodes_to_look_at <= 0:
            return False
        this.nodes_to_look_at -= len(self.candidates.nodes)
        self._waiting[lane.number].stop_again_ms = this.now + self.policy.preempt_after_ms
        share = self.shares.of_group(lane.group, this.now)

        def yields(attempt: RunningAttempt) -> bool:
            return (
                attempt.preemptible
                and attempt.spared_ms <= this.now
                and attempt.priority <= least
                and attempt.need.nodes == 1
                and not (need.job and attempt.need.job == need.job)
                and (attempt.kind not in this.below or lane.kind in this.below)
                and (attempt.group == lane.group or self.shares.of_group(attempt.group, this.now, attempt.part) > share)
            )

        options: list[_Victims] = []
        for node in self.candidates.nodes.values():
            if node.admits(need) is not None:
                stoppable = [
                    attempt for attempt in self.usage.attempts(node.name) if attempt.stopping or yields(attempt)
                ]
                option = self._victims(node, need, stoppable, this.now) if stoppable or need.nodes > 1 else None
                if option is not None and may_run(lane.bound_ms, node, this.now + option.grace_ms + SETTLE_MS):
                    options.append(option)
        by_node = {option.node: option for option in sorted(options, key=lambda option: option[:4])}
        names = self.gangs.architectures(lane.need, need, lane.bound_ms, this.now).narrow(list(by_node))
        best = [by_node[name] for name in self.gangs.choose(lane.need, names, this.now) or ()]
        victims = tuple(victim for option in best for victim in option.stopped)
        if not victims:
            if not best and self.gangs.is_measuring(lane.need):
                self._waiting[lane.number].stop_again_ms = this.now
            return False
        reservation = Reservation(
            lane=lane.number,
            seq=head.seq,
            need=need,
            members={option.node: tuple((option.later.fitting(need) or [])[: need.gpus]) for option in best},
            until_ms=NEVER,
            awaited={attempt for option in best for attempt in option.awaited},
            preempts=True,
        )
        self.reserved.keep(reservation, first=True)
        for victim in victims:
            victim.stopping = True
        # Wait until the victims have exited and their nodes have reported it, to avoid preempting too much.
        self._waiting[lane.number].since_ms = this.now + max(victim.grace_ms for victim in victims)
        this.plan.preemptions.append(Preemption(head.seq, lane.number, victims))
        return True

    def _victims(self, node: PlannedNode, need: Need, stoppable: list[RunningAttempt], now: int) -> _Victims | None:
        """Chooses the attempts to preempt on a node. Returns None if stopping all of them is not enough."""
        later, places = node.copy(), self.places.get(node.name, 0)

        def fits() -> bool:
            return places > 0 and later.fitting(need) is not None

        awaited = [attempt for attempt in stoppable if attempt.stopping]
        for attempt in awaited:
            later.give(attempt.need, later.numbers(attempt.gpus))
            places += 1
        stopped: list[RunningAttempt] = []
        for attempt in sorted(stoppable, key=lambda attempt: (attempt.priority, -attempt.started_ms, attempt.job)):
            if attempt.stopping:
                continue
            if fits():
                break
            later.give(attempt.need, later.numbers(attempt.gpus))
            stopped.append(attempt)
            places += 1
        if not fits():
            return None
        for attempt in reversed(stopped.copy()):  # spare the victims that are not needed, highest priority first
            gpus = later.numbers(attempt.gpus)
            later.take(attempt.need, gpus)
            places -= 1
            if fits():
                stopped.remove(attempt)
            else:
                later.give(attempt.need, gpus)
                places += 1
        worst = max((attempt.priority for attempt in stopped), default=-1)
        lost = sum(max(now - attempt.started_ms, 0) for attempt in stopped)
        return _Victims(worst, len(stopped), lost, node.name, stopped, awaited + stopped, later)


def _are_alike(a: Lane, b: Lane) -> bool:
    return (a.need, a.group, a.user, a.kind, a.bound_ms) == (b.need, b.group, b.user, b.kind, b.bound_ms)


def _most_when_idle(node: PlannedNode, family: Need) -> Ask | None:
    """The most that a lane of this family may ask for on a node that is idle."""
    gpus = node.admits(family)
    if gpus is None:
        return None
    memory = max((node.gpus[n].total_mb for n in gpus), default=0)
    return Ask(node.total_cpu_milli, node.total_memory_mb, node.total_disk_mb, len(gpus), WHOLE, memory)


def _under_way(seq: int) -> str:
    """The placeholder for the attempt of a decision, until its entry is committed."""
    return f"#{seq}"
