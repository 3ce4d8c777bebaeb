"""Keeps the instances of service kinds from taking the room that triggered jobs need. Used only on the event loop.

A job finishes, so a later stage can wait for its slot. A service never frees its slot. The invariant:
beside all services, one job of each triggered kind fits, and so does one instance of each series. If the cluster is too
small for that, each series still gets one instance, and instances take turns with the triggered jobs.

The planner knows nothing of this. Its decisions for instances are checked afterwards, and a rejected one bars that node
for the instance's series until the services or the nodes change. The room is not reserved: any job may use it.

The same check spreads a series over the nodes, so that one lost machine does not take all its instances. That is only a
preference: such a bar lasts for a second at most, and an instance is rejected for it only a few times.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from coordination.jobs.features import TRAITS, needed_by
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.lane import INSTANCE_OF, LaneKey, lane_text, with_features
from coordination.scheduling.fit import Need, need_of
from coordination.scheduling.packing import FreeCapacity, Spot
from coordination.scheduling.planner import Lane, PlannedAssignment, Planner
from coordination.scheduling.running_usage import RunningAttempt
from coordination.wording import few

MOST_AHEAD = 4  # instances of one series for which another leaves room
MOST_MOVES = 4  # rejections of one instance that only spread its series


class _Series(NamedTuple):
    kind: str
    need: Need  # of one instance
    instances: int


class _Wanted(NamedTuple):
    """The needs of a definition."""

    triggered: dict[str, Need]  # by kind
    series: dict[str, _Series]  # by key


def series_of(need: Need) -> str:
    """The key of the series whose instance has this need, or ""."""
    return str(need.shape.get(INSTANCE_OF, ""))


class InstanceRoom:
    def __init__(self, planner: Planner, kinds: Callable[[], Kinds], is_present: Callable[[str], bool]) -> None:
        self._planner, self._kinds, self._is_present = planner, kinds, is_present
        self._wanted = (kinds(), _wanted_by(kinds()))
        self.temporary: frozenset[int] = frozenset()  # by number: stand-ins, and instances that are being replaced
        self.reasons: dict[str, str] = {}  # why the pending instances of a kind wait, if it is for this room
        self._barred: dict[str, frozenset[str]] = {}  # nodes, by series
        self._barred_needs: dict[Need, Need] = {}  # needs are compared by identity
        self._barred_for: object = None  # the `_situation` at that time
        self._gives_way = False  # whether a node is barred only while a triggered job is pending
        self._moves = Counter[int]()  # by the number of a pending instance
        self._has_spread = False  # whether a node is barred only for that
        self._blocked_since: dict[int, int] = {}  # by the number of a triggered job that only instances keep out

    @property
    def wanted(self) -> _Wanted:
        if (kinds := self._kinds()) is not self._wanted[0]:
            self._wanted = (kinds, _wanted_by(kinds))
        return self._wanted[1]

    # -- placing instances ---------------------------------------------------------------------------------------------

    def allowed(self, need: Need) -> Need:
        """The need of a lane, without the nodes that are barred for it."""
        if not (barred := self._barred.get(series_of(need))):
            return need
        return self._barred_needs.setdefault(need, replace(need, not_nodes=need.not_nodes | barred))

    def rejected(self, assignments: Sequence[PlannedAssignment]) -> list[PlannedAssignment]:
        """The decisions of a plan that take needed room. The lanes must then be set again."""
        lanes = self._planner.lanes
        instances = [pick for pick in assignments if series_of(lanes[pick.lane].need)] if self.wanted.series else []
        if not instances:
            return []
        undecided = {pick.seq for pick in instances}
        lasting = [attempt for attempt in self._lasting() if attempt.seq not in undecided]
        room, running = self._beside(lasting), _by_series(lasting)
        hosts = defaultdict[str, set[str]](set)
        for attempt in lasting:
            hosts[series_of(attempt.need)].add(attempt.node)
        rejected = []
        for pick in instances:
            need = lanes[pick.lane].need
            members = [(name, gpus) for name, gpus in pick.members if name in room.nodes]
            spots = [Spot(need, name, tuple(room.nodes[name].numbers(gpus))) for name, gpus in members]
            if self._has_emptier_node(pick, need, used := hosts[series_of(need)]):
                rejected.append(pick)
                self._moves[pick.seq] += 1
                self._has_spread = True
                self._bar(series_of(need), used)
            elif self._may_take(room, need, spots, running):
                room.take(spots)
                used.update(spot.node for spot in spots)
                del self._moves[pick.seq]
                running[series_of(need)] += 1
            else:
                rejected.append(pick)
                self._bar(series_of(need), (spot.node for spot in spots))
        if rejected:
            self._barred_for = self._situation(without={pick.seq for pick in rejected})
        return rejected

    def _has_emptier_node(self, pick: PlannedAssignment, need: Need, used: set[str]) -> bool:
        """Whether a decision joins an instance of its series, although a node without one has room now."""
        if need.nodes > 1 or pick.members[0][0] not in used or self._moves[pick.seq] >= MOST_MOVES:
            return False
        return bool(self._free_now().fitting(self.allowed(need), 1, without=used))

    def _may_take(self, room: FreeCapacity, need: Need, spots: list[Spot], running: Counter[str]) -> bool:
        series = series_of(need)
        required = self._required(room, running, series)
        room.take(spots)
        leaves_room = room.pack(list(required.values())) is not None
        room.give(spots)
        if leaves_room or running[series] or room.pack([*required.values(), need]) is not None:
            return leaves_room
        is_due = any((lane.kind, 0) in required for lane in self._triggered_lanes())
        self._gives_way |= is_due
        return not is_due

    def _required(self, room: FreeCapacity, running: Counter[str], series: str) -> dict[tuple[str, int], Need]:
        """The needs for which a new instance of this series must leave room, as far as there is any. Each has a kind
        or a series, and a number. The other series of its kind may catch up with it first."""
        needs = {(kind, 0): need for kind, need in self.wanted.triggered.items()}
        own = self.wanted.series.get(series)
        for key, other in self.wanted.series.items():
            share = running[series] * other.instances // own.instances if own and own.kind == other.kind else 0
            lacking = min(max(share, 1) - running[key], MOST_AHEAD) if key != series else 0
            needs |= {(key, number): other.need for number in range(lacking)}
        if room.pack(list(needs.values())) is not None:
            return needs
        required: dict[tuple[str, int], Need] = {}
        for name, need in needs.items():
            if room.pack([*required.values(), need]) is not None:
                required[name] = need
        return required

    def _bar(self, series: str, nodes: Iterable[str]) -> None:
        self._barred[series] = self._barred.get(series, frozenset()).union(nodes)
        self._barred_needs.clear()

    def lift_bars(self) -> bool:
        """Returns whether there were outdated ones. The lanes must then be set again."""
        if not self._barred or self._barred_for == self._situation():
            return False
        self._barred, self._barred_needs, self._gives_way = {}, {}, False
        return True

    def _situation(self, without: Iterable[int] = ()) -> object:
        nodes = {name: node for name, node in self._planner.candidates.nodes.items() if self._is_present(name)}
        services = {attempt.seq for attempt in self._lasting()}.difference(without)
        return self._kinds(), nodes, services, self._gives_way and {lane.kind for lane in self._triggered_lanes()}

    # -- once a second -------------------------------------------------------------------------------------------------

    def review(self, now: int) -> list[RunningAttempt]:
        """Updates the `reasons`, and returns the instances that must stop, because a triggered job cannot run
        otherwise. It waits as long as for any preemption, since a new leader may not know all nodes yet."""
        self.reasons, blocked_since, self._blocked_since = {}, self._blocked_since, {}
        if self._has_spread:
            self._has_spread, self._barred_for = False, None
        if not (self.wanted.series and self._planner.lanes):
            self._moves.clear()
            return []
        lasting = self._lasting()
        room = self._beside(lasting)
        self._explain(room, _by_series(lasting))
        for lane in self._triggered_lanes():
            need, seq = self._planner.candidates.could(lane.need), lane.heads[0].seq
            if need is not None and not self._planner.is_over_quota(lane) and room.pack([need]) is None:
                since = self._blocked_since[seq] = blocked_since.get(seq, now)
                if now - since >= self._planner.policy.preempt_after_ms and (victims := _victims(room, need, lasting)):
                    return victims
        return []

    def _explain(self, room: FreeCapacity, running: Counter[str]) -> None:
        for lane in self._planner.lanes.values():
            if (series := series_of(lane.need)) in self.wanted.series and running[series]:
                need, required = self.wanted.series[series].need, self._required(room, running, series)
                if room.pack([need]) is not None and room.pack([*required.values(), need]) is None:
                    self.reasons[lane.kind] = (
                        f"room for one job of {few(list(dict.fromkeys(name for name, _ in required)))}"
                    )

    # -- the cluster ---------------------------------------------------------------------------------------------------

    def surplus(self) -> int:
        """The pending instances of series that have a running one. In a healthy fleet they may wait for ever."""
        running = _by_series(self._lasting()).keys() - {""}
        lanes = (lane for lane in self._planner.lanes.values() if series_of(lane.need) in running)
        return sum(lane.undecided for lane in lanes if not self._planner.is_over_quota(lane))

    def _triggered_lanes(self) -> list[Lane]:
        lanes = self._planner.lanes.values()
        return [lane for lane in lanes if lane.kind in self.wanted.triggered and lane.undecided > 0]

    def _lasting(self) -> list[RunningAttempt]:
        services = (attempt for attempt in self._planner.usage if TRAITS["service"] in attempt.need.features)
        return [attempt for attempt in services if not attempt.stopping and attempt.seq not in self.temporary]

    def _free_now(self) -> FreeCapacity:
        nodes = (node for name, node in self._planner.candidates.nodes.items() if self._is_present(name))
        return FreeCapacity(nodes, self._planner.places)

    def _beside(self, attempts: Iterable[RunningAttempt]) -> FreeCapacity:
        """What the nodes would have free if only these attempts ran."""
        room = self._free_now().emptied(self._planner.running)
        room.take(room.spots_of(attempts))
        return room


def _by_series(attempts: Iterable[RunningAttempt]) -> Counter[str]:
    return Counter(series for _, series in {(attempt.seq, series_of(attempt.need)) for attempt in attempts})


def _victims(room: FreeCapacity, need: Need, lasting: Sequence[RunningAttempt]) -> list[RunningAttempt]:
    """Few instances whose room is enough for a need. The only one of a series is the last choice, and among those, one
    that publishes nothing, such as an endpoint."""
    instances = [attempt for attempt in lasting if series_of(attempt.need) and attempt.preemptible]
    sizes = _by_series(instances)

    def rank(attempt: RunningAttempt) -> tuple[bool, bool, int]:
        return sizes[series_of(attempt.need)] == 1, TRAITS["publish"] not in attempt.need.features, -attempt.started_ms

    victims: list[RunningAttempt] = []
    for attempt in sorted(instances, key=rank):
        if room.pack([need]) is None:
            room.give(room.spots_of([attempt]))
            victims.append(attempt)
    for attempt in victims[::-1]:  # if the need does not fit even now, all stay
        is_enough = room.pack([need]) is not None
        room.take(spots := room.spots_of([attempt]))
        if is_enough and room.pack([need]) is None:
            room.give(spots)
        else:
            victims.remove(attempt)
    return victims


def _wanted_by(kinds: Kinds) -> _Wanted:
    wanted = _Wanted({}, {})
    for name, kind in kinds.by_name.items():
        if kind.trigger:
            wanted.triggered[name] = _need_of(kind)
        for key, instances in Counter(kind.series(name, params).key for params in kind.instances).items():
            wanted.series[key] = _Series(name, _need_of(kind), instances)
    return wanted


def _need_of(kind: Kind) -> Need:
    features = needed_by({"image": kind.image, "trusted_only": kind.trusted_only, "requires": vars(kind.requires)})
    return need_of(with_features(lane_text(kind.requires.demands(), LaneKey(), nodes=kind.nodes), features))
