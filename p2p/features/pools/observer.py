"""Reads what a decision about pools needs from the leader's view of the queue and of the nodes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from coordination.jobs import features
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.departures import Remaining
from coordination.pools.backlog import PoolBacklog, free_soon
from coordination.pools.facts import NodeCapacity, NodeFacts, Waiting
from coordination.pools.records import MachinePool
from coordination.pools.template import template
from p2p.cluster.cluster import Cluster
from p2p.system.ids import NodeId

USUAL_START_SECONDS, LONGEST_START_SECONDS = 30.0, 600.0


class PoolObserver:
    """Belongs to one term."""

    def __init__(self, dispatcher: Dispatcher, cluster: Cluster) -> None:
        self._dispatcher, self._cluster = dispatcher, cluster
        self._backlog = PoolBacklog()
        self._knows_workers = False

    def knows_workers(self) -> bool:
        if not self._knows_workers:
            workers = (member.node for member in self._cluster.members() if member.state.here and "caps" in member.meta)
            self._knows_workers = self._dispatcher.knows_all_workers(workers)
        return self._knows_workers

    def demand(self, pools: Mapping[str, MachinePool]) -> tuple[list[Waiting], dict[str, NodeCapacity]]:
        """The jobs that will still be pending when a new node could be ready, and the capacity that is free by then."""
        dispatcher, now_ms = self._dispatcher, self._dispatcher.mono_ms()
        planner = dispatcher.rounds.planner
        start_seconds = min(pool.start_seconds or USUAL_START_SECONDS for pool in pools.values())
        soon_ms = round(min(start_seconds, LONGEST_START_SECONDS) * 1000)
        templates = [template(pool, dispatcher.rounds.trust) for pool in pools.values()]
        backlog = self._backlog.look(planner, templates, now_ms, soon_ms, dispatcher.rounds.stand_ins)
        dispatcher.rounds.wake(everything=True)  # the planner's lanes are updated only in a round
        present = filter(self.is_present, planner.candidates.nodes) if backlog else []
        return backlog, {name: free_soon(planner, name, now_ms, soon_ms) for name in present}

    def nodes(self, names: Iterable[str]) -> dict[str, NodeFacts]:
        maintenance, leases = self._dispatcher.maintenance, self._dispatcher.leases
        with_notice = {mark.node for mark in maintenance.leaving()}
        return {
            name: NodeFacts(
                is_present=self.is_present(name),
                jobs=len(leases.by_worker.get(name, ())),
                is_outdated=self._is_outdated(name),
                is_drained=bool(maintenance.removal_ms(name)),
                is_safe_to_stop=self._is_safe_to_stop(name),
                had_notice=name in with_notice,
                can_confine=self._advertises(name, features.CONFINE),
                is_closed=self._advertises(name, features.CLOSED_HOST),
            )
            for name in names
        }

    def remaining(self, name: str) -> Remaining | None:
        """What a node that is drained for removal has yet to hand over."""
        maintenance = self._dispatcher.maintenance
        return maintenance.departures.of(name, since_ms) if (since_ms := maintenance.removal_ms(name)) else None

    def is_present(self, name: str) -> bool:
        member, dispatcher = self._cluster.gossip.member(NodeId(name)), self._dispatcher
        return (
            name in dispatcher.rounds.capacities
            and (member is None or member.state.here)
            and dispatcher.is_present(name)
        )

    def pool_nodes(self) -> list[str]:
        """The running nodes that say that they belong to a pool."""
        return [member.node for member in self._cluster.members() if member.state.here and "pool" in member.meta]

    def _advertises(self, name: str, feature: str) -> bool | None:
        capacity = self._dispatcher.rounds.capacities.get(name)
        return None if capacity is None else feature in capacity.free.features

    def _is_outdated(self, name: str) -> bool:
        return self._dispatcher.rounds.is_outdated(name) and not self._advertises(name, features.CURRENT_NODE)

    def _is_safe_to_stop(self, name: str) -> bool:
        """A node that an admin has locked out can hand nothing over any more."""
        remaining = self.remaining(name)
        return name in self._cluster.lock_out.nodes or (remaining is not None and not remaining.reasons)
