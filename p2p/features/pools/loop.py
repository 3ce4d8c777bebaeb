"""On the leader, requests and releases the machines of pools (docs/internals/pools.md).

An iteration gathers facts, lets `coordination.pools.decision` decide, commits the changed records, and then acts.
"""

from __future__ import annotations

import logging

from coordination.alert_catalogue import POOL_FAILING
from coordination.alerts import AlertBook
from coordination.errors import Refused
from coordination.findings.finding import Finding
from coordination.jobs.records import JobRecord
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.departures import FOR_REMOVAL
from coordination.pools import limits, names
from coordination.pools.decision import Decider, PoolDecision
from coordination.pools.facts import PoolFacts
from coordination.pools.records import MachineState, RentedMachine
from coordination.pools.template import template
from coordination.pools.troubles import PoolTroubles
from coordination.pools.waiting import Outlook, explain
from coordination.scheduling.fit import PlannedNode
from coordination.scheduling.trust import NO_RULES
from p2p.cluster.cluster import Cluster
from p2p.features.pools import joining, report
from p2p.features.pools.observer import PoolObserver
from p2p.features.pools.provider_calls import ProviderCalls
from p2p.features.pools.store import PoolStore, StoredPools
from p2p.loops.base import Loop

log = logging.getLogger(__name__)

INTERVAL_SECONDS, WITHOUT_POOLS_SECONDS = 1.0, 10.0
PRUNE_MS = 3_600_000


