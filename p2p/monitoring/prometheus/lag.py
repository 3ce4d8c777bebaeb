"""Measures the lag of the event loop, which delays responses, heartbeats and probes, with a timer at 5 Hz."""

from __future__ import annotations

import asyncio
import math

from p2p.system.histograms import Histogram, RecentMaximum
from p2p.system.patient_loop import BEAT_SECONDS, next_beat

PAUSE_SECONDS = 1.0  # if a timer is this late, the process or its machine was paused
LONG_PAUSE_SECONDS = 5.0  # others have noticed it, and may have elected another leader
CATCH_UP_SECONDS = 0.5  # by then everything that arrived during a pause has been read
BOUNDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0)


class LoopLagMeter:
    """`start` and `stop` must be called on the event loop that is measured."""

    def __init__(self) -> None:
        self.lags = Histogram(BOUNDS)
        self.worst = RecentMaximum()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._paused_seconds, self._resumed_at = 0.0, -math.inf
        self._long_pause = (0.0, -math.inf)  # the newest: how long it was, when it ended

    def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._arm()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def worst_seconds(self) -> float:
        """The worst delay of the last minute."""
        return self.worst.look(self._loop.time()) if self._loop is not None else 0.0

    def seconds_in_socket(self) -> float:
        """How long data that is read now may have waited in its socket, because the process was paused."""
        since = self._loop.time() - self._resumed_at if self._loop is not None else math.inf
        return self._paused_seconds + since if since < CATCH_UP_SECONDS else 0.0

    def long_pause(self) -> tuple[float, float]:
        """The duration of the last long pause, and the seconds since it ended (infinite if there was none)."""
        seconds, ended_at = self._long_pause
        return seconds, self._loop.time() - ended_at if self._loop is not None else math.inf

    def _arm(self) -> None:
        assert self._loop is not None
        due = next_beat(self._loop.time() + BEAT_SECONDS / 2)
        self._timer = self._loop.call_at(due, self._fired, due)

    def _fired(self, due: float) -> None:
        assert self._loop is not None
        now = self._loop.time()
        late = max(now - due, 0.0)  # with a coarse clock the timer fires a little early
        self.lags.observe(late)
        self.worst.observe(now, late)
        if late >= PAUSE_SECONDS:
            self._paused_seconds, self._resumed_at = late, now
        if late >= LONG_PAUSE_SECONDS:
            self._long_pause = (late, now)
        self._arm()
