"""Leases: which worker has which attempt, when it last reported, and which attempts must be given up. Pure.

Leases are in the leader's memory only. A new leader reads the attempts in progress from the queue and gives each a full
lease. Monotonic times are milliseconds of a clock that advances during a suspend (CLOCK_BOOTTIME).

A node that falls silent between a claim and the report of its start may or may not run the process. If that was the
job's last attempt, the job fails instead of starting twice. Otherwise it is requeued, and the attempt does not count.
One gap remains: a machine that loses power just after a start, and returns within the lease, has no record of it.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.job_warnings import JobWarning
from coordination.jobs.compound_fields import ComponentField
from coordination.jobs.records import StoringMember
from coordination.jobs.values.services import UNKNOWN, Readiness, ServiceProbe, named_ports
from coordination.queue.specs import StoredSpec
from coordination.reads.progress import BarProgress
from coordination.wording import span


class AttemptId(NamedTuple):
    """Identifies an attempt: its job, and its number among the attempts of that job."""

    job: str
    attempt: int


class HangReport(NamedTuple):
    """A worker's report on the progress of an attempt (`coordination.leader.attempts.hangs`)."""

    job: str
    attempt: int
    rank: int
    progress_age_seconds: float | None  # None if this member has never shown progress
    silent_seconds: float  # of the whole job, without the time in which it was paused or cut off
    longest_seconds: float  # of its earlier silences
    point: str  # identifies how far it has come
    evidence: str = ""  # empty unless it is suspected to hang
    doubt: str = ""  # why it may be healthy after all
    in_collective: bool = False

    @property
    def is_certain(self) -> bool:
        return bool(self.evidence) and not self.doubt


class Exit(NamedTuple):
    """A worker's report of an attempt whose process has exited, and whose files are not safe yet."""

    job: str
    attempt: int
    rank: int = 0
    gpus: tuple[str, ...] = ()
    holds_resources: bool = False  # because it may be retried, or too many earlier results wait on its node
    outputs: bytes | None = None  # that its result will probably have (`Outputs.packed`), once its node can serve them

    def shown(self, worker: str) -> StoringMember:
        row = {"attempt": self.attempt, "rank": self.rank, "ok": False}
        outputs = json.loads(self.outputs) | row if self.outputs else None
        return StoringMember(rank=self.rank, worker=worker, holds_resources=self.holds_resources, outputs=outputs)


class SaveReport(NamedTuple):
    """A worker's report on the saves of an attempt (`p2p.worker.attempt.protection`). A time of 0 is unknown."""

    job: str
    attempt: int
    saves: int
    unrecorded: int  # saves that are in no snapshot of the journal
    size: int  # of a usual save, in bytes
    every_seconds: float
    copy_seconds: float
    is_copying: bool  # `copy_seconds` is how long the current copy has taken so far
    notice_seconds: float
    short_of_disk: str


class ComponentReport(NamedTuple):
    """A worker's report on the attempt of a component (`coordination.leader.components.readiness`)."""

    job: str
    attempt: int
    network: str  # equal for nodes that share their loopback addresses
    runs: bool  # it has started, and is not exiting
    ports: Sequence[int] = ()  # on which it listens
    loopback_ports: Sequence[int] = ()  # those that can be reached at 127.0.0.1
    is_interrupted: bool = False  # a node or the network may have broken one of its forwarded connections


