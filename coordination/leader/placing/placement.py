"""Serves workers' claims, and gives `rounds` what it needs: capacities, lanes, weights, quotas and the time."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from coordination.causes import HUNG_UP
from coordination.errors import Refused
from coordination.leader.attempts.leasing import grace_ms_of
from coordination.leader.core import MAX_WORKERS, LeaderCore
from coordination.leader.node_maintenance import NodeMaintenance
from coordination.leader.permissions import trust_rules
from coordination.leader.placing.next_hosts import NextHosts
from coordination.leader.placing.restores import Restores
from coordination.leader.proposals import after_events
from coordination.leader.term.endings import Ending
from coordination.leader.term.expected_jobs import ExpectedJobs, Forecaster
from coordination.leader.term.leases import StopNotice
from coordination.leader.term.rounds import PlacementRounds, WorkerCapacity
from coordination.queue.pending_lanes import ChangedLanes, GivenUp
from coordination.queue.specs import parsed
from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fair_share import FairShares
from coordination.scheduling.instance_room import InstanceRoom
from coordination.scheduling.planner import Planner, PlanPolicy
from coordination.scheduling.quotas import Records
from coordination.scheduling.scoring import RoomScoring
from coordination.scheduling.wall_time import ENDS_SLACK_MS

FEW = 16  # pending jobs
UNMOVED_SLACK_MS = 60_000  # how long a preempted attempt may outlast its grace period
LONGEST_ENDING_MS = 3_600_000 + ENDS_SLACK_MS  # a job may ask for an hour of grace


class SeenLanes(NamedTuple):
    """The lanes that changed after `since`, with up to `limit` jobs each, and the attempts that earlier leaders gave up
    and that may still be exiting."""

    limit: int
    since: int
    changed: ChangedLanes
    given_up: list[GivenUp]


class Placement:
    def __init__(
        self,
        leader: LeaderCore,
        maintenance: NodeMaintenance,
        policy: PlanPolicy | None,
        group_weights: Mapping[str, float],
    ) -> None:
        self._leader, self._clock, self._state, self._maintenance = leader, leader.clock, leader.state, maintenance
        self._policy, self._group_weights = policy, dict(group_weights)
        self._ahead: SeenLanes | None = None  # what the apply thread saw after its newest entries
        self.claims = {"jobs": 0, "nothing": 0}  # claim responses since the start, with and without jobs
        self.jobs_handed_out = 0
        self.forecaster: Forecaster | None = None  # set by a populator that runs automatically

    def new_rounds(self) -> PlacementRounds:
        """The placement state for a new term, with no nodes, running attempts or past usage."""
        leader = self._leader
        self._scoring, self.next_hosts = RoomScoring(), NextHosts(leader, self._maintenance)
        self.restores = Restores(leader)
        candidates = Candidates(self._scoring, leader.remoteness)
        candidates.has_files = lambda node, root: leader.files.is_on(node, root)  # noqa: PLW0108 - it is replaced
        candidates.free_bytes = lambda node: leader.files.free_bytes.get(node)  # noqa: PLW0108 - as above
        planner = Planner(candidates, FairShares(self._group_weights, leader.kinds.floors), self._policy)
        return PlacementRounds(
            planner,
            leader.leases,
            ExpectedJobs(lambda: leader.kinds, lambda: self.forecaster, self._clock.mono_ms),
            InstanceRoom(planner, lambda: leader.kinds, leader.is_present),
            lanes=partial(self.restores.lanes, self._changed_lanes),
            propose=leader.propose,
            give_back=leader.release_in_progress,
            is_upgraded=lambda: leader.voters().are_upgraded,
            mono_ms=self._clock.mono_ms,
            now_ms=self._clock.now_ms,
            arrived=self._scoring.arrived,
            component_waits=leader.job_waits,
        )

    def weigh_groups(self, weights: Mapping[str, float]) -> None:
        """Sets fair-share weights until the next call or leader change. Weights from the settings take precedence."""
        self._leader.rounds.planner.shares.weights = {**weights, **self._group_weights}

    def set_quotas(self, version: int, records: Records) -> None:
        """Applies the quotas of this version of the access records. A new leader reads them from the queue."""
        if self._leader.rounds.set_quotas(version, records) and self._leader.leads:
            self._leader.rounds.wake(everything=True)

    async def read_trust(self) -> None:
        """Applies the access records, as they are in the queue now, to the jobs that have not started."""
        stored = await self._leader.ask(trust_rules.stored)
        if self._leader.rounds.set_trust(*stored) and self._leader.leads:
            self._leader.rounds.wake(everything=True)

    # -- claims ------------------------------------------------------------------------------------------------

    def update_capacity(self, capacity: WorkerCapacity) -> None:
        """Records a worker's capacity and reconsiders its parked claim. Raises Refused (429) beyond MAX_WORKERS."""
        leader = self._leader
        leader.check_leads()
        worker = capacity.free.node
        if worker not in leader.rounds.capacities and len(leader.rounds.capacities) >= MAX_WORKERS:
            raise Refused(429, f"{MAX_WORKERS} workers are known already; clear the inactive ones")
        leader.note_contact(worker)
        if capacity.is_older_than(leader.rounds.capacities.get(worker)):
            return
        self.restores.note_room(worker, capacity.disk_room)
        leader.rounds.update_capacity(capacity)

    async def claim(
        self, worker: str, *, wait_seconds: float, gone: Callable[[], bool] = lambda: False
    ) -> tuple[list[dict[str, Any]], list[StopNotice]]:
        """Waits up to `wait_seconds` for jobs that fit a worker's reported capacity, or for attempts that it must stop.
        A worker has one claim at a time, and reports its new capacity before the next.

        `gone` returns whether the worker has disconnected. Jobs claimed for it in the meantime are released
        immediately.
        """
        leader = self._leader
        until = self._clock.mono_ms() + int(wait_seconds * 1000)
        excluded = leader.rounds.unschedulable.get(worker)
        while True:
            leader.check_leads()
            if gone():
                return [], []  # before anything is placed: an attempt that no worker received would stay in the history
            leader.note_contact(worker)
            notices = leader.leases.take_notices(worker, now := self._clock.mono_ms())
            summoned = leader.rounds.route_checks.summoned
            # Notices must not wait for work, so only jobs that are available now are sent with them.
            has_news = bool(notices) or worker in self.next_hosts.uninformed or worker in summoned
            jobs = await leader.rounds.wait(worker, now if has_news else until, gone)
            if jobs and gone():
                await leader.release_in_progress([job["id"] for job in jobs], HUNG_UP)
                return [], notices
            if not jobs:
                leader.check_leads()  # its notices, and whether its node is cordoned, are for the next leader to send
            for job in jobs:
                self._complete_gang(job)
            now = self._clock.mono_ms()
            notices += leader.leases.take_notices(worker, now)
            changed = leader.rounds.unschedulable.get(worker) != excluded  # the response says if its node is cordoned
            has_news = changed or worker in self.next_hosts.uninformed or worker in summoned
            if jobs or notices or has_news or now >= until or gone():
                self.next_hosts.uninformed.discard(worker)  # the response also says whether it has hints
                self.claims["jobs" if jobs else "nothing"] += 1
                self.jobs_handed_out += len(jobs)
                return jobs, notices

    def _complete_gang(self, job: dict[str, Any]) -> None:
        """Adds the addresses of a gang's members, in rank order, unless they were measured."""
        gang = job.get("gang")
        if gang is not None:
            if "addresses" not in gang:
                gang["addresses"] = [self._leader.address_of(member) for member in gang["members"]]
            gang["master_addr"] = gang["addresses"][0]

    # -- periodic work -----------------------------------------------------------------------------------------

    async def leave(self, worker: str, seconds: float) -> None:
        """Drains a worker whose machine is being reclaimed, and preempts its remaining jobs after `seconds`. The drain
        is lifted when the worker returns. Marks set by operators are not affected."""
        await self._maintenance.leave(worker, seconds)
        await self.tick()

    async def tick(self) -> None:
        """Runs about once a second: drops silent nodes, preempts on overdue drains and reconsiders every lane."""
        leader = self._leader
        if not leader.leads:
            return
        now = self._clock.mono_ms()
        leader.leases.gone = frozenset(mark.node for mark in self._maintenance.leaving())
        if leader.rounds.endings.tidy(now, self._is_gone):
            leader.rounds.wake()
        candidates = leader.rounds.planner.candidates
        for worker in [name for name in candidates.nodes if not leader.is_present(name)]:
            leader.rounds.planner.remove_node(worker)
            self.restores.note_room(worker, None)
        self.restores.tick()
        leader.rounds.planner.shares.forget_idle(now)
        waiting = [(lane.need, lane.count) for lane in leader.rounds.planner.lanes.values()]
        if self._scoring.due() or (waiting and self._scoring.epoch == 0):
            self._scoring.renew(list(candidates.nodes.values()), waiting)
        lanes = leader.rounds.planner.lanes.values()
        gangs = [(lane.need, lane.bound_ms) for lane in lanes if lane.need.nodes > 1]
        leader.rounds.planner.gangs.review(gangs, now, self._expects_nodes)
        leader.rounds.route_checks.tick()
        for node in self._maintenance.overdue():
            self._request_preemptions(node, "drained")
        for node in [mark.node for mark in self._maintenance.marks.values() if mark.draining]:
            self._request_preemptions(node, "drained", only_services=True)  # a drain would wait for them forever
        await self._maintenance.look_for_trouble()
        unmoved = [lease.job for lease in leader.leases.unmoved(now, UNMOVED_SLACK_MS)]
        if unmoved:
            await leader.release_in_progress(unmoved, "it did not stop when it was preempted")
        if leader.rounds.planner.lanes or leader.rounds.components.lanes:
            leader.rounds.wake(everything=True)
        await self._maintenance.look()
        await self.next_hosts.tick()

    def _expects_nodes(self) -> bool:
        """Whether a worker is absent, as during a reboot, or a pool may add one."""
        leader = self._leader
        is_absent = len(leader.rounds.capacities) > len(leader.rounds.planner.candidates.nodes)
        return is_absent or any(supply.may_add_nodes for supply in leader.hooks.node_supplies)

    def _request_preemptions(self, node: str, reason: str, *, only_services: bool = False) -> None:
        now = self._clock.mono_ms()
        running = self._leader.leases.by_worker.get(node, {}).values()
        leases = [
            lease
            for lease in running
            if lease.preempt_reason is None and (lease.probe is not None or not only_services)
        ]
        for lease in leases:
            self._leader.leases.request_preemption(lease, reason, now)
        if leases:
            self._leader.rounds.nudge(node)

    def _is_gone(self, worker: str) -> bool:
        """Whether a worker has been silent for longer than a lease, while this node led."""
        return self._clock.mono_ms() - self._leader.last_heard_at(worker) > self._leader.leases.lease_ms

    # -- lanes -------------------------------------------------------------------------------------------------

    def look_ahead(self) -> SeenLanes | None:
        """Runs on the apply thread. With few jobs and idle workers, it reads the lanes for `note_ahead`, so that the
        next round need not wait for this thread."""
        wanted = self._leader.rounds.wanted if self._state.pending_total <= FEW else None
        if wanted is None:
            return None
        limit, since = wanted
        return self._look(limit, since) if self._state.lanes.has_changed(since) else None

    def note_ahead(self, ahead: SeenLanes | None) -> None:
        self._ahead = ahead

    async def _changed_lanes(self, limit: int, since: int) -> ChangedLanes:
        """Reads the changed lanes, on the apply thread between batches.

        In the first hour of a term, it also looks up which of their jobs an earlier leader gave up. Those attempts may
        still be exiting on workers, so `rounds` skips the jobs.
        """
        ahead, self._ahead = self._ahead, None
        if not self._state.lanes.has_changed(since):
            return ChangedLanes(since, whole=False, lanes=[])
        while True:
            if ahead is not None and ahead.limit >= limit and ahead.since <= since <= ahead.changed.upto:
                seen, ahead = ahead, None
            else:
                seen = await after_events(self._leader.journal.query(partial(self._look, limit, since)))
            changed, given_up = seen.changed, seen.given_up
            found = sum(map(self._still_ends, given_up))
            if not found:
                return changed
            limit += found  # read further jobs in place of the skipped ones

    def _look(self, limit: int, since: int) -> SeenLanes:
        """Runs on the apply thread."""
        began = self._leader.took_over_ms
        changed = self._state.lanes.changed(limit, since)
        is_new = self._leader.steady_ms() - began < LONGEST_ENDING_MS
        given_up = self._state.lanes.given_up(changed.lanes, began - LONGEST_ENDING_MS, began) if is_new else []
        return SeenLanes(limit, since, changed, given_up)

    def _still_ends(self, gone: GivenUp) -> bool:
        """Registers an attempt that an earlier leader gave up, if it may still be exiting. Returns whether it is
        new."""
        until = gone.at_ms + grace_ms_of(parsed(gone.spec)) + ENDS_SLACK_MS - self._leader.steady_offset
        ending = Ending(gone.job, gone.attempt, gone.worker)
        return self._clock.mono_ms() < until and self._leader.rounds.endings.add(gone.seq, ending, until)
