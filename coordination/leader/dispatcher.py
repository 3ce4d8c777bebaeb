"""The leader's dispatcher: its parts, the start and end of a term, and the events of the queue.

Callers use the parts directly, as in ``dispatcher.submitter.submit``. `core` has their shared state.

All state beyond the queue is in memory only. `begin_term` gives every attempt in progress a full lease, and `end_term`
discards everything. On a follower, every call that would propose or place fails with 503 and has no effect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from coordination.causes import COMPONENT_FAILED, is_marked_final
from coordination.events import Event, EventBus
from coordination.events import EventType as E
from coordination.leader.attempts.attempt_reports import AttemptReports
from coordination.leader.attempts.hangs import Hangs
from coordination.leader.attempts.heartbeats import HeartbeatReceiver
from coordination.leader.attempts.leasing import Attempts
from coordination.leader.attempts.results import ResultRecorder
from coordination.leader.components.admission import Admission
from coordination.leader.components.following import Following
from coordination.leader.components.readiness import ComponentReadiness
from coordination.leader.copies.file_queries import FileQueries
from coordination.leader.core import LeaderCore
from coordination.leader.files.holders import FileHolders
from coordination.leader.node_maintenance import NodeMaintenance
from coordination.leader.operator_commands import OperatorCommands
from coordination.leader.permissions import quota_rules, trust_rules
from coordination.leader.placing.grants import Grants
from coordination.leader.placing.placement import Placement, SeenLanes
from coordination.leader.placing.waiting_jobs import WaitingJobs
from coordination.leader.snapshots.recorder import SnapshotRecorder
from coordination.leader.space import space_holds
from coordination.leader.space.retention import Retention
from coordination.leader.submitting.definition_in_force import Definitions, stored_definition
from coordination.leader.submitting.submitter import Submitter
from coordination.leader.submitting.watched_work import WatchedWork
from coordination.leader.term.leases import Lease, LeaseTable
from coordination.leader.versions.live_files import LiveFiles
from coordination.leader.versions.trimming import VersionTrimmer
from coordination.queue.tables.snapshots import Snapshot
from coordination.scheduling.planner import PlanPolicy

NODES_FAULT = frozenset({"exit", "spawn_failed"})  # failure causes that may be the node's fault
MUST_STOP = frozenset({"timeout", "never_started", "no_sign_of_life", COMPONENT_FAILED})  # their process still runs


@dataclass(kw_only=True, eq=False, repr=False)
class Dispatcher(LeaderCore):
    """All methods except `on_events` are called on the event loop's thread."""

    bus: EventBus
    max_unfinished: int = 2_000_000
    policy: PlanPolicy | None = None
    group_weights: Mapping[str, float] = field(default_factory=dict)
    on_trouble: Callable[[str, str], None] = lambda node, why: None  # see `NodeMaintenance`

    def __post_init__(self) -> None:
        super().__post_init__()
        self.maintenance = NodeMaintenance(self, self.on_trouble)
        self.submitter = Submitter(self, self.max_unfinished)
        self.definitions = Definitions(self, self.submitter.validator)
        self.placement = Placement(self, self.maintenance, self.policy, self.group_weights)
        self.waiting = WaitingJobs(self, self.maintenance, self.placement)
        self.attempts = Attempts(self)
        self.hangs = Hangs(self)
        self.readiness = ComponentReadiness(self)
        self.results = ResultRecorder(self, self.attempts, self.hangs)
        self.heartbeats = HeartbeatReceiver(self, self.attempts, self.results, self.maintenance)
        self.reports = AttemptReports(self)
        self.file_queries = FileQueries(self, self.maintenance, lambda: self.following.roots())  # noqa: PLW0108
        self.operator = OperatorCommands(self, self.maintenance, self.waiting)
        self.retention = Retention(self)
        self.live_files = LiveFiles(self, lambda: self.trimmer)
        self._unsubscribe: Callable[[], None] = lambda: None
        self.terms_begun = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._reset()

    def _reset(self) -> None:
        """Creates the state that lasts for one term."""
        self.leases = LeaseTable(lease_ms=self.lease_ms)
        self.rounds = self.placement.new_rounds()
        self.files = FileHolders(self.hooks.missing_files_changed)
        self.waiting.components = Admission(self)
        self.following = Following(self)
        self.trimmer = VersionTrimmer(self, self.definitions, self.submitter.validator)
        self.watched_work = WatchedWork(self)
        self.grants = Grants(self, self.following.roots)
        self.snapshots = SnapshotRecorder(self, self._note_snapshot)

    def _note_snapshot(self, job: str, members: list[Snapshot]) -> None:
        self.placement.next_hosts.note_snapshot(job, members)
        if job not in self.leases.by_job:  # the last one of a released attempt
            self.placement.restores.unread.add(job)

    async def begin_term(self) -> None:
        """Starts leading: subscribes to events and gives every attempt in progress a full lease."""
        self.end_term()
        self._loop = asyncio.get_running_loop()
        self.steady_offset = self.clock.now_ms() - self.clock.mono_ms()
        self.took_over_ms = self.state.now_ms
        self._unsubscribe = self.bus.subscribe(self.on_events, joined=True)
        rows, marks, quotas, holds, trust, resuming, definition = await self.ask(
            lambda reader: (
                reader.held(),
                reader.nodes(),
                quota_rules.stored(reader),
                space_holds.stored(reader),
                trust_rules.stored(reader),
                reader.next_attempts(None),
                stored_definition(reader),
            )
        )
        await self.definitions.catch_up(definition)  # no placement round may run between the steps below
        self.rounds.set_trust(*trust)
        self.placement.set_quotas(*quotas)
        self.rounds.planner.set_holds(holds)
        self._began_at = self.clock.mono_ms()
        for row in rows:
            self.attempts.restore(row)
        self.maintenance.take(marks)
        self.placement.restores.note(resuming)
        self.terms_begun += 1
        self.leads = True
        self.job_waits()

    def end_term(self) -> None:
        """Stops leading, and discards all state that is not in the queue."""
        self.leads = False
        self.attempts.end_term()
        self._unsubscribe()
        self._unsubscribe = lambda: None
        self.rounds.close()
        self._reset()
        self.maintenance.end_term()

    async def declare_work(self) -> None:
        """Precedes automatic submissions, so that the queue knows under which definition they are made."""
        if not self.definitions.unreadable:
            await self.watched_work.declare()

    def on_events(self, batch: list[tuple[int, Event]]) -> None:
        """Called on the apply thread, before the commands that caused the events return."""
        if self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._note, batch, self.placement.look_ahead())

    def _note(self, batch: list[tuple[int, Event]], ahead: SeenLanes | None = None) -> None:
        self.placement.note_ahead(ahead)
        wake, now, steady = False, self.clock.mono_ms(), self.steady_ms()
        for _, event in batch:  # the most frequent come first
            type, fields = event.type, event.fields
            if type is E.WORK_QUEUED:
                wake = True
                if fields["state"] == "waiting":
                    self.job_waits()
                if "reason" in fields:  # a manual retry
                    self.placement.restores.unread.add(fields["job"])
            elif type is E.WORK_CLAIMED:
                self.placement.restores.forget(event.jobs)
                self.attempts.grant(event, now, steady)
            elif type is E.WORK_STARTED:
                for job in event.jobs:
                    self.leases.started(job, fields["attempt"], steady, now)
            elif type is E.WORK_COMPLETED:
                jobs = event.jobs
                self.maintenance.completed(fields["worker"], jobs)
                self.leases.drop_all(jobs)
                for hook in self.hooks.jobs_completed:
                    hook(jobs)
            elif type is E.WORK_FAILED or type is E.WORK_RETRIED:
                must_end = fields["cause"] in MUST_STOP or fields["job"] in self.leases.gangs
                lease = self.leases.by_job.get(fields["job"])
                if "renewed" not in fields and _may_be_the_nodes_fault(fields["cause"], lease):
                    self.maintenance.failed(fields["worker"], fields["job"])
                if type is E.WORK_RETRIED:
                    self.placement.next_hosts.note_end(fields["job"])
                    self.placement.restores.unread.add(fields["job"])
                self.attempts.give_up(fields["job"], tell=must_end)
                if fields.get("backoff_seconds"):
                    self.job_waits()
                    wake = wake or must_end
                else:
                    wake = True
            elif type is E.WORK_CANCELLED or type is E.WORK_RELEASED:
                self.placement.restores.forget(event.jobs)
                for job in event.jobs:
                    if type is E.WORK_RELEASED:
                        self.placement.next_hosts.note_end(job)
                        self.placement.restores.unread.add(job)
                        self.attempts.give_up(job, tell=not self.leases.take_unconfirmed(job))
                    else:
                        self.attempts.give_up(job, tell=True, is_cancelled=True)
                wake = True
        if wake:
            self.rounds.wake()
        for worker in list(self.leases.notices):
            self.rounds.nudge(worker)


def _may_be_the_nodes_fault(cause: str, lease: Lease | None) -> bool:
    """Whether a node may be to blame for a failure. An exit code in `no_retry_exit_codes` is the job's fault. A service
    in a crash loop would outweigh all other jobs, and a shell exits with the code of its last command."""
    if lease is not None and (lease.probe is not None or lease.interactive):
        return False
    return cause.partition(":")[0] in NODES_FAULT and not is_marked_final(cause)