class PoolsLoop(Loop):
    name = "PoolsLoop"

    def __init__(
        self, store: PoolStore, calls: ProviderCalls, dispatcher: Dispatcher, cluster: Cluster, alerts: AlertBook
    ) -> None:
        super().__init__(INTERVAL_SECONDS, wake=calls.responded)
        self.store, self._calls = store, calls
        self._dispatcher, self._cluster, self._alerts = dispatcher, cluster, alerts
        dispatcher.hooks.node_supplies.append(self)
        self._begin_term()

    def _begin_term(self) -> None:
        self._term = self._dispatcher.rounds  # it is replaced whenever leadership changes
        self._decider, self._troubles = Decider(), PoolTroubles()
        self._observer = PoolObserver(self._dispatcher, self._cluster)
        self._pruned_ms = 0
        self._calls.keep_only({}, {})
        self._outlooks: list[Outlook] = []
        self._outlooks_trust = NO_RULES  # the rules that their templates follow
        self.report: report.PoolList | None = None  # as of the last iteration; None on a follower

    @property
    def label(self) -> str:
        return names.label_of(self._cluster.cluster)

    @property
    def may_add_nodes(self) -> bool:
        return bool(self._outlooks)

    def explain(self, reason: Finding, record: JobRecord) -> Finding:
        return explain(reason, record, self._current_outlooks(), self._dispatcher.rounds.trust.of_job(record))

    def possible_nodes(self) -> list[PlannedNode]:
        return [outlook.template.node for outlook in self._current_outlooks() if not outlook.pool.removing]

    def _current_outlooks(self) -> list[Outlook]:
        """Their templates follow a release of secrets immediately, so that the next submission gets no warning."""
        if (trust := self._dispatcher.rounds.trust) is not self._outlooks_trust:
            self._outlooks = [outlook._replace(template=template(outlook.pool, trust)) for outlook in self._outlooks]
            self._outlooks_trust = trust
        return self._outlooks

    def describe(self, stored: StoredPools) -> report.PoolList:
        return report.describe(stored, self._calls, self._observer, self._dispatcher.now_ms())

    def on_changed(self, pool: str) -> None:
        """An admin has changed a pool, or may have."""
        self._calls.forget_list(pool)
        self.poke()

    async def clean_up(self) -> None:
        await self._calls.close()
        self._begin_term()

    async def turn(self) -> None:
        self.interval_seconds = INTERVAL_SECONDS
        if self._term is not self._dispatcher.rounds:
            self._begin_term()
        if not self._dispatcher.leads:
            return
        stored = await self.store.read()
        if self._term is not self._dispatcher.rounds:
            return
        self._calls.keep_only(stored.pools, stored.machines)
        facts = self._facts(stored)
        self._publish(stored, facts)
        if stored.pools:
            await self._carry_out(stored, self._decider.decide(facts))
        else:
            self.interval_seconds = WITHOUT_POOLS_SECONDS
        if stored.last_number and facts.now_ms - self._pruned_ms >= PRUNE_MS:
            await self.store.prune(facts.now_ms)
            self._pruned_ms = facts.now_ms

    def _facts(self, stored: StoredPools) -> PoolFacts:
        calls, observer, label = self._calls, self._observer, self.label
        backlog, rooms = observer.demand(stored.pools) if stored.pools else ([], {})
        nodes = observer.nodes(stored.machines)
        for machine in stored.machines.values():
            if machine.state is MachineState.READY and not nodes[machine.name].is_present:
                calls.note_activity(machine.pool)
        for pool in stored.pools.values():
            if pool.label == label:
                calls.list_if_due(pool)
        return PoolFacts(
            now_ms=self._dispatcher.now_ms(),
            label=label,
            pools=stored.pools,
            machines=stored.machines,
            last_number=stored.last_number,
            knows_workers=observer.knows_workers(),
            trust=self._dispatcher.rounds.trust,
            backlog=backlog,
            rooms=rooms,
            nodes=nodes,
            listings=calls.listings,
            calling=calls.calling,
            ups=calls.ups,
            downs=calls.downs,
            explanations=calls.explanations,
        )

    async def _carry_out(self, stored: StoredPools, decision: PoolDecision) -> None:
        tokens, machines = {}, {machine.name: machine for machine in decision.machines}
        for name in decision.request:
            tokens[name], machines[name] = joining.with_new_token(stored.pools[machines[name].pool], machines[name])
        try:
            await self.store.write(
                stored,
                pools=decision.pools,
                machines=machines.values(),
                dropped_pools=decision.dropped_pools,
                last_number=decision.last_number,
            )
        except Refused as error:
            if error.status != 409:  # an admin or a joining node came first, so the next iteration decides again
                raise
            return
        for machine in machines.values():
            self._note(stored.machines.get(machine.name), machine)
        for name, token in tokens.items():
            self._calls.up(stored.pools[machines[name].pool], machines[name], token)
        for machine in decision.delete:
            self._calls.down(stored.pools[machine.pool], machine)
        for machine in decision.drain:
            await self._dispatcher.maintenance.mark(
                machine.name, draining=True, reason=FOR_REMOVAL + machine.reason[:200]
            )
        if machines:
            self.poke()

    def _note(self, before: RentedMachine | None, machine: RentedMachine) -> None:
        if before is None or before.state is not machine.state:
            self._calls.note_activity(machine.pool)
            self.stats[machine.state] += 1
            log.info("machine %s is %s%s", machine.name, machine.state, machine.reason and f": {machine.reason}")

    def _publish(self, stored: StoredPools, facts: PoolFacts) -> None:
        """Updates the report, the reasons of pending jobs, and the alerts."""
        calls, observer, outlooks = self._calls, self._observer, []
        self.report = self.describe(stored)
        for name, pool in stored.pools.items():
            machines = [machine for machine in stored.machines.values() if machine.pool == name]
            coming = [(machine, report.progress(machine, calls)) for machine in machines if machine.state.is_coming]
            room = limits.headroom(pool, machines, facts.now_ms, calls.list_errors.get(name, ""))
            outlooks.append(Outlook(pool, template(pool, facts.trust), room, coming))
        self._outlooks, self._outlooks_trust = outlooks, facts.trust
        obstacles = {name: report.release_obstacle(machine, calls) for name, machine in stored.machines.items()}
        for name in stored.machines:
            if (left := observer.remaining(name)) is not None and left.blocked:
                obstacles[name] = "; ".join(left.reasons)
        found = self._troubles.alerts(
            facts, calls.list_errors, obstacles, observer.pool_nodes() if stored.pools else []
        )
        self._alerts.reconcile(POOL_FAILING.source, found, facts.now_ms)