@dataclass(slots=True, kw_only=True)
class Lease:
    """The leader's record of an attempt in progress. Times are in milliseconds. `*_at` is monotonic, and `*_ms` is unix
    time that ignores clock steps (see `LeaderCore.steady_ms`)."""

    job: str
    attempt: int
    worker: str
    kind: str
    timeout_ms: int
    claimed_ms: int
    started_ms: int | None
    renewed_at: int
    alive_at: int  # last activity: output, progress, CPU or GPU use
    gang: bool = False  # a member of a gang; each has its own worker
    is_released_by_user: bool = False  # only on a node, which may have a snapshot of it
    preempt_reason: str | None = None  # "preempted" or "drained", once it is being stopped
    preempted_at: int = 0  # when preemption was requested
    notified_at: int | None = None  # when the request was last sent to its worker
    grace_ms: int = 0  # between SIGTERM and SIGKILL: part of the time an attempt may take to end
    seq: int = 0  # the job's number; 0: not known
    saved: bytes | None = None  # its newest checkpoint that `HeartbeatReceiver` has journaled, and when
    saved_at: int = 0
    checkpointed_at: int = 0  # when its last ``checkpoint.json`` arrived
    grace_until_ms: int = 0  # not given up before this time, because a new leader grants a full lease
    own_limit: bool = False  # the job may be inactive, usually because it has an explicit time limit
    cpu_seconds: float = -1.0
    output_bytes: int = -1
    progress_mtime_ms: int = -1
    progress: bytes | None = None
    progress_at: int = 0  # when `progress` arrived
    first_progress: bytes | None = None  # the first report to this leader, for measuring the rate
    first_progress_at: int = 0
    bar: BarProgress | None = None  # never a sign of life
    bar_at: int = 0  # when `bar` arrived
    metrics: bytes | None = None  # its summary so far, see `attempt_reports`
    metric_warnings: Sequence[JobWarning] = ()
    warning: JobWarning | None = None  # see `heartbeats.LiveWarning`
    save_report: SaveReport | None = None
    hang_report: HangReport | None = None
    hang_reported_at: int = 0
    hang_warning: str = ""  # in a gang, only the first member has it
    stalled: bool = False  # WORK_STALLED was published
    began_at: int | None = None  # monotonic: when its process started
    safe_ms: int = 0  # the part of its run time that is saved elsewhere; see `Attempts.note_saved_work`
    moves_files: bool = False  # its worker is fetching inputs or storing outputs, which may take long
    lost_after_ms: int = 0  # the job's `lost_after_seconds`, or 0; see `LeaseTable.patience_ms`
    interactive: bool = False
    probe: ServiceProbe | None = None  # only for a service
    readiness: Readiness = UNKNOWN  # the result of the service's newest probe
    has_listened: bool = False  # whether it or an earlier attempt has, as far as this leader knows
    probed_at: int = 0  # when that probe began
    is_leaving: bool = False  # a service that finishes its connections; see `service_updates`
    component: ComponentField | None = None
    report: ComponentReport | None = None  # the newest, and when it arrived
    reported_at: int = 0
    first_reported_at: int = 0  # when it began to wait for the other components
    is_held: bool = False  # it was claimed in this term, and has not been allowed to start. Only a component asks
    has_failed: bool = False  # the failure of a component has arrived, and is not journaled yet

    def readiness_now(self) -> Readiness:
        """A service that is about to stop gets no new connections."""
        if self.preempt_reason is not None:
            return Readiness(problem="it is being stopped")
        return Readiness(problem="it changes to another model") if self.is_leaving else self.readiness

    def apply_spec(self, job: StoredSpec) -> None:
        """Sets the fields that follow from the job's spec."""
        self.lost_after_ms = round((job.get("lost_after_seconds") or 0) * 1000)
        self.interactive, self.component = "interactive" in job, job.get("component")
        if "service" in job:
            self.probe = ServiceProbe(job.get("port"), job.get("ready_path"), named_ports(job))
        self.own_limit = "own_limit" in job or "component" in job or self.interactive or self.probe is not None

    @property
    def is_exiting(self) -> bool:
        """Whether a component has started, and its newest report says that it does not run."""
        return self.started_ms is not None and self.report is not None and not self.report.runs

    @property
    def serves(self) -> bool:
        """Whether it works for others: it is a service, or a component that ends with the first one."""
        is_other = self.component is not None and self.component["job"] != self.job.partition(".")[0]
        return self.probe is not None or is_other


