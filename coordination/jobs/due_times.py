"""When a cron expression is due, through daylight saving time and corrected clocks. Pure except for the zone database.

`cronsim` only lists the local times that match. Its own conversion can return a time in the past during a repeated
hour, so this module converts them. The rules are those of Debian's cron: a fixed time that is skipped is due at the
change, a repeated one is due once, and an expression whose minute or hour starts with ``*`` follows the clock.
"""

from __future__ import annotations

from datetime import datetime, timedelta, tzinfo

from cronsim import CronSim

# After a step back of the clock, a schedule waits for up to one period, within these limits, instead of repeating runs.
LEAST_WAITED_MS = 5 * 60_000
MOST_WAITED_MS = 3 * 3_600_000
_DAY_SECONDS = 86_400


def due_after(cron: str, zone: tzinfo, now_ms: int) -> int:
    """The first due time that is later than `now_ms`, in unix milliseconds; 0 = never."""
    now = now_ms // 1000
    follows_clock = any(field.startswith("*") for field in cron.split()[:2])
    # If the local time is about to go back, times that it has already shown come again.
    start = min(_local(now, zone), _local(now + _DAY_SECONDS, zone) - timedelta(days=1))
    candidates: list[int] = []
    for local in CronSim(cron, start):
        moments = _moments(local, zone) if follows_clock else [_first_moment(local, zone)]
        candidates += [moment for moment in moments if moment > now]
        if moments and moments[0] > now:
            break
    return min(candidates, default=0) * 1000


def corrected(cron: str, zone: tzinfo, due_ms: int, now_ms: int, *, has_run: bool) -> int:
    """The due time that should be stored instead of `due_ms`, which a clock that was ahead may have chosen."""
    first = due_after(cron, zone, now_ms)
    if not 0 < first < due_ms:
        return due_ms
    waited_ms = min(max(due_after(cron, zone, first) - first, LEAST_WAITED_MS), MOST_WAITED_MS)
    return due_ms if has_run and due_after(cron, zone, now_ms + waited_ms) >= due_ms else first


def _local(moment: int, zone: tzinfo) -> datetime:
    return datetime.fromtimestamp(moment, zone).replace(tzinfo=None, fold=0)


def _moments(local: datetime, zone: tzinfo) -> list[int]:
    """The unix times at which the zone's clocks show this time: none, one or two."""
    readings = {round(local.replace(tzinfo=zone, fold=fold).timestamp()) for fold in (0, 1)}
    return sorted(moment for moment in readings if _local(moment, zone) == local)


def _first_moment(local: datetime, zone: tzinfo) -> int:
    """When the zone's clocks first show this time or a later one."""
    while not (moments := _moments(local, zone)):
        local += timedelta(minutes=1)
    return moments[0]
