"""What workers report about their attempts beside heartbeats: metrics, stored logs, rungs, pins, and resumption.

Every call is safe to repeat. Live metrics are kept with the leases, and the other reports are journaled.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from config.credentials import masked_text
from coordination import job_warnings
from coordination.errors import Refused
from coordination.job_warnings import JobWarning
from coordination.jobs.experiments import halving
from coordination.jobs.limits import MAX_JOB_BYTES
from coordination.jobs.values.images import Pin
from coordination.leader.attempts import attempt_notes
from coordination.leader.core import LeaderCore
from coordination.leader.submitting import image_tags
from coordination.queue import commands as c
from coordination.queue.tables import url_pins
from coordination.queue.tables.logs import EMPTY
from coordination.queue.tables.resume_checks import merged
from coordination.queue.tables.url_pins import UrlPin
from coordination.reads.progress import BarProgress
from coordination.reads.reader import QueueReader
from coordination.reads.resume_warnings import MOST_CHARS

MOST_RUNGS = 64
_ROOT = re.compile(r"[0-9a-f]{64}")


class LiveMetrics(NamedTuple):
    job: str
    attempt: int
    summary: bytes | None  # see `metric_summary.packed`
    warnings: tuple[str, ...]  # the messages of `details`, for a leader of 0.6.0
    details: list[JobWarning] | None = None
    bar: BarProgress | None = None


class AttemptReports:
    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader

    async def note_metrics(self, items: Sequence[LiveMetrics]) -> None:
        for item in items:
            lease = self._leader.leases.by_job.get(item.job)
            if lease is not None and lease.attempt == item.attempt:
                lease.metrics = item.summary
                lease.metric_warnings = item.details if job_warnings.are_valid(item.details) else []
                lease.bar = item.bar if item.bar is not None and item.bar.is_valid else None
                lease.bar_at = self._leader.clock.mono_ms()

    def live_metrics(self) -> dict[int, bytes]:
        """The `live` argument of `summaries_between`, by job number."""
        return {lease.seq: lease.metrics for lease in self._leader.leases.by_job.values() if lease.metrics is not None}

    async def keep_logs(self, worker: str, root: str, items: Sequence[c.AttemptLog]) -> None:
        """Raises Refused (422) if no voter could apply it."""
        self._leader.check_leads()
        if root != EMPTY and not _ROOT.fullmatch(root):
            raise Refused(422, "must be 64 hexadecimal digits", field="root")
        if not all(map(_is_valid_log, items)):
            raise Refused(422, "each must be a job id, four non-negative 63-bit integers and a flag", field="items")
        await self._leader.propose(c.KeepLogs(self._leader.now_ms(), tuple(items), worker, root))

    async def reach_rungs(self, job: str, attempt: int, values: Sequence[c.Rung], trend: float | None = None) -> bool:
        """Returns whether the job must stop. Raises Refused (422) if no voter could apply the entry.
        `trend` is that of the reports up to the last of these rungs."""
        self._leader.check_leads()
        if len(values) > MOST_RUNGS or not all(map(_is_valid_rung, values)):
            raise Refused(422, "each must be a positive number of reports, and a finite number or null", field="values")
        if trend is not None and not (type(trend) is float and -1 <= trend <= 1):
            raise Refused(422, "must be a number from -1 to 1, or null", field="trend")
        record = await self._leader.ask(lambda reader: reader.job(job, history=False))
        if record is None or record["attempt"] != attempt or not record["stop_early"]:
            return False
        rule = halving.parse(record["stop_early"])
        if rule.is_disabled:
            return False
        metric, highest = rule.objective.metric, rule.objective.maximize
        command = c.ReachRungs(self._leader.now_ms(), tuple(values), job, attempt, metric, highest, rule.factor)
        if rule.is_guessed:
            command = replace(command, is_guessed=True, trend=trend)
        return bool(await self._leader.propose(command))

    async def note_resume(
        self, job: str, attempt: int, arguments: Sequence[str], warnings: str, details: list[JobWarning] | None = None
    ) -> None:
        """Records the arguments of `resume_with` that an attempt is about to get. Raises Refused (422) if it is
        too large."""
        self._leader.check_leads()
        if sum(map(len, (*arguments, warnings))) > MAX_JOB_BYTES:
            raise Refused(422, "are longer than a job may be", field="arguments")
        valid = details if job_warnings.are_valid(details) else None
        details = valid and [job_warnings.masked(warning, masked_text) for warning in valid]
        shown = tuple(map(masked_text, arguments))
        note = c.NoteResume(self._leader.now_ms(), job, attempt, shown, masked_text(warnings), details)
        await self._leader.propose(note)

    async def note_attempts(self, worker: str, clock_ms: int, items: Sequence[attempt_notes.WorkerNote]) -> None:
        """See `attempt_notes.from_worker`."""
        await attempt_notes.from_worker(self._leader, worker, clock_ms, items)

    async def pin_image(self, job: str, attempt: int, pulled: Pin | None, replaces: bool) -> Pin | None:
        """See `image_tags.pin`."""
        return await image_tags.pin(self._leader, job, attempt, pulled, replaces=replaces)

    async def pin_url(self, job: str, attempt: int, url: str, found: UrlPin | None) -> UrlPin | None:
        """The content that this job must get for one of its inputs, or None if it has none yet. `found` becomes that
        content if it is the first. Raises Refused (422) if it is invalid."""
        leader = self._leader
        leader.check_leads()
        if found is not None and not found.is_valid():
            raise Refused(422, "must have the digest of a tree and a short mark", field="found")
        owner = await leader.ask(lambda reader: reader.urls.owner(job, url))
        if owner is None:
            return None
        pinned = await leader.ask(lambda reader: reader.urls.pinned(owner, url))
        if pinned is not None or found is None or not leader.voters().are_upgraded:
            return pinned
        await leader.propose(c.PinUrl(leader.now_ms(), owner, url_pins.key_of(url), *found))
        return await leader.ask(lambda reader: reader.urls.pinned(owner, url))

    async def keep_resume_checks(self, items: Sequence[c.ResumeCheck]) -> None:
        """Records whether attempts resumed. Raises Refused as `keep_logs` does."""
        self._leader.check_leads()
        if not all(map(_is_valid_check, items)):
            raise Refused(422, "each must have two attempt numbers, a flag and four short texts", field="items")
        if news := await self._leader.ask(lambda reader: tuple(_news(reader, items))):
            await self._leader.propose(c.KeepResumeChecks(self._leader.now_ms(), news))


def _news(reader: QueueReader, items: Sequence[c.ResumeCheck]) -> Iterator[c.ResumeCheck]:
    """The reports that change something. Most members of a large gang report the same."""
    for item in items:
        known = reader.resume_check(item.id, item.attempt)
        if merged(known, item) != known and (record := reader.job(item.id, history=False)):
            is_known = record.get("resume_with") and record["attempt"] == item.attempt
            yield item._replace(got_arguments=bool(record.get("resumed_with")) if is_known else None)


def _is_valid_log(item: c.AttemptLog) -> bool:
    for number in (item.attempt, item.rank, item.size, item.at_ms):
        if type(number) is not int or not 0 <= number < 1 << 63:
            return False
    return isinstance(item.id, str) and isinstance(item.final, bool)


def _is_valid_rung(rung: c.Rung) -> bool:
    is_number = rung.value is None or (type(rung.value) is float and math.isfinite(rung.value))
    return is_number and type(rung.reports) is int and 0 < rung.reports < 1 << 63


def _is_valid_check(item: c.ResumeCheck) -> bool:
    texts, numbers = (item.id, item.saved, item.steps, item.checkpoint), (item.attempt, item.restored_from)
    return (
        isinstance(item.has_read, bool)
        and all(isinstance(text, str) and len(text) <= MOST_CHARS for text in texts)
        and all(type(number) is int and 0 <= number < 1 << 63 for number in numbers)
    )
