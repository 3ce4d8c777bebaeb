"""Decides the response to the hangs that workers suspect (`p2p.worker.hangs`): a warning, or a restart.

A gang hangs only if all its members do. Reports and warnings are kept with the leases, and a new leader gets them
again. The points at which earlier attempts hung are in the job's history.
"""

from __future__ import annotations

import zlib
from collections import OrderedDict
from collections.abc import Sequence
from typing import Any, NamedTuple

from coordination import causes
from coordination.job_warnings import MAY_HANG, first_of
from coordination.jobs.records import JobRecord
from coordination.jobs.spelling import spelling_of
from coordination.leader.core import LeaderCore
from coordination.leader.retrying.attempt_ends import failure_of
from coordination.leader.retrying.retry_decision import RetryDecision, decide
from coordination.leader.term.leases import AttemptId, HangReport, Lease
from coordination.queue import commands as c
from coordination.reads.retry_facts import JobStanding
from coordination.wording import span

FRESH_MS = 15_000  # a member whose report is older counts as unreachable
MOST_RESTARTS = 2  # in a row at the same point
MOST_CHARS = 1_500  # of evidence
REMEMBERED = 10_000  # restarts, and jobs' longest silences


class HangAnswer(NamedTuple):
    is_incomplete: bool = False  # the attempt is over, or a member of its gang has not reported
    progress_age_seconds: float | None = None  # of any member
    longest_seconds: float = 0.0  # the longest silence of any attempt
    restart: str = ""  # the evidence, if the worker must kill the attempt


class _Restart(NamedTuple):
    cause: str
    error: str
    renews: bool


class Hangs:
    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self._restarts: OrderedDict[AttemptId, _Restart] = OrderedDict()
        self._longest: OrderedDict[str, float] = OrderedDict()

    async def receive(self, worker: str, reports: Sequence[HangReport]) -> list[HangAnswer]:
        self._leader.check_leads()
        self._leader.note_contact(worker)
        return [await self._answer(worker, report) for report in reports]

    def explained(self, item: c.AttemptDone) -> c.AttemptDone:
        """A member of a hung gang may crash when another is killed, and report that first."""
        has_crashed = not item.ok and item.cause == "exit"
        restart = self._restarts.get(AttemptId(item.id, item.attempt)) if has_crashed else None
        return item if restart is None else item._replace(cause=causes.HUNG, error=restart.error)

    def with_details(self, item: c.AttemptDone) -> c.AttemptDone:
        """Adds the length and the point of a hang to the cause that the job's history keeps."""
        restart = self._restarts.get(AttemptId(item.id, item.attempt)) if item.cause == causes.HUNG else None
        return item if restart is None else item._replace(cause=restart.cause)

    def as_promised(self, ruling: c.Ruling) -> c.Ruling:
        """A job that was killed for a restart gets its next attempt, whatever its worker has reported since."""
        restart = self._restarts.get(AttemptId(ruling.id, ruling.attempt))
        return ruling if restart is None else ruling._replace(renews=ruling.renews or restart.renews, is_last=False)

    async def _answer(self, worker: str, report: HangReport) -> HangAnswer:
        leases, now = self._leader.leases, self._leader.clock.mono_ms()
        if (restart := self._restarts.get(AttemptId(report.job, report.attempt))) is not None:
            return HangAnswer(restart=restart.error)
        if (lease := leases.of_attempt(worker, report.job, report.attempt)) is None:
            return HangAnswer(is_incomplete=True)
        lease.hang_report, lease.hang_reported_at = report, now
        if report.longest_seconds > self._longest.get(report.job, 0.0):
            _remember(self._longest, report.job, report.longest_seconds)
        members, first = leases.members(report.job), leases.by_job[report.job]
        fresh = [
            (member, member.hang_report)
            for member in members
            if member.hang_report and now - member.hang_reported_at < FRESH_MS
        ]
        if len(fresh) < len(members) or not all(said.evidence for _, said in fresh):
            first.hang_warning = ""
        elif error := await self._respond(first, fresh):
            return HangAnswer(restart=error)
        ages = [
            said.progress_age_seconds + (now - member.hang_reported_at) / 1000
            for member, said in fresh
            if said.progress_age_seconds is not None
        ]
        return HangAnswer(len(fresh) < len(members), min(ages, default=None), self._longest.get(report.job, 0.0))

    async def _respond(self, first: Lease, members: list[tuple[Lease, HangReport]]) -> str:
        """Warns of a suspected attempt, or orders its restart and returns the evidence."""
        reports = sorted((report for _, report in members), key=lambda report: report.rank)
        silent_seconds = min(report.silent_seconds for report in reports)
        evidence = f"no progress for {span(silent_seconds)}: {_evidence(members)[:MOST_CHARS]}"
        record, jobs = await self._leader.ask(
            lambda reader: (reader.job(first.job, history=False), reader.standings([first.job]))
        )
        if record is None or first.job not in jobs or self._leader.leases.by_job.get(first.job) is not first:
            return ""
        job, point = jobs[first.job], _point(jobs[first.job], reports)
        killed = c.AttemptDone(first.job, first.attempt, first.worker, False, None, None, None, True, 0, causes.HUNG)
        decision = decide(failure_of(self._leader, killed, job))
        doubt = next((report.doubt[:MOST_CHARS] for report in reports if report.doubt), "")
        if obstacle := doubt or _obstacle(record, job, point, decision):
            is_new = not first.hang_warning
            first.hang_warning = f"{MAY_HANG.prefix}{evidence}. It is not restarted, because {obstacle}"
            if is_new:
                await self._notify(record, first.hang_warning, is_restart=False)
            return ""
        first.hang_warning = f"{MAY_HANG.prefix}{evidence}. It is being restarted"
        restart = _Restart(causes.hung(causes.Hang(round(silent_seconds), point)), evidence, decision.ruling.renews)
        _remember(self._restarts, AttemptId(first.job, first.attempt), restart)
        await self._notify(record, first.hang_warning, is_restart=True)
        return evidence

    async def _notify(self, record: JobRecord, text: str, *, is_restart: bool) -> None:
        if record.get("notify"):
            await self._leader.propose(
                c.NoteHang(self._leader.now_ms(), record["id"], record["attempt"], text, is_restart)
            )