class ActivityReport(NamedTuple):
    """A heartbeat's report on one attempt. Output and progress never decrease, and an increase is activity."""

    job: str
    attempt: int
    cpu_seconds: float = -1.0
    output_bytes: int = -1
    progress_mtime_ms: int = -1
    busy: bool = False  # its GPU is in use, or the worker cannot measure its activity
    progress: bytes | None = None


class StopNotice(NamedTuple):
    """An attempt that its worker must stop, and the reason: cancelled, preempted or drained."""

    job: str
    attempt: int
    reason: str = "cancelled"


class LeaseVerdict(NamedTuple):
    """An attempt, and why it is to be given up."""

    lease: Lease
    cause: str  # lease_lapsed | timeout | never_started | no_sign_of_life
    reason: str
    has_idle_gpus: bool = False  # only `monitoring.stalls` finds that


MOST_FIRST_BYTES = 4_096  # maximum size of `Lease.first_progress`
TELL_AGAIN_MS = 5_000  # interval between repeated preemption notices
# The more unsaved work an attempt has, the longer its worker may be silent. Giving it up restarts the job, while the
# unreachable attempt may still be running.
INVESTED_SHARE, MOST_PATIENCE_MS = 0.1, 600_000
# A process that only polls uses a few milliseconds per second, so less than 1 % of a core is not activity.
LEAST_CPU_SHARE = 0.01


