"""Follows the metric of attempts that have ``stop_early``, reports their rungs to the leader, and stops the losers.

The leader remembers every value and decision (`coordination.queue.tables.rungs`), so nothing here needs to survive a
restart. While there is no leader, the attempts keep running and their rungs are reported later.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from coordination.causes import STOPPED_EARLY
from coordination.jobs.experiments import direction, halving
from coordination.leader.term.leases import StopNotice
from coordination.queue.commands import Rung
from p2p.features.experiments.metric_watch import MetricWatch, WatchedPoints
from p2p.features.experiments.metrics.points import Point
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.hooks import AttemptHook
from p2p.worker.leader_errors import NO_ANSWER

log = logging.getLogger(__name__)

POLL_SECONDS = 1.0
TOGETHER_SECONDS = 5.0  # values at one step that are closer than this are one report


@dataclass(slots=True)
class _Watched:
    job: LocalJob
    rule: halving.Halving
    read: Callable[[], WatchedPoints]
    answered: int  # the highest rung that the leader has decided; -1 while an earlier attempt may have lost
    lost: bool = False
    stop_by: float | None = None  # monotonic; until then, a save in progress delays its stop
    is_complete: bool = False  # it has exited, and all its values are read


class EarlyStops(AttemptHook):
    """`stop` has the runner stop attempts, and ignores those that have exited or are stopping. `is_saving` blocks."""

    def __init__(
        self,
        metrics: MetricWatch,
        dispatcher: DispatcherClient,
        stop: Callable[[list[StopNotice]], Awaitable[None]],
        is_saving: Callable[[LocalJob], bool],
    ) -> None:
        self._metrics, self._dispatcher, self._stop, self._is_saving = metrics, dispatcher, stop, is_saving
        self._watched: dict[Key, _Watched] = {}
        self._added = asyncio.Event()

    def watch(self, job: LocalJob) -> None:
        if text := job.spec.stop_early:
            rule = halving.parse(text)
            read = self._metrics.follow(job, rule.objective.metric)
            self._watched[job.key] = _Watched(job, rule, read, answered=-1 if job.attempt > 1 else 0)
            self._added.set()

    async def run(self) -> None:
        while True:
            self._added.clear()
            while self._watched:
                await self.poll()
                await asyncio.sleep(POLL_SECONDS)
            await self._added.wait()

    async def poll(self) -> None:
        """An attempt that has exited is followed to its last value, which still counts for the other members."""
        watched = list(self._watched.values())
        try:
            for watch, rungs, trend in await asyncio.to_thread(_new_rungs, watched):
                watch.lost = await self._dispatcher.reach_rungs(*watch.job.key, rungs, trend)
                watch.answered = rungs[-1].reports if rungs else 0
        except NO_ANSWER as error:
            log.info("rungs will be reported again: %s", error)
        else:
            for watch in watched:
                if watch.is_complete or (watch.lost and watch.job.ended):
                    del self._watched[watch.job.key]
        if losers := [watch for watch in watched if watch.lost and not watch.job.is_ending]:
            due = await asyncio.to_thread(list, filter(self._may_stop, losers))
            await self._stop([StopNotice(*watch.job.key, STOPPED_EARLY) for watch in due])

    def _may_stop(self, loser: _Watched) -> bool:
        """Most programs save a checkpoint right after they report, and SIGTERM would truncate it. Blocks."""
        if loser.stop_by is None:
            loser.stop_by = time.monotonic() + loser.job.spec.grace_seconds
        return time.monotonic() >= loser.stop_by or not self._is_saving(loser.job)


def _new_rungs(watched: list[_Watched]) -> list[tuple[_Watched, list[Rung], float]]:
    """What to report, best values first: a poor run passes a rung if it is judged before the others. Blocks."""
    news = []
    for watch in (watch for watch in watched if not watch.lost):
        points, watch.is_complete, lacks_earlier = watch.read()
        rungs = rungs_of(watch.rule, points, lacks_earlier=lacks_earlier, beyond=watch.answered)
        if rungs or watch.answered < 0:
            reached = _reports(points)[: rungs[-1].reports] if rungs else []
            news.append((watch, rungs, direction.trend([points[at].value for at in reached])))
    return sorted(news, key=lambda new: [new[0].rule.objective.rank(rung.value) for rung in new[1]])


def rungs_of(
    rule: halving.Halving, points: Sequence[Point], *, lacks_earlier: bool = False, beyond: int = 0
) -> list[Rung]:
    """The rungs that these values reach, each with the best value until then, or None if the run has diverged."""
    reports = _reports(points)
    earlier = _reports_before([points[at] for at in reports[:2]]) if lacks_earlier else 0
    rungs = []
    for rung in rule.rungs(earlier + len(reports)):
        if rung > max(beyond, earlier):
            values = [point.value for point in points[: reports[rung - earlier - 1] + 1]]
            rungs.append(Rung(rung, float(min(values, key=rule.objective.rank)) if math.isfinite(values[-1]) else None))
    return rungs


def _reports(points: Sequence[Point]) -> list[int]:
    """The position of the first value of each report."""
    return [at for at, point in enumerate(points) if not at or _is_progress(points[at - 1], point)]


def _is_progress(before: Point, point: Point) -> bool:
    """Several ranks may report at one step, but a long step, such as an epoch, may also have several evaluations."""
    return point.step != before.step or (point.value != before.value and point.at - before.at > TOGETHER_SECONDS)


def _reports_before(points: Sequence[Point]) -> int:
    """How many reports earlier attempts made before these, judging by the steps. A resumed run would otherwise be
    compared with runs that have trained for less long."""
    if len(points) < 2 or (interval := points[1].step - points[0].step) <= 0:
        return 0
    return max(round(min(points[0].step / interval, halving.MOST_REPORTS)) - 1, 0)
