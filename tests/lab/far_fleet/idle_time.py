"""Divides the time of live GPUs into busy time and kinds of idle time.

A GPU is *live* whenever its host has power, including while its node starts and while the cluster has no leader. It is
*busy* from the start of a job's process to that process's last step, even if a power cut then discards the work.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from tests.lab.far_fleet.records import Process, Records

AFTER_CUT_SECONDS = 45  # a lease and an election
STEP_SECONDS = 5  # a process that recorded a step this shortly before a power cut ran until the cut
AFTER_BOOT = "after a boot"
AFTER_CUT = "after another host's cut"
NEW_FILES = "between jobs, with new inputs"
SAME_FILES = "between jobs, with known inputs"
NO_NEXT_JOB = "before its own cut or the end"
KINDS = (SAME_FILES, NEW_FILES, AFTER_CUT, AFTER_BOOT, NO_NEXT_JOB)


@dataclass(frozen=True)
class Gap:
    host: str
    start: float
    seconds: float
    kind: str
    unclaimed_seconds: float  # the part before the leader placed the next job
    next_job: str


def live_periods(records: Records, host: str) -> list[tuple[float, float]]:
    outages = [outage for outage in records.outages if outage.host == host and outage.cut < records.end]
    starts = [records.begin, *(outage.boot for outage in outages)]
    ends = [*(outage.cut for outage in outages), records.end]
    return [(start, end) for start, end in zip(starts, ends, strict=True) if start < end]


def live_seconds(records: Records, host: str) -> float:
    return sum(end - start for start, end in live_periods(records, host))


def gaps(records: Records) -> list[Gap]:
    found: list[Gap] = []
    for host in records.hosts:
        for start, end in live_periods(records, host):
            found += _gaps_within(records, host, start, end)
    return found


def _gaps_within(records: Records, host: str, start: float, end: float) -> Iterator[Gap]:
    busy_until = start
    for process in records.processes:
        if process.host != host or process.start >= end:
            continue
        if process.start > busy_until:
            yield _gap(records, host, busy_until, process.start, process)
        busy_until = max(busy_until, process.end)
        if not process.finished and end - process.end < STEP_SECONDS:
            return
    if busy_until < end:
        yield _gap(records, host, busy_until, end, None)


def _gap(records: Records, host: str, start: float, end: float, following: Process | None) -> Gap:
    claims = [event for event in records.events_named("WORK_CLAIMED") if event.fields["worker"] == host]
    if following is None:
        claims = [event for event in claims if event.at >= start]
    else:
        attempt = (following.job, str(following.attempt))
        claims = [event for event in claims if (event.fields["job"], event.fields["attempt"]) == attempt]
    claimed = min([end, *(event.at for event in claims)])
    kind = _kind(records, host, start, following)
    return Gap(host, start, end - start, kind, max(claimed - start, 0), following.job if following else "")


def _kind(records: Records, host: str, start: float, following: Process | None) -> str:
    if any(outage.host == host and outage.boot == start for outage in records.outages):
        return AFTER_BOOT
    if following is None:
        return NO_NEXT_JOB
    if any(start - AFTER_CUT_SECONDS < outage.cut < following.start for outage in records.outages):
        return AFTER_CUT
    known = {process.model for process in records.processes if process.host == host and process.start < start}
    if following.model not in known or following.kind == "training" or following.attempt > 1:
        return NEW_FILES
    return SAME_FILES
