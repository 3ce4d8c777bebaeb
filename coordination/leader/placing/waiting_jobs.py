"""Jobs that have not started: wakes those that are due, and explains why a pending one has not been placed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from coordination.findings import pending
from coordination.findings.finding import Finding
from coordination.jobs.records import JobRecord
from coordination.leader.components.admission import Admission
from coordination.leader.core import LeaderCore
from coordination.leader.node_maintenance import NodeMaintenance
from coordination.leader.placing.placement import Placement
from coordination.leader.sources import awaited_files
from coordination.queue import commands as c
from coordination.queue.state_machine import CLOCK_STEP_MS
from coordination.scheduling.fit import PlannedNode
from coordination.scheduling.pending_reasons import AbsentNode, PendingReasons, nobody_asks
from coordination.scheduling.reasons import Miss
from coordination.wording import count


class WaitingJobs:
    components: Admission  # the dispatcher replaces it with each term

    def __init__(self, leader: LeaderCore, maintenance: NodeMaintenance, placement: Placement) -> None:
        self._leader, self._clock, self._state, self._maintenance = leader, leader.clock, leader.state, maintenance
        self._placement = placement

    @property
    def anything_waits(self) -> bool:
        """Whether `wake_due` may find something, now or later."""
        return self._leader.leads and (
            self._state.waiting_total > 0 or self._state.is_behind or self._state.gates.exist or self.components.is_busy
        )

    async def wake_due(self, limit: int = 1_000) -> int:
        """Binds jobs to the files of their sources, makes due jobs pending, creates the array members that earlier
        entries deferred, and reviews the jobs with components."""
        leader = self._leader
        await self.components.review()
        if self._state.gates.exist:
            await awaited_files.bind_ready(leader, await leader.ask_again(awaited_files.ready))
        while self._state.is_behind:
            await leader.propose(c.Wake(self._clock.now_ms(), limit))
        if not self._state.waiting_total:
            return 0
        due = await leader.ask(lambda reader: reader.next_due_ms())
        now = self._clock.now_ms()
        has_gone_back = now < self._state.now_ms - CLOCK_STEP_MS  # then any entry shortens the backoffs
        if due is None or (due > now and not has_gone_back):
            return 0
        n: int = await leader.propose(c.Wake(self._clock.now_ms(), limit))
        return n

    def diagnose(
        self, record: JobRecord, ahead: int | None = None, cache: dict[str, list[Any]] | None = None
    ) -> Finding:
        """Explains why a pending job has not been placed. `ahead` is the number of pending jobs before it. `cache`
        shares the results of node scans between the jobs of a page. Only reads call this, never a placement round."""
        if not self._leader.leads:
            return pending.reason(pending.WAITS, "no leader is known, and only the leader places jobs")
        if ending := self._leader.rounds.endings.workers(record["number"]):
            return pending.reason(pending.WAITS, f"its last attempt is still ending on {', '.join(ending)}")
        if (
            record["service"]
            and record.get("recurring")
            and (room := self._leader.rounds.room.reasons.get(record["kind"]))
        ):
            return pending.reason(pending.WAITS, f"it leaves {room}")
        before, placed, reason = self.components.explain(record) if record.get("component") else ("", record, None)
        if placed is None:
            reason = reason or pending.reason(pending.WAITS, "")
        else:
            reason = reason or self._why_not_placed(placed, ahead, {} if cache is None else cache)
            for supply in self._leader.hooks.node_supplies:
                reason = supply.explain(reason, placed)
        if not before:
            return reason
        code = pending.COMPONENTS_DO_NOT_FIT if reason.code in pending.NEVER_STARTS else reason.code
        return replace(reason, code=code, says=before + reason.says)

    def _why_not_placed(self, record: JobRecord, ahead: int | None, cache: dict[str, list[Any]]) -> Finding:
        leader = self._leader
        planner = leader.rounds.planner
        present = [node for name, node in planner.candidates.nodes.items() if leader.is_present(name)]
        marks = self._maintenance.marked(leader.rounds.capacities)
        marked = [mark for mark in marks if not self._is_past_pool_node(mark.node)]
        outdated = self._outdated()
        if not (present or outdated):
            known = [name for name in leader.rounds.capacities if not self._is_past_pool_node(name)]
            return nobody_asks(marked, len(known), any(map(leader.is_present, known)))
        excluded = sum(not self._maintenance.removal_ms(mark.node) for mark in marked)
        reasons = PendingReasons(
            planner,
            present,
            excluded,
            leader.mono_ms(),
            leader.rounds.more_features,
            self._absent,
            self._closed,
            outdated,
        )
        return reasons.why(record, ahead, cache, self._placement.restores.misses(record["id"]))

    def _outdated(self) -> list[PlannedNode]:
        rounds, nodes = self._leader.rounds, []
        for name in filter(self._is_only_outdated, rounds.capacities):
            nodes.append(node := PlannedNode.of(rounds.capacities[name].free, rounds.capacities[name].total))
            node.features = rounds.features_of(name)
        return nodes

    def _is_only_outdated(self, name: str) -> bool:
        """Whether only its release keeps a node out of placement."""
        rounds = self._leader.rounds
        return rounds.is_outdated(name) and name not in rounds.unschedulable and self._leader.is_present(name)

    def _closed(self, name: str) -> Miss | None:
        """Why a node takes no job at all."""
        rounds, running = self._leader.rounds, len(self._leader.leases.by_worker.get(name, ()))
        if rounds.planner.places.get(name, 1) > 0:
            return None
        if name in rounds.capacities and rounds.capacities[name].disk_room == 0:
            return Miss("needs a disk with free space", 0, "the disk of {} is full (see p2pctl files usage)", name)
        if name in rounds.capacities and rounds.capacities[name].max_jobs < 0:
            has = "the runner of {} is too old, and is replaced when its jobs have finished (see p2pctl cluster alerts)"
            return Miss("needs a node that takes jobs", 0, has, name)
        has = f"runs {count(running, 'job')} (work.max_jobs)" if running else "offers none, so its disk may be full"
        return Miss("needs a free job slot", running, f"{name} {has}")

    def _absent(self) -> Iterator[AbsentNode]:
        """The known nodes that are currently excluded from placement, except those that are drained for removal and
        the pool nodes that will not return."""
        leader = self._leader
        pooled = leader.pool_nodes()
        for name in sorted(name for name in set(leader.nodes()) if not self._maintenance.removal_ms(name)):
            present, capacity = leader.is_present(name), leader.rounds.capacities.get(name)
            if pooled.get(name) or self._is_past_pool_node(name) or self._is_only_outdated(name):
                continue
            if not present or name not in leader.rounds.planner.candidates.nodes:
                total = None
                if capacity is not None:
                    total = replace(capacity.total or capacity.free, features=leader.rounds.features_of(name))
                silent_ms = 0 if present else leader.mono_ms() - leader.last_heard_at(name)
                yield AbsentNode(name, total, silent_ms, self._maintenance.marks.get(name))

    def _is_past_pool_node(self, worker: str) -> bool:
        """Whether this worker belongs to a pool, and is silent or leaving."""
        capacity = self._leader.rounds.capacities.get(worker)
        if capacity is None or not capacity.pool:
            return False
        return (
            worker in self._leader.leases.gone
            or bool(self._maintenance.removal_ms(worker))
            or not self._leader.is_present(worker)
        )