@dataclass(slots=True)
class LeaseTable:
    """All attempts in progress. `lease_ms` is how long a worker may be silent."""

    lease_ms: int = 30_000
    by_job: dict[str, Lease] = field(default_factory=dict)
    by_worker: defaultdict[str, dict[str, Lease]] = field(default_factory=lambda: defaultdict(dict))
    gangs: defaultdict[str, list[Lease]] = field(default_factory=lambda: defaultdict(list))  # the members, by job
    seen_at: dict[str, int] = field(default_factory=dict)  # worker -> monotonic ms of its last heartbeat
    seen_ms: dict[str, int] = field(default_factory=dict)  # worker -> unix ms of the same
    notices: defaultdict[str, set[AttemptId]] = field(
        default_factory=lambda: defaultdict(set)
    )  # worker -> to be killed
    # worker -> claims that lapsed before their start was reported, and that the worker has not mentioned since
    unconfirmed: dict[str, set[AttemptId]] = field(default_factory=dict)
    on_drop: Callable[[Sequence[Lease]], None] = lambda leases: None  # called when attempts are over on their workers
    gone: Collection[str] = ()  # reclaimed machines, which get no extra time once they are silent

    # -- changes in the queue -------------------------------------------------------------------------------------

    def grant(self, lease: Lease) -> None:
        """Adds the lease of an attempt, or of one member of a gang."""
        known = self.by_job.get(lease.job)
        if known is not None and (known.attempt != lease.attempt or not lease.gang):
            self.drop(lease.job)
        if lease.gang and self.of_attempt(lease.worker, lease.job, lease.attempt):
            return  # a new leader reads it twice: in the queue's rows and in its events
        self.by_job.setdefault(lease.job, lease)
        self.by_worker[lease.worker][lease.job] = lease
        if lease.gang:
            self.gangs[lease.job].append(lease)

    def started(self, job: str, attempt: int, started_ms: int, now: int) -> None:
        """Records that the attempt's process started. For gangs, see `HeartbeatReceiver.receive`."""
        lease = self.by_job.get(job)
        if lease is not None and lease.attempt == attempt and not lease.gang:
            lease.started_ms, lease.began_at = started_ms, now
            lease.alive_at = max(lease.alive_at, now)

    def drop(self, job: str, *, tell: bool = False) -> Lease | None:
        """Removes the leases of a job and returns one of them. With `tell`, its workers are instructed to kill it."""
        lease = self.by_job.pop(job, None)
        if lease is not None:
            members = self.gangs.pop(job, None) or [lease]
            self._drop(members)
            for member in members if tell else ():
                self.notices[member.worker].add(AttemptId(job, member.attempt))
        return lease

    def drop_all(self, jobs: Iterable[str]) -> None:
        """Like `drop`, for jobs that have finished together."""
        dropped: list[Lease] = []
        for job in jobs:
            if (lease := self.by_job.pop(job, None)) is not None:
                dropped += self.gangs.pop(job, ()) or [lease]
        self._drop(dropped)

    def members(self, job: str) -> list[Lease]:
        """The leases of this job's attempt in progress: one, or those of a gang's members."""
        lease = self.by_job.get(job)
        return [] if lease is None else list(self.gangs.get(job, ())) or [lease]

    def _drop(self, dropped: Sequence[Lease]) -> None:
        for lease in dropped:
            leases = self.by_worker[lease.worker]
            leases.pop(lease.job, None)
            if not leases:
                del self.by_worker[lease.worker]
        self.on_drop(dropped)

    def drop_member(self, job: str, attempt: int, worker: str) -> None:
        """Removes the lease of a gang member that succeeded. The others continue."""
        members = self.gangs.get(job, [])
        if len(members) > 1 and (lease := self.of_attempt(worker, job, attempt)):
            members.remove(lease)
            self._drop([lease])
            if self.by_job.get(job) is lease:
                self.by_job[job] = members[0]

    def of(self, worker: str, job: str) -> Lease | None:
        leases = self.by_worker.get(worker)
        return leases.get(job) if leases else None

    def of_attempt(self, worker: str, job: str, attempt: int) -> Lease | None:
        """Like `of`, but None if the worker has another attempt of the job."""
        leases = self.by_worker.get(worker)
        lease = leases.get(job) if leases else None
        return lease if lease is not None and lease.attempt == attempt else None

    def take_unconfirmed(self, job: str) -> bool:
        """Whether this job's claim is released because its worker is silent, so that its process may keep running.
        The claim is removed from `unconfirmed`: it has spent no attempt that could be refunded."""
        lease = self.by_job.get(job)
        if lease is None or (attempt := AttemptId(job, lease.attempt)) not in self.unconfirmed.get(lease.worker, ()):
            return False
        self.unconfirmed[lease.worker].remove(attempt)
        return True

    def request_preemption(self, lease: Lease, reason: str, now: int) -> None:
        """Preempts an attempt. Its worker receives notices until the attempt has exited."""
        if lease.preempt_reason is None:
            lease.preempt_reason, lease.preempted_at, lease.notified_at = reason, now, None

    # -- reports of workers ---------------------------------------------------------------------------------------

    def note_contact(self, worker: str, now: int, now_ms: int) -> None:
        """Records any authenticated request from a worker."""
        self.seen_at[worker] = now
        self.seen_ms[worker] = now_ms

    def renew(self, worker: str, reports: list[ActivityReport], now: int) -> tuple[list[AttemptId], list[AttemptId]]:
        """Renews every listed attempt that is the newest one; returns those to be killed: (stale, cancelled)."""
        stale: list[AttemptId] = []
        cancelled: list[AttemptId] = []
        notices = self.notices.get(worker, set())
        for report in reports:
            if (lease := self.of_attempt(worker, report.job, report.attempt)) is None:
                attempt = AttemptId(report.job, report.attempt)
                (cancelled if attempt in notices else stale).append(attempt)
                continue
            self._note_activity(lease, report, now)
            lease.renewed_at = now
        return stale, cancelled

    def note_moving(self, worker: str, moving: Collection[AttemptId]) -> None:
        """`moving` are the attempts of this worker that are transferring files."""
        for lease in self.by_worker.get(worker, {}).values():
            lease.moves_files = AttemptId(lease.job, lease.attempt) in moving

    @staticmethod
    def _note_activity(lease: Lease, report: ActivityReport, now: int) -> None:
        elapsed = max(now - lease.renewed_at, 1) / 1000
        worked = report.cpu_seconds - max(lease.cpu_seconds, 0.0)
        if (
            report.busy
            or report.output_bytes > lease.output_bytes
            or report.progress_mtime_ms > lease.progress_mtime_ms
            or (report.progress is not None and report.progress != lease.progress)
            or worked >= LEAST_CPU_SHARE * elapsed
        ):
            lease.alive_at = now
            lease.stalled = False
        lease.output_bytes = max(lease.output_bytes, report.output_bytes)
        lease.progress_mtime_ms = max(lease.progress_mtime_ms, report.progress_mtime_ms)
        if report.cpu_seconds >= 0:
            lease.cpu_seconds = report.cpu_seconds  # may decrease, when a process exits and its parent does not reap it
        if report.progress is not None:
            lease.progress, lease.progress_at = report.progress, now
            if lease.first_progress is None and len(report.progress) <= MOST_FIRST_BYTES:
                lease.first_progress, lease.first_progress_at = report.progress, now

    def undelivered(self, worker: str, listed: Collection[str], now: int, patience_ms: int) -> list[str]:
        """The jobs that a worker never received: assigned at least `patience_ms` ago, not started, and not `listed`. A
        job that it listed earlier was renewed then, and so does not qualify."""
        return [
            lease.job
            for lease in self.by_worker.get(worker, {}).values()
            if lease.started_ms is None and lease.job not in listed and now - lease.renewed_at >= patience_ms
        ]

    def take_notices(self, worker: str, now: int) -> list[StopNotice]:
        """The attempts that this worker must stop and has not been notified of. If the response is lost, `renew`
        repeats them while the worker lists them. A preemption notice is repeated every `TELL_AGAIN_MS`."""
        found = [StopNotice(*claimant) for claimant in sorted(self.notices.pop(worker, set()))]
        for lease in self.by_worker.get(worker, {}).values():
            if lease.preempt_reason is not None and (
                lease.notified_at is None or now - lease.notified_at >= TELL_AGAIN_MS
            ):
                lease.notified_at = now
                found.append(StopNotice(lease.job, lease.attempt, lease.preempt_reason))
        return found

    def orders(self, worker: str) -> list[StopNotice]:
        """The attempts on this worker that are being preempted."""
        leases = self.by_worker.get(worker, {}).values()
        return [
            StopNotice(lease.job, lease.attempt, lease.preempt_reason)
            for lease in leases
            if lease.preempt_reason is not None
        ]

    def extend_after_pause(self, now: int) -> None:
        """Renews every lease and resets its inactivity. Called after the leader itself was frozen or suspended, because
        it may have missed heartbeats."""
        for lease in self._all():
            lease.renewed_at = lease.alive_at = now

    # -- verdicts ---------------------------------------------------------------------------------------------------

    def _all(self) -> list[Lease]:
        """An atomic copy, because the operators' API calls from other threads."""
        return [lease for leases in list(self.by_worker.values()) for lease in list(leases.values())]

    def suspected(self) -> list[Lease]:
        """The attempts that may be hung."""
        return [lease for lease in self.by_job.values() if lease.hang_warning]

    def services(self) -> list[Lease]:
        """The attempts of services. For a gang, that of its first member."""
        return [lease for lease in self.by_job.values() if lease.probe is not None]

    def unmoved(self, now: int, slack_ms: int) -> list[Lease]:
        """Preempted attempts that are still running `slack_ms` after their grace period."""
        return [
            lease
            for lease in self._all()
            if lease.preempt_reason is not None
            and not lease.moves_files
            and now - lease.preempted_at >= lease.grace_ms + slack_ms
        ]

    def lapsed(self, now: int) -> list[LeaseVerdict]:
        """Attempts whose lease has run out."""
        return [v for lease in self._all() if (v := self._lapse(lease, now)) is not None]

    def silent(self, now: int) -> list[Lease]:
        """Attempts that were not renewed for half a lease."""
        return [lease for lease in self._all() if now - lease.renewed_at >= self.lease_ms // 2]

    def next_lapse_ms(self, now: int) -> int | None:
        """The time until the next of the `silent` attempts lapses."""
        left = (lease.renewed_at + self.patience_ms(lease) - now for lease in self.silent(now))
        return min((ms for ms in left if ms > 0), default=None)

    def patience_ms(self, lease: Lease) -> int:
        """How long the worker of an attempt may be silent: a lease, or a tenth of the run time that would be lost, up
        to ten minutes. The run time does not count if others wait for the attempt (`Lease.serves`)."""
        if lease.worker in self.gone or (lease.serves and not lease.lost_after_ms):
            return self.lease_ms
        invested = lease.renewed_at - lease.began_at - lease.safe_ms if lease.began_at is not None else 0
        wanted = lease.lost_after_ms or min(round(invested * INVESTED_SHARE), MOST_PATIENCE_MS)
        return max(self.lease_ms, wanted)

    def _lapse(self, lease: Lease, now: int) -> LeaseVerdict | None:
        silent = now - lease.renewed_at
        if silent < self.lease_ms or silent < self.patience_ms(lease):
            return None
        return LeaseVerdict(
            lease, "lease_lapsed", f"lease lapsed: worker {lease.worker} silent for {span(silent / 1000)}"
        )

    def overdue(self, now_ms: int, slack_ms: int) -> list[LeaseVerdict]:
        """Attempts past their own timeout, `slack_ms` after their worker should have ended them."""
        return [v for lease in self._all() if (v := self._overdue(lease, now_ms, slack_ms)) is not None]

    @staticmethod
    def _overdue(lease: Lease, now_ms: int, slack_ms: int) -> LeaseVerdict | None:
        if not lease.timeout_ms or lease.started_ms is None or lease.moves_files or now_ms < lease.grace_until_ms:
            return None
        over = now_ms - lease.started_ms - lease.timeout_ms - lease.grace_ms - slack_ms
        if over < 0:
            return None
        late = now_ms - lease.started_ms - lease.timeout_ms
        return LeaseVerdict(
            lease, "timeout", f"its time limit of {span(lease.timeout_ms / 1000)} passed {span(late / 1000)} ago"
        )

    def never_started(self, now_ms: int, threshold_ms: int) -> list[LeaseVerdict]:
        """Attempts claimed at least `threshold_ms` ago whose process has not started."""
        return [
            LeaseVerdict(
                lease, "never_started", f"claimed {span((now_ms - lease.claimed_ms) / 1000)} ago and never started"
            )
            for lease in self._all()
            if lease.started_ms is None
            and not lease.moves_files
            and now_ms - lease.claimed_ms >= threshold_ms
            and now_ms >= lease.grace_until_ms
        ]

    def stuck(self, now: int, now_ms: int, threshold_ms: int, slack_ms: int = 0) -> list[LeaseVerdict]:
        """Attempts that have been in progress for at least `threshold_ms` *and* have lapsed, are overdue or are
        inactive. Age alone is not enough, because a healthy training run can take many hours."""
        found: list[LeaseVerdict] = []
        for lease in self._all():
            if now_ms - lease.claimed_ms < threshold_ms:
                continue
            verdict = self._lapse(lease, now) or self._overdue(lease, now_ms, slack_ms)
            # Activity is known only up to the last heartbeat, so the time since then does not count.
            quiet = lease.renewed_at - lease.alive_at
            if verdict is None and not lease.own_limit and quiet >= max(threshold_ms, 1):
                reason = f"no output, progress, CPU or GPU use for {span(quiet / 1000)}"
                verdict = LeaseVerdict(lease, "no_sign_of_life", reason)
            if verdict is not None:
                found.append(verdict)
        return sorted(found, key=lambda v: (v.lease.claimed_ms, v.lease.job))

    def forget(self, worker: str) -> None:
        """Drops what is known of a worker that holds nothing."""
        self.seen_at.pop(worker, None)
        self.seen_ms.pop(worker, None)
        self.notices.pop(worker, None)
        self.unconfirmed.pop(worker, None)
