"""A node's worker: claims jobs, has the runner start them, and reports their results.

`heartbeats` renews leases, `capacity` reports free resources, and `attempt_results` delivers results. Placement is
decided in `coordination.leader`. Features take part through `p2p.worker.hooks`.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress

from config.settings import WorkerSettings
from coordination.causes import GPU_FAILED
from coordination.errors import Refused
from coordination.jobs.features import ROUTE_CHECKS, STOP_SIGNALS
from coordination.jobs.values import stop_signals
from coordination.leader.leases import Notice
from p2p.loops.base import ErrorCount, Loop
from p2p.runner.client import ActivitySample, AttemptReport, RunnerBusy, RunnerClient, RunnerUnavailable
from p2p.runner.protocol import RunnerError
from p2p.system import temporary
from p2p.system.tasks import cancel_all
from p2p.worker.agent.attempt_notes import AttemptNotes
from p2p.worker.agent.attempt_results import ResultOutbox
from p2p.worker.agent.capacity import CapacityReporter, Exits, Site
from p2p.worker.agent.checkpoints import Checkpoints
from p2p.worker.agent.confinement_watch import ConfinementWatch
from p2p.worker.agent.dispatcher_client import DispatcherClient
from p2p.worker.agent.gang_ports import GangPorts
from p2p.worker.agent.heartbeats import Heartbeats
from p2p.worker.agent.job_files import JobFiles
from p2p.worker.agent.job_secrets import JobSecrets
from p2p.worker.agent.logs.job_logs import JobLogs
from p2p.worker.agent.outputs.undeclared import watch_unprotected
from p2p.worker.agent.quota_faults import QuotaFaults
from p2p.worker.agent.resume_reports import ResumeReports
from p2p.worker.agent.route_checks import RouteChecks
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.gpu_faults import with_cause
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import UNSENT, Phase
from p2p.worker.folders import folder_paths
from p2p.worker.hooks import CannotStart
from p2p.worker.launch import gang_interface
from p2p.worker.launch.start_specs import StartSpecs, has_input_files, write_input_files
from p2p.worker.leader_errors import NO_ANSWER, LeaderRetries
from p2p.worker.snapshots.job_snapshots import TURN_SECONDS
from p2p.worker.workspace import image_layout

log = logging.getLogger(__name__)

SIGNAL_SECONDS = 5.0  # for the leader to name the signal of a cancellation
SAMPLE_SECONDS = 2.0
RETRY_SECONDS = 0.5
RUNNER_SHUTDOWN_SECONDS = 3.0
PRUNE_SECONDS, PRUNE_CHECK_SECONDS = 300.0, 10.0
PRUNE_EARLY_SHARE = 1 / 4  # prune early once this fraction of `keep_folders` attempts has finished
DISK_FULL = "the disk is full, and this node takes no jobs until space is freed"
TAKEN_AWAY = "its machine is being taken away"
STOPPED_UNSTARTED = "it was stopped before it started"
NO_RECORD = "the runner has lost its record of the attempt"
TERMINATED_SECONDS = 0.5  # see `_excuse_terminated`
STOP_RESERVE_SECONDS = 3.0  # the part of a spot notice that is reserved for reporting and stopping the node


class WorkerPullLoop(Loop):
    """One iteration lasts as long as a connection to the runner: adopt its attempts, then claim, start, renew and
    report. Attempts outlive this process, and the runner keeps each result until the leader has accepted it."""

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
        files: JobFiles,
        logs: JobLogs | None = None,
        site: Site | None = None,
        quota_faults: QuotaFaults | None = None,
        route_checks: RouteChecks | None = None,
        poll_provider: Callable[[], Awaitable[None]] | None = None,
        is_far: Callable[[], bool] = lambda: False,
    ) -> None:
        """`runner` must call `on_report` and `on_lost`. `poll_provider` checks for a spot notice."""
        super().__init__(RETRY_SECONDS, errors=errors)
        self.retries = retries
        self.dispatcher, self.allocations, self._settings = dispatcher, allocations, settings
        self.start_specs, self.hooks, self._heartbeat_seconds = start_specs, start_specs.hooks, heartbeat_seconds
        self.runner = runner
        self._checkpoints = Checkpoints(lambda saved: dispatcher.keep(allocations.node, saved), time.monotonic)
        self._heartbeats = Heartbeats(
            dispatcher,
            allocations,
            heartbeat_seconds=heartbeat_seconds,
            lease_seconds=lease_seconds,
            sample=self._sample,
            stop=self.stop_attempts,
            on_error=self._failed,
        )
        self._ports = GangPorts()
        self._capacity = CapacityReporter(dispatcher, allocations, self._ports, site)
        self._exits = Exits(allocations, files.expected, is_far)
        self.files, self._logs = files, logs
        self.gpu_faults = files.snapshots.gpu_faults
        self._quota_faults = quota_faults
        self._was_disk_full = False
        self._secrets = secrets
        self._folders = asyncio.Lock()  # one thread at a time deletes job folders
        resume_checks = files.snapshots.resume_checks
        self._resumes = ResumeReports(resume_checks, allocations, dispatcher)
        self._notes = AttemptNotes(resume_checks, allocations, dispatcher)
        self._outbox = ResultOutbox(
            dispatcher,
            allocations,
            self.stats,
            self.hooks,
            files,
            logs,
            self._resumes,
            self._notes,
            before_send=self._capacity.report_deferred,
        )
        self._prepared: list[LocalJob] = []  # in this iteration of the event loop
        self._lost = asyncio.Event()
        # Whether the runner is connected and the leader knows its attempts, which are then all attempts of this node.
        self._synced = False
        self._poll_provider = poll_provider
        self._route_checks = route_checks
        self.confinement: ConfinementWatch | None = None
        if allocations.confinement is not None:
            self.confinement = ConfinementWatch(
                allocations.confinement, lambda: runner.start_fields, self.report_features
            )
        self._early: dict[Key, AttemptReport] | None = None  # reports that came during `_restore`
        self._stop_jobs_at: float | None = None  # monotonic; set by `leave`
        self._kill_jobs_at = math.inf  # monotonic; no grace period lasts beyond this
        self.restored = False  # whether the attempts from before this start are known
        self.stats.update(attempts_started=0, jobs_pulled=0, pull_failures=0, jobs_reported=0, reports_refused=0)

    @property
    def mark(self) -> str:
        """This node's maintenance state: "cordoned", "draining" or ""."""
        return self.dispatcher.mark

    async def leave(self, seconds: float) -> None:
        """Stops all jobs before the machine is reclaimed in `seconds`. Returns once all results and logs are stored.
        Grace periods are shortened if necessary, so that the last snapshot can be copied."""
        self._kill_jobs_at = time.monotonic() + _seconds_until_kill(seconds)
        stop_at = self._kill_jobs_at - self._longest_grace_seconds()
        self._stop_jobs_at = stop_at
        stopping = asyncio.create_task(self._stop_all(stop_at), name="worker-leave")
        try:
            # The machine is reclaimed at the announced time, even if a leader is found late.
            await self._report_leaving(stop_at)
            while self.allocations.jobs:
                self._outbox.delivered.clear()
                await self._outbox.delivered.wait()
            await self.flush_logs()
        finally:
            await cancel_all([stopping])

    def seconds_until_stop(self, seconds: float) -> float:
        """How long jobs would keep running after `leave` with these `seconds`."""
        return _seconds_until_kill(seconds) - self._longest_grace_seconds()

    def _longest_grace_seconds(self) -> float:
        running = (job for job in self.allocations.jobs.values() if not job.ended)
        return float(max((job.spec.grace_seconds for job in running), default=0.0))

    async def flush_logs(self) -> None:
        """Returns when all output written so far is stored. The caller sets the timeout."""
        if self._logs is not None:
            await self._logs.flush()

    @property
    def unstored_logs(self) -> int:
        return len(self._logs.unstored) if self._logs is not None else 0

    async def _report_leaving(self, stop_at: float) -> None:
        node = self.allocations.node
        await self.retries.until_answered(lambda: self.dispatcher.leave(node, max(stop_at - time.monotonic(), 0.0)))

    async def _stop_all(self, stop_at: float) -> None:
        """Stops all jobs from `stop_at` (monotonic) on, so that they can save their work even without a leader."""
        await asyncio.sleep(max(stop_at - time.monotonic(), 0.0))
        while True:
            running = [key for key, job in self.allocations.jobs.items() if not job.ended]
            await asyncio.gather(*(self.end_attempt(key, "drained", TAKEN_AWAY) for key in running))
            self._outbox.excuse_terminated(TAKEN_AWAY)
            await self._outbox.start_saving()
            await asyncio.sleep(RETRY_SECONDS)

    @property
    def outbox_depth(self) -> int:
        """The number of results that no leader has accepted yet."""
        return len(self._outbox)

    @property
    def ended(self) -> Counter[str]:
        """Counts of the results that the leader has accepted, as "completed" or by cause."""
        return self._outbox.ended

    def running_jobs(self) -> int:
        return sum(not job.ended for job in self.allocations.jobs.values())

    async def turn(self) -> None:
        self._lost.clear()
        try:
            self._early = {}
            reports = await self._connect()
            await self._restore(reports)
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
            await self._disconnect()
        this = asyncio.current_task()
        if this is not None and this.cancelling():
            # In Python 3.11 a TaskGroup loses a cancellation that coincides with the failure of a task.
            raise asyncio.CancelledError

    def _tasks(self) -> list[tuple[str, Callable[[], Awaitable[None]]]]:
        """What runs while the runner is connected, by name."""
        files, logs = self.files, self._logs
        quota = self._quota_faults
        return [
            ("pull", self._pull),
            ("beat", self._heartbeats.run),
            ("save", self._save_checkpoints),
            ("snapshot", self._take_snapshots),
            ("warn", lambda: watch_unprotected(files.undeclared, self.allocations)),
            ("outside", files.outside.watch),
            ("resumes", self._resumes.run),
            ("notes", self._notes.run),
            ("faults", lambda: self.gpu_faults.run(self.on_report)),
            *([("quota", lambda: quota.run(self.on_report))] if quota is not None else []),
            ("report", self._report),
            ("exits", lambda: self._capacity.report_exits(self._exits)),
            *([("logs", logs.run)] if logs is not None else []),
            ("tidy", self._prune_folders),
            *([("routes", self._route_checks.run)] if self._route_checks is not None else []),
            *((type(hook).__name__, hook.run) for hook in self.hooks.attempts),
        ]

    async def _until_lost(self, work: Callable[[], Awaitable[None]]) -> None:
        """Runs a task, and turns a RunnerError into a lost connection. In Python 3.11, an error that reached the
        exiting TaskGroup would leave this loop cancelled and the node without a worker."""
        try:
            await work()
        except RunnerError as error:
            self._failed(RunnerUnavailable(str(error)))
            self._lost.set()

    async def _connect(self) -> list[AttemptReport]:
        """Connects to the runner, and replaces an outdated one that is idle. Its undelivered results are on disk, where
        the new runner finds them."""
        reports = await self.runner.connect()
        if self.runner.outdated and all(report.state == "exited" for report in reports):
            log.info("replacing the idle runner of version %s", self.runner.runner_version)
            await self.runner.shutdown()
            reports = await self.runner.connect()
        if differences := "; ".join(self.runner.differences):
            log.warning("until this node is idle and replaces its runner, new jobs get %s", differences)
        self._set_features()
        return reports

    async def _disconnect(self) -> None:
        """Shuts down an idle runner. A runner with jobs or undelivered results keeps running."""
        try:
            if self.runner.connected and not self.allocations.jobs:
                async with asyncio.timeout(RUNNER_SHUTDOWN_SECONDS):
                    await self.runner.shutdown()
        except (RunnerBusy, RunnerUnavailable, TimeoutError) as error:
            log.info("the runner keeps running: %s", error)
        finally:
            await self.runner.close()

    # -- reports of the runner ---------------------------------------------------------------------------------

    async def _restore(self, reports: list[AttemptReport]) -> None:
        """Adopts running attempts, queues results, starts attempts that never reached the runner, and reports this
        node's attempts to the leader."""
        known = {report.key for report in reports}
        for job in self.allocations.jobs.values():
            self._forget_requests(job, is_known=job.key in known)
        unknown = [report.key for report in reports if report.key not in self.allocations.jobs]
        described = await self._describe(unknown)
        # Other loops read from a job as soon as it is adopted, so its mask must be ready by then.
        masks = {key: await self._secrets.recall(key, described.get(key)) for key in unknown}
        for report in reports:
            job = self.allocations.adopt(report.job, report.attempt, described.get(report.key))
            if job.phase is Phase.CLAIMED:
                job.enter(Phase.SENT)
            job.heartbeat.start_reported, job.mask = False, masks.get(report.key, job.mask)
        self.restored = True
        # The runner reports an exit only once, so reports that arrived before their job was adopted were buffered.
        early, self._early = self._early or {}, None
        self.on_report(reports)
        self.on_report(list(early.values()))
        await self._start(list(self.allocations.jobs.values()))
        await self.retries.until_answered(
            lambda: self._heartbeats.send(list(self.allocations.jobs.values()), {}, first=True)
        )
        if self._stop_jobs_at is not None:
            # The notice may have come before the jobs were adopted, and they need their grace periods too.
            self._stop_jobs_at = min(self._stop_jobs_at, self._kill_jobs_at - self._longest_grace_seconds())
            # To the leader, a first heartbeat means that the machine stays.
            await self._report_leaving(self._stop_jobs_at)
        self._synced = True
        self.on_report([])  # an outdated runner may have become idle meanwhile

    def _forget_requests(self, job: LocalJob, *, is_known: bool) -> None:
        """A request over a lost connection may not have arrived. `is_known`: the runner has the attempt."""
        if job.phase in (Phase.RECALLED, Phase.STOPPING):
            job.enter(Phase.RUNNING if job.is_running else Phase.SENT)
        if not is_known and job.phase is Phase.SENT:
            job.enter(Phase.READY)
        elif not is_known and job.is_running:  # an attempt never starts twice
            lost = AttemptReport(*job.key, "exited", started_ms=job.started_ms, reason="runner_lost", error=NO_RECORD)
            self.on_report([lost])

    async def _describe(self, keys: list[Key]) -> dict[Key, ClaimedSpec]:
        """The queue's records of attempts that were claimed before this start."""
        if not keys:
            return {}
        records = await self.retries.until_answered(lambda: self.dispatcher.describe(keys))
        specs = {key: ClaimedSpec(record) for key, record in records.items()}
        for key, spec in specs.items():  # the other members of a gang may be confined
            spec.confined = spec.confined and self.allocations.node not in records[key].get("unconfined_on", ())
        for key in (key for key, spec in specs.items() if spec.image):
            await asyncio.to_thread(image_layout.recall, specs[key], self.allocations.directory_of(*key))
        return specs

    def on_report(self, reports: list[AttemptReport]) -> None:
        is_capacity_due = False
        watchers = self.hooks.overriding("watch")
        for report in reports:
            job = self.allocations.jobs.get(report.key)
            if job is None:
                if self._early is not None:
                    self._early[report.key] = report
                continue
            job.pid = report.pid or job.pid
            if report.started_ms is not None and job.phase in (Phase.SENT, Phase.RECALLED):
                job.enter(Phase.STOPPING if job.is_ending else Phase.RUNNING)
                job.started_ms = report.started_ms
                self.stats["attempts_started"] += 1
                self._heartbeats.poke()
                for hook in watchers:
                    hook.watch(job)
            if report.state in ("exited", "forgotten"):
                if self._quota_faults is not None and self._quota_faults.holds(job, report):
                    continue
                if job.gpus and not job.ended:
                    if self.gpu_faults.holds(job, report):
                        continue
                    job.gpu_use.ended_ms = report.ended_ms or time.time_ns() // 1_000_000
                    self.allocations.gave_back.append(job)
                self._outbox.add(with_cause(job, report))
                if self._exits.expect_slow_result(report):
                    self._capacity.note_exits(self._exits)
                    self._outbox.cohorts.remove(job.key)
                    is_capacity_due = True
                elif job.key in self._outbox.cohorts:
                    self._capacity.defer()
                else:
                    is_capacity_due = True
                if job.gpus:
                    self.gpu_faults.poke()
        if self.runner.outdated and self._synced and not self.running_jobs():
            self._lost.set()  # stop claiming jobs; the next iteration replaces the runner
        elif is_capacity_due:
            self._capacity.report()

    def on_lost(self) -> None:
        self._lost.set()

    def _set_features(self) -> None:
        more = [hook.node_features() for hook in self.hooks.attempts]
        if self._route_checks is not None:
            more.append(frozenset({ROUTE_CHECKS}))
        if self.runner.takes_signals:
            more.append(frozenset({STOP_SIGNALS}))
        self._capacity.set_features(self.runner.start_fields, more)

    def report_features(self) -> None:
        """Notifies the leader that the `node_features` of a hook have changed."""
        self._set_features()
        with suppress(Refused):  # there is no leader; the next claim reports the change
            self._capacity.report()

    def gpus_sampled(self) -> None:
        """Called after each GPU reading. Notifies the leader if the free GPU resources have changed."""
        if self._synced:
            try:
                self._capacity.report_changed_gpus()
            except Refused as error:
                self._failed(error)  # there is no leader; the next claim reports the change

    def known_attempts(self) -> frozenset[Key] | None:
        """All unfinished attempts of this node, or None while they are unknown."""
        if not self._synced:
            return None
        return frozenset(key for key, job in self.allocations.jobs.items() if not job.ended)

    async def end_attempt(self, key: Key, reason: str, why: str) -> None:
        """Stops an attempt, with `why` in its error. Does nothing while the runner is disconnected."""
        job = self.allocations.jobs.get(key)
        if job is not None and not job.is_ending and self.runner.connected:
            job.outcome.stop_reason = why
            try:
                await self.stop_attempts([Notice(*key, reason)])
            except RunnerError as error:
                self._failed(error)  # the caller checks again after the reconnect

    async def kill_attempt(self, job: LocalJob, reason: str, error: str) -> None:
        """Like `end_attempt`, but without SIGTERM, and also for an attempt that is in its grace period."""
        if job.phase is Phase.RUNNING and self.runner.connected:
            await self.files.snapshots.before_stop([job])
        if job.phase in UNSENT:
            self._stop_unsent(job, reason, error)
        elif not job.ended and self.runner.connected:
            if not job.is_ending:
                job.enter(Phase.STOPPING if job.is_running else Phase.RECALLED)
            try:
                await self.runner.kill(job.id, job.attempt, reason=reason, error=error)
            except RunnerError as problem:
                self._failed(problem)

    # -- pulling -----------------------------------------------------------------------------------------------

    async def _pull(self) -> None:
        with closing(self._ports):
            await self._claim_and_start()

    async def _claim_and_start(self) -> None:
        while True:
            try:
                self.began_turn()
                if self._heartbeats.leases_lapsed:  # a claim could start a job again that still runs here
                    await self._heartbeats.wait_for_renewal()
                    continue
                self._ports.refill(self.allocations.gang_ports())
                self._capacity.report()
                jobs, notices = await self.dispatcher.claim(
                    self.allocations.node, wait_seconds=self._settings.claim_wait_seconds
                )
            except NO_ANSWER as error:
                self.stats["pull_failures"] += 1
                self._failed(error)
                await self.retries.pause(RETRY_SECONDS)
                continue
            claimed = [self.allocations.add(job) for job in jobs]  # from now on the heartbeats list them
            self._outbox.cohorts.add(claimed, time.monotonic())
            self.stats["jobs_pulled"] += len(claimed)
            await self.stop_attempts(notices)
            await self._start_uninterrupted(claimed)
            if not jobs and not notices:  # the leader may want to know why another member of a gang has failed
                await self.gpu_faults.read_for_gangs(self.allocations.jobs.values())
            await asyncio.sleep(0)  # let tasks that wait for a response run before the next claim

    async def _start_uninterrupted(self, jobs: list[LocalJob]) -> None:
        """Delays cancellation until claimed jobs have reached the runner, or they would wait for their lease to lapse.
        Jobs without input files are sent before the first suspension."""
        if not any(map(has_input_files, jobs)):
            await self._start(jobs)
            return
        work = asyncio.ensure_future(self._start(jobs))
        try:
            await asyncio.shield(work)
        except asyncio.CancelledError:
            await asyncio.wait([work])
            raise

    async def _start(self, jobs: list[LocalJob]) -> None:
        """Starts those of the jobs that have not been sent to the runner, or first their preparation."""
        jobs = [job for job in jobs if job.phase in UNSENT]
        if self._stop_jobs_at is not None and time.monotonic() >= self._stop_jobs_at:
            for job in jobs:  # a busy leader placed them before it recorded the notice
                job.outcome.stop_reason = TAKEN_AWAY
                self._end_unstarted(job, "drained", STOPPED_UNSTARTED)
            return
        if any(job.spec.confined for job in jobs):
            jobs = self._without_unconfinable(jobs)
        for job in jobs:
            if job.needs_preparation:
                self.files.prepare(job, self._on_prepared)
                self._heartbeats.poke()  # so that `why` shows what it waits for
        jobs = [job for job in jobs if not job.needs_preparation]
        if forbidden := {job.key: why for job in jobs if job.gpus and (why := self.gpu_faults.forbids_start(job))}:
            for key, why in forbidden.items():
                self._end_unstarted(self.allocations.jobs[key], GPU_FAILED, why)
            jobs = [job for job in jobs if job.key not in forbidden]
        if not jobs:
            return
        for job in jobs:
            if job.spec.gang is not None:
                job.launch.gang_interface = await asyncio.to_thread(gang_interface.variables, job.spec.gang)
        for port in self.allocations.gang_ports():
            self._ports.give(port)
        with_input = list(filter(has_input_files, jobs))
        if with_input:
            await asyncio.to_thread(write_input_files, with_input)
        if temporary.is_named():
            await asyncio.to_thread(temporary.repair)
        jobs = [job for job in jobs if job.phase in UNSENT]  # some may have been stopped or sent meanwhile
        await self._send_to_runner(jobs)
        if confined := [job.folder for job in jobs if job.spec.confined and job.spec.folder]:
            await asyncio.to_thread(folder_paths.mark_confined, confined)

    async def _send_to_runner(self, jobs: list[LocalJob]) -> None:
        specs = []
        for job in jobs:
            try:
                specs.append(self.start_specs.of(job, self._settings))
            except Exception as error:  # the other jobs must still start
                log.exception("job %s cannot be started", job.id)
                why = f"because of an internal error: {type(error).__name__}: {error}"
                self._stop_unsent(job, "spawn_failed", f"it could not be started, {why}")
            else:
                job.enter(Phase.SENT)
        await self.runner.start(specs)

    def _without_unconfinable(self, jobs: list[LocalJob]) -> list[LocalJob]:
        """Fails the confined jobs if the node has lost that ability since it advertised it."""
        obstacle = "it is not set up for that" if self.confinement is None else self.confinement.obstacle
        for job in (job for job in jobs if obstacle and job.spec.confined):
            self._end_unstarted(job, "spawn_failed", f"its node cannot confine it: {obstacle}")
        return [job for job in jobs if not (obstacle and job.spec.confined)]

    async def _on_prepared(self, job: LocalJob, problem: CannotStart | None) -> None:
        """Starts a job whose files are ready, or fails the attempt with `problem`."""
        if job.ended:
            return
        if problem is not None:
            self._end_unstarted(job, problem.cause, str(problem))
            return
        job.enter(Phase.READY)
        jobs = [job]
        if _starts_without_waiting(job):  # such jobs share a request to the runner
            self._prepared.append(job)
            await asyncio.sleep(0)
            jobs, self._prepared = self._prepared, []
        try:
            await self._start(jobs)
        except RunnerError as error:
            self._failed(RunnerUnavailable(str(error)))  # the jobs are started after the reconnect

    def _end_unstarted(self, job: LocalJob, reason: str, error: str) -> None:
        """Finishes an attempt that never reached the runner."""
        report = AttemptReport(job=job.id, attempt=job.attempt, state="exited", reason=reason, error=error)
        self.on_report([report])

    def _stop_unsent(self, job: LocalJob, reason: str, error: str) -> None:
        """Keeps an attempt from starting. The runner ignores a request to stop an attempt that it does not know."""
        if job.phase is Phase.PREPARING:
            self.files.cancel(job.key)
        job.gpu_use.is_examined = True  # so that it ends now, and not after its unused GPUs have been read
        self._end_unstarted(job, reason, error)

    async def stop_attempts(self, notices: list[Notice]) -> None:
        """Has the runner stop these attempts: SIGTERM, then SIGKILL after the grace period."""
        signals = await self._chosen_signals(notices)
        if notices:
            jobs = filter(None, (self.allocations.jobs.get((notice.job, notice.attempt)) for notice in notices))
            await self.files.snapshots.before_stop([job for job in jobs if job.phase is Phase.RUNNING])
        for notice in notices:
            job = self.allocations.jobs.get((notice.job, notice.attempt))
            if job is not None and job.phase in UNSENT:
                self._stop_unsent(job, notice.reason, STOPPED_UNSTARTED)
            elif job is not None and not job.is_ending:
                job.enter(Phase.STOPPING if job.is_running else Phase.RECALLED)
                grace = min(job.spec.grace_seconds, max(self._kill_jobs_at - time.monotonic(), 0.0))
                signal = signals.get(job.key, 0)
                await self.runner.stop(job.id, job.attempt, reason=notice.reason, grace_seconds=grace, signal=signal)

    async def _chosen_signals(self, notices: list[Notice]) -> dict[Key, int]:
        """Those of ``cancel --signal``. A cancelled attempt may also be reported as stale."""
        jobs = (self.allocations.jobs.get(notice[:2]) for notice in notices if notice.reason in ("cancelled", "stale"))
        keys = [job.key for job in jobs if job is not None and job.phase not in UNSENT and not job.is_ending]
        if not keys or not self.runner.takes_signals:
            return {}
        try:
            async with asyncio.timeout(SIGNAL_SECONDS):
                described = await self.dispatcher.describe(keys)
        except (TimeoutError, *NO_ANSWER):
            log.warning("the leader does not respond, so %d cancelled attempts get SIGTERM", len(keys))
            return {}
        return {key: stop_signals.NUMBERS.get(job.get("stop_signal", ""), 0) for key, job in described.items()}

    # -- while jobs run ----------------------------------------------------------------------------------------

    async def _save_checkpoints(self) -> None:
        """Sends checkpoints to the leader, separately from heartbeats so that leases never wait for a disk."""
        while True:
            checkpoints = await asyncio.to_thread(self._checkpoints.due, list(self.allocations.jobs.values()))
            trusted = await self.gpu_faults.trusted([each.job for each in checkpoints])
            if checkpoints := [each for each in checkpoints if each.job.key in trusted]:
                try:
                    await self._checkpoints.send(checkpoints)
                except NO_ANSWER as error:
                    log.info("checkpoints will be sent again: %s", error)
            await asyncio.sleep(self._heartbeat_seconds)

    async def _take_snapshots(self) -> None:
        while True:
            try:
                await self.files.snapshots.turn(list(self.allocations.jobs.values()))
            except NO_ANSWER as error:
                log.info("snapshots will be offered again: %s", error)
            await asyncio.sleep(TURN_SECONDS)

    async def _sample(self) -> dict[Key, ActivitySample]:
        """Samples each attempt's resource use. Returns {} if the runner is slow, so that leases are renewed in time."""
        self.allocations.disk_free_mb = await asyncio.to_thread(self.allocations.measure_disk)
        if self.allocations.disk_full != self._was_disk_full:
            self._was_disk_full = self.allocations.disk_full
            log.warning("%s", DISK_FULL if self.allocations.disk_full else "the disk has free space again")
            self._capacity.report()
        try:
            async with asyncio.timeout(SAMPLE_SECONDS):
                samples = {(sample.job, sample.attempt): sample for sample in await self.runner.sample()}
        except TimeoutError:
            self.stats["samples_missed"] += 1
            return {}
        for key, sample in samples.items():
            job = self.allocations.jobs.get(key)
            if sample.over_memory_mb and job is not None and not job.heartbeat.memory_excess_logged:
                job.heartbeat.memory_excess_logged = True
                used, asked = sample.over_memory_mb, job.shape["memory_mb"]
                log.warning("job %s, attempt %d uses %.0f MB of memory; it requested %s MB", *key, used, asked)
        return samples

    # -- results -----------------------------------------------------------------------------------------------

    async def _report(self) -> None:
        while True:
            self._outbox.added.clear()
            while self._outbox:  # at first, those that were left when the previous connection was lost
                await self._excuse_terminated()
                try:
                    await self._outbox.deliver(self.runner)
                except NO_ANSWER as error:
                    self._failed(error)
                    await self.retries.pause(RETRY_SECONDS)
            await self._outbox.added.wait()

    async def _excuse_terminated(self) -> None:
        """Slurm, Kubernetes and init signal all processes of a machine that is reclaimed. A job that dies of that has
        not failed. This node's own SIGTERM, or its notice, may arrive a moment after the job's."""
        may_leave = self._settings.drain_on_sigterm or self._poll_provider is not None
        if self._stop_jobs_at is None and may_leave and self._outbox.has_terminated:
            if self._poll_provider is not None:
                await self._poll_provider()
            await asyncio.sleep(TERMINATED_SECONDS)
        if self._stop_jobs_at is not None:
            self._outbox.excuse_terminated(TAKEN_AWAY)

    async def make_room(self, free_bytes: int) -> int:
        """Deletes folders of finished attempts until `free_bytes` are free, and returns how many. Deletes nothing until
        the running attempts are known."""
        if not self.restored:
            return 0
        await asyncio.to_thread(self.files.work.copies.free, free_bytes)
        async with self._folders:
            deleted = await asyncio.to_thread(self.allocations.make_room, free_bytes)
        self.stats["folders_deleted"] += deleted
        return deleted

    async def _prune_folders(self) -> None:
        next_at, next_total = -math.inf, 0.0
        while True:
            if time.monotonic() >= next_at or self.ended.total() > next_total:
                settings = self._settings
                next_at = time.monotonic() + PRUNE_SECONDS
                next_total = self.ended.total() + settings.keep_folders * PRUNE_EARLY_SHARE
                # First, so that copies of inputs do not count towards the disk share.
                await asyncio.to_thread(self.files.work.tidy)
                if self._logs is not None:
                    await self._logs.load()
                async with self._folders:
                    self.stats["folders_deleted"] += await asyncio.to_thread(
                        self.allocations.prune,
                        settings.keep_folders,
                        settings.keep_folders_hours,
                        settings.keep_folders_disk_share,
                        list(self._logs.unstored) if self._logs is not None else (),
                    )
            await asyncio.sleep(PRUNE_CHECK_SECONDS)


def _starts_without_waiting(job: LocalJob) -> bool:
    """Whether `_start` needs no thread for this job, so that it cannot hold up others."""
    return job.spec.gang is None and not job.spec.confined and not has_input_files(job)


def _seconds_until_kill(notice_seconds: float) -> float:
    return notice_seconds - min(STOP_RESERVE_SECONDS, notice_seconds / 2)
