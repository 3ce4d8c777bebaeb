"""Reads the GPUs every few seconds on a dedicated thread, so that a hung driver blocks nothing else.

If a reading misses its deadline, every GPU counts as unhealthy until NVML responds again.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from dataclasses import replace

from p2p.worker.gpu.devices import Gpu, Health, ProcessInfo, Reading

log = logging.getLogger(__name__)

STOP_SECONDS = 2.0  # how long `stop` waits for a reading in progress


class GpuSampler:
    """`reading` is thread-safe and never blocks."""

    def __init__(
        self,
        read: Callable[[], Reading],
        *,
        identify: Callable[[int], ProcessInfo | None] = lambda _pid: None,
        interval_seconds: float = 5.0,
        deadline_seconds: float = 10.0,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`read` and `identify` are called on the sampling thread."""
        self._read, self._identify, self._clock = read, identify, clock
        self._interval, self._deadline = interval_seconds, deadline_seconds
        self._newest = Reading(sampled=False)
        self._reading_since: float | None = None  # when the reading in progress started
        self._health = Health()
        self._wake, self._first = threading.Event(), threading.Event()
        self._stopping = False
        self._thread: threading.Thread | None = None
        self.on_sample: Callable[[], None] = lambda: None  # called after each reading, on the sampling thread

    @property
    def late(self) -> str:
        """The error while the driver hangs. It is constant, because each change is sent to the other nodes."""
        return f"NVML has not responded for over {self._deadline:g} s"

    def start(self) -> None:
        """Starts the thread, and waits for the first reading or its deadline."""
        self._thread = threading.Thread(target=self._run, name="gpu-sampler", daemon=True)
        self._thread.start()
        self._first.wait(self._deadline)

    def stop(self) -> bool:
        """Stops the thread, and returns False if it hangs. Blocks briefly."""
        self._stopping = True
        self._wake.set()
        if self._thread is None:
            return True
        self._thread.join(0 if self._is_late() else STOP_SECONDS)
        return not self._thread.is_alive()

    def poke(self) -> None:
        """Triggers the next reading."""
        self._wake.set()

    @property
    def reading(self) -> Reading:
        """The newest reading; none of its GPUs counts as healthy while the next one hangs."""
        newest = self._newest
        return newest.all_unhealthy(self.late) if self._is_late() else newest

    def _is_late(self) -> bool:
        since = self._reading_since
        return since is not None and self._clock() - since >= self._deadline

    def _run(self) -> None:
        while not self._stopping:
            self._reading_since = self._clock()
            try:
                newest = self._check(self._read())
            except Exception as error:  # the thread must survive any error
                log.exception("reading the GPUs failed")
                newest = self._newest.all_unhealthy(f"reading the GPUs failed: {type(error).__name__}: {error}")
            self._newest, self._reading_since = newest, None
            self._first.set()
            self.on_sample()
            self._wake.wait(self._interval)
            self._wake.clear()

    def _check(self, reading: Reading) -> Reading:
        checked = self._health.judge(reading)
        return replace(checked, gpus=tuple(self._with_owners(gpu) for gpu in checked.gpus))

    def _with_owners(self, gpu: Gpu) -> Gpu:
        holders = (h if h.process is not None else h._replace(process=self._identify(h.pid)) for h in gpu.holders)
        return replace(gpu, holders=tuple(holders))