def _point(job: JobStanding, reports: list[HangReport]) -> str:
    """Identifies how far an attempt has come. One that has advanced is at a point of its own, whatever it printed."""
    position = f"attempt {job.attempt}" if job.has_advanced else "".join(report.point for report in reports)
    return f"{zlib.crc32(position.encode()):08x}"


def _obstacle(record: JobRecord, job: JobStanding, point: str, decision: RetryDecision) -> str:
    """Why a job that certainly hangs is not restarted, or ""."""
    if record["on_hang"] == "warn":
        return f"it has {spelling_of(record).option('--on-hang', 'warn')}"
    has_saved = (record["snapshot"] and record["snapshot"]["files"]) or record["checkpoints"] or record["checkpoint"]
    if record["on_hang"] == "resume" and not has_saved:
        return "it has no snapshot to resume from"
    hangs = filter(None, (causes.hang_in(retry.cause) for retry in job.retries[-MOST_RESTARTS:]))
    if sum(hang.point == point for hang in hangs) == MOST_RESTARTS:
        return "it was restarted at the same point twice"
    return "" if decision.is_retried else decision.ruling.ending or "it has no attempt left"


def _evidence(members: list[tuple[Lease, HangReport]]) -> str:
    """In a gang, the members that are not in the collective keep the others waiting."""
    if not members[0][0].gang:
        return members[0][1].evidence
    members = sorted(members, key=lambda member: member[1].rank)
    outside = [member for member in members if not member[1].in_collective]
    (lease, report), *others = outside or members
    name = f"rank {report.rank} on {lease.worker}"
    if not outside:
        return f"all ranks wait in a collective. On {lease.worker}, {report.evidence}"
    if len(outside) == len(members):
        return f"no rank advances. On {lease.worker}, {report.evidence}"
    more = first_of([f"rank {said.rank} on {member.worker}" for member, said in others])
    return f"{name} is not in the collective in which the others wait{more and f' (nor is {more})'}: {report.evidence}"


def _remember(table: OrderedDict[Any, Any], key: object, value: object) -> None:
    table[key] = value
    if len(table) > REMEMBERED:
        table.popitem(last=False)
