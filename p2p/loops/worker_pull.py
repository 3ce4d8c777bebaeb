"""A node's worker: it claims jobs, has the runner run them, and reports their results.

`WorkerPullLoop.turn` shows the whole cycle. What happens to one attempt is in `p2p.worker.lifecycle`, whose modules
`preparing` and `finishing` list its steps. Placement is decided in `coordination.leader`. Features take part through
`p2p.worker.hooks`.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, suppress

from config.settings import WorkerSettings
from coordination.errors import Refused
from coordination.jobs.features import ROUTE_CHECKS, STOP_SIGNALS
from coordination.retries import STEADY
from p2p.loops.base import ErrorCount, Loop
from p2p.runner.client import AttemptReport, RunnerClient, RunnerUnavailable
from p2p.runner.protocol import RunnerError
from p2p.system.tasks import cancel_all
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key
from p2p.worker.credentials.job_secrets import JobSecrets
from p2p.worker.disk.folder_pruning import FolderPruner
from p2p.worker.disk.quota_faults import QuotaFaults
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.gangs.gang_ports import GangPorts
from p2p.worker.gangs.route_checks import RouteProber
from p2p.worker.launch.start_specs import StartSpecs
from p2p.worker.leader_errors import NO_ANSWER, LeaderRetries
from p2p.worker.lifecycle import connection
from p2p.worker.lifecycle.adoption import Adoption
from p2p.worker.lifecycle.connection import runner_too_old
from p2p.worker.lifecycle.finishing import Finisher, FinishingParts
from p2p.worker.lifecycle.job_files import AttemptFiles
from p2p.worker.lifecycle.leaving import Leaving
from p2p.worker.lifecycle.outbox import ResultOutbox
from p2p.worker.lifecycle.preparing import Preparer
from p2p.worker.lifecycle.runner_reports import RunnerReports
from p2p.worker.lifecycle.starting import AttemptStarter
from p2p.worker.lifecycle.stopping import AttemptStopper
from p2p.worker.lifecycle.watchers import NamedWork, Watchers
from p2p.worker.logs.job_logs import JobLogs
from p2p.worker.to_leader.attempt_notes import AttemptNotes
from p2p.worker.to_leader.capacity import CapacityReporter, ExitedAttempts, NodeSite
from p2p.worker.to_leader.confinement_watch import ConfinementWatch
from p2p.worker.to_leader.heartbeats import HeartbeatSender
from p2p.worker.to_leader.resume_reports import ResumeReports, record_restore
from p2p.worker.to_leader.usage_samples import UsageSampler


class WorkerPullLoop(Loop):
    """One iteration lasts as long as a connection to the runner: adopt its attempts, then claim, run and report.
    Attempts outlive this process, and the runner keeps each result until the leader has accepted it."""

    name = "WorkerPullLoop"

    def __init__(
        self,
        dispatcher: DispatcherClient,
        allocations: Allocations,
        start_specs: StartSpecs,
        runner: RunnerClient,
        settings: WorkerSettings,
        *,
        heartbeat_seconds: float,
        lease_seconds: float,
        retries: LeaderRetries,
        errors: ErrorCount,
        secrets: JobSecrets,
        files: AttemptFiles,
        logs: JobLogs | None = None,
        site: NodeSite | None = None,
        quota_faults: QuotaFaults | None = None,
        route_checks: RouteProber | None = None,
        poll_provider: Callable[[], Awaitable[None]] | None = None,
        is_far: Callable[[], bool] = lambda: False,
        on_old_runner: Callable[[str], None] = lambda message: None,
    ) -> None:
        """`runner` must call `on_report` and `on_lost`. `poll_provider` checks for a spot notice. After each
        connection, `on_old_runner` gets the message about a runner that is too old for new jobs, or ""."""
        super().__init__(STEADY.pause_seconds(), errors=errors)
        self.stats.update(attempts_started=0, jobs_pulled=0, pull_failures=0, jobs_reported=0, reports_refused=0)
        self.dispatcher, self.allocations, self.runner, self.retries = dispatcher, allocations, runner, retries
        self.start_specs, self.hooks, self.files = start_specs, start_specs.hooks, files
        self.gpu_faults = files.snapshots.gpu_faults
        self._settings, self._logs, self._route_checks = settings, logs, route_checks
        self._on_old_runner = on_old_runner
        self._lost = asyncio.Event()
        # Whether the runner is connected and the leader knows its attempts, which are then all attempts of this node.
        self._synced = False

        # The parts that claim.
        self._ports = GangPorts()
        self._capacity = CapacityReporter(dispatcher, allocations, self._ports, site)
        self._exits = ExitedAttempts(allocations, files.expected, is_far)
        self.confinement: ConfinementWatch | None = None
        if allocations.confinement is not None:
            self.confinement = ConfinementWatch(allocations.confinement, self.report_features)

        # The parts that run.
        self._adoption = Adoption(dispatcher, allocations, retries, secrets, self.on_report)
        self._preparer = Preparer(
            files,
            self.hooks,
            fetch_secrets=secrets.fetch,
            record_restore=lambda job: retries.until_answered(lambda: record_restore(dispatcher, job)),
        )
        stopper = AttemptStopper(
            dispatcher,
            allocations,
            runner,
            self._preparer,
            files.snapshots,
            on_report=self.on_report,
            on_error=self._failed,
        )
        self.stop_attempts = stopper.stop_attempts
        self.end_attempt, self.kill_attempt = stopper.end_attempt, stopper.kill_attempt
        self._heartbeats = HeartbeatSender(
            dispatcher,
            allocations,
            heartbeat_seconds=heartbeat_seconds,
            lease_seconds=lease_seconds,
            sample=UsageSampler(allocations, runner, self.stats, self._capacity.report).sample,
            stop=stopper.stop_attempts,
            on_error=self._failed,
        )
        self._starter = AttemptStarter(
            allocations,
            runner,
            start_specs,
            settings,
            self._preparer,
            stopper,
            ports=self._ports,
            gpu_faults=self.gpu_faults,
            confinement=self.confinement,
            on_waiting=self._heartbeats.poke,
            on_error=self._failed,
        )

        # The parts that report.
        resumes = ResumeReports(files.snapshots.resume_checks, allocations, dispatcher)
        notes = AttemptNotes(files.snapshots.resume_checks, allocations, dispatcher)
        parts = FinishingParts(self.hooks, files, logs, quota_faults, self.gpu_faults, resumes, notes)
        finisher = self._finisher = Finisher(parts)
        outbox = self._outbox = ResultOutbox(
            dispatcher, allocations, self.stats, finisher, self._capacity.report_deferred
        )
        self._reports = RunnerReports(
            allocations, finisher, outbox, self._capacity, self._exits, self.stats, on_start=self._heartbeats.poke
        )

        # The parts that work in the background, or when the machine is reclaimed.
        self._watchers = Watchers(
            dispatcher, allocations, files, parts, checkpoint_seconds=heartbeat_seconds, on_report=self.on_report
        )
        self._pruner = FolderPruner(allocations, files.work, logs, settings, stats=self.stats, ended=outbox.ended)
        self._leaving = Leaving(
            dispatcher,
            allocations,
            retries,
            stopper,
            outbox,
            logs,
            poll_provider=poll_provider,
        )
        self.leave, self.seconds_until_stop = self._leaving.leave, self._leaving.seconds_until_stop

    async def turn(self) -> None:
        self._lost.clear()
        try:
            await self._connect()
            async with asyncio.TaskGroup() as group:
                tasks = [
                    group.create_task(self._until_lost(work), name=f"worker-{name}") for name, work in self._tasks()
                ]
                await self._lost.wait()
                for task in tasks:
                    task.cancel()
        except* RunnerError as group:
            self._failed(RunnerUnavailable("; ".join(str(error) for error in group.exceptions)))
        finally:
            self._synced = False
            await connection.disconnect(self.runner, is_idle=not self.allocations.jobs)
        this = asyncio.current_task()
        if this is not None and this.cancelling():
            # In Python 3.11 a TaskGroup loses a cancellation that coincides with the failure of a task.
            raise asyncio.CancelledError

    async def _connect(self) -> None:
        """Adopts the runner's attempts, starts those that never reached it, and reports all of them to the leader."""
        self._adoption.expect()
        reports = await connection.connect(self.runner)
        self._note_runner()
        await self._adoption.adopt(reports)
        await self._starter.start(list(self.allocations.jobs.values()))
        await self.retries.until_answered(
            lambda: self._heartbeats.send(list(self.allocations.jobs.values()), {}, first=True)
        )
        await self._leaving.repeat_notice()
        self._synced = True
        self.on_report([])  # an outdated runner may have become idle meanwhile

    def _note_runner(self) -> None:
        """The next claim announces the result. A node that takes no jobs claims too, to get the requests to stop."""
        self._capacity.takes_jobs = not self.runner.is_too_old
        self._set_features()
        self._on_old_runner(runner_too_old(self.allocations.node) if self.runner.is_too_old else "")

    def _tasks(self) -> Iterator[NamedWork]:
        """What runs while the runner is connected."""
        yield "pull", self._claim
        yield "beat", self._heartbeats.run
        yield "report", self._report
        yield "exits", lambda: self._capacity.report_exits(self._exits)
        yield from self._watchers.tasks()
        yield "tidy", self._pruner.run
        if self._route_checks is not None:
            yield "routes", self._route_checks.run

    async def _until_lost(self, work: Callable[[], Awaitable[None]]) -> None:
        """Runs a task, and turns a RunnerError into a lost connection. In Python 3.11, an error that reached the
        exiting TaskGroup would leave this loop cancelled and the node without a worker."""
        try:
            await work()
        except RunnerError as error:
            self._failed(RunnerUnavailable(str(error)))
            self._lost.set()

    # -- claim -------------------------------------------------------------------------------------------------

    async def _claim(self) -> None:
        with closing(self._ports):
            while True:
                await self._claim_once()

    async def _claim_once(self) -> None:
        try:
            self.began_turn()
            if self._heartbeats.leases_lapsed:  # a claim could start a job again that still runs here
                await self._heartbeats.wait_for_renewal()
                return
            self._ports.refill(self.allocations.gang_ports())
            self._capacity.report()
            jobs, notices = await self.dispatcher.claim(
                self.allocations.node, wait_seconds=self._settings.claim_wait_seconds
            )
        except NO_ANSWER as error:
            self.stats["pull_failures"] += 1
            self._failed(error)
            await self.retries.pause(STEADY.pause_seconds())
            return
        claimed = [self.allocations.add(job) for job in jobs]  # from now on the heartbeats list them
        self._outbox.cohorts.add(claimed, time.monotonic())
        self.stats["jobs_pulled"] += len(claimed)
        await self.stop_attempts(notices)
        await self._starter.start_uninterrupted(claimed)
        if not jobs and not notices:  # the leader may want to know why another member of a gang has failed
            await self.gpu_faults.read_for_gangs(self.allocations.jobs.values())
        await asyncio.sleep(0)  # let tasks that wait for a response run before the next claim

    # -- run ---------------------------------------------------------------------------------------------------

    def on_report(self, reports: list[AttemptReport]) -> None:
        """Takes the starts and exits of attempts. An exit puts the attempt into the outbox."""
        self._adoption.keep_early(reports)
        is_capacity_due = self._reports.take(reports)
        if self.runner.outdated and self._synced and not self.running_jobs():
            self._lost.set()  # stop claiming jobs; the next iteration replaces the runner
        elif is_capacity_due:
            self._capacity.report()

    def on_lost(self) -> None:
        self._lost.set()

    # -- report ------------------------------------------------------------------------------------------------

    async def _report(self) -> None:
        while True:
            self._outbox.added.clear()
            while self._outbox:  # at first, those that were left when the previous connection was lost
                await self._leaving.excuse_terminated()
                try:
                    await self._outbox.deliver(self.runner)
                    self._capacity.report_kept_slots()
                except NO_ANSWER as error:
                    self._failed(error)
                    await self.retries.pause(STEADY.pause_seconds())
            await self._outbox.added.wait()

    # -- for the rest of the node ------------------------------------------------------------------------------

    @property
    def mark(self) -> str:
        """This node's maintenance state: "cordoned", "draining" or ""."""
        return self.dispatcher.mark

    @property
    def restored(self) -> bool:
        """Whether the attempts from before this start are known."""
        return self._adoption.has_run

    @property
    def outbox_depth(self) -> int:
        """The number of results that no leader has accepted yet."""
        return len(self._outbox)

    @property
    def ended(self) -> Counter[str]:
        """Counts of the results that the leader has accepted, as "completed" or by cause."""
        return self._outbox.ended

    @property
    def unstored_logs(self) -> int:
        return len(self._logs.unstored) if self._logs is not None else 0

    def running_jobs(self) -> int:
        return sum(not job.ended for job in self.allocations.jobs.values())

    def known_attempts(self) -> frozenset[Key] | None:
        """All unfinished attempts of this node, or None while they are unknown."""
        if not self._synced:
            return None
        return frozenset(key for key, job in self.allocations.jobs.items() if not job.ended)

    def report_features(self) -> None:
        """Notifies the leader that the `node_features` of a hook have changed."""
        self._set_features()
        with suppress(Refused):  # there is no leader; the next claim reports the change
            self._capacity.report()

    def _set_features(self) -> None:
        more = [hook.node_features() for hook in self.hooks.attempts]
        if self._route_checks is not None:
            more.append(frozenset({ROUTE_CHECKS}))
        if not self.runner.is_too_old:
            more.append(frozenset({STOP_SIGNALS}))
        self._capacity.set_features(more, has_current_runner=self.runner.connected and not self.runner.is_other_build)

    def gpus_sampled(self) -> None:
        """Called after each GPU reading. Notifies the leader if the free GPU resources have changed."""
        if self._synced:
            try:
                self._capacity.report_changed_gpus()
            except Refused as error:
                self._failed(error)  # there is no leader; the next claim reports the change

    async def flush_logs(self) -> None:
        """Returns when all output written so far is stored. The caller sets the timeout."""
        if self._logs is not None:
            await self._logs.flush()

    async def make_room(self, free_bytes: int) -> int:
        """Deletes folders of finished attempts until `free_bytes` are free, and returns how many. Deletes nothing until
        the running attempts are known."""
        return await self._pruner.make_room(free_bytes) if self.restored else 0

    async def cancel_steps(self) -> None:
        """Called when the node stops. The steps of attempts outlive an iteration, and begin again after a restart."""
        await cancel_all([*self._preparer.tasks.values(), *self._finisher.tasks.values()])
        await self.files.stop()
