"""Reads the GPUs every few seconds on a dedicated thread, so that a hung driver blocks nothing else.

If a reading misses its deadline, every GPU counts as unhealthy until NVML responds again. So does every GPU while the
`probe` fails, which runs on a second thread, and each GPU that fails the `cuda_check` after it.
"""

from __future__ import annotations

import asyncio
import logging
import math
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import replace

from p2p.worker.gpu.cuda_check import CudaCheck
from p2p.worker.gpu.devices import GpuReading, NodeGpuReading, ProcessInfo
from p2p.worker.gpu.health import GpuHealthTracker
from p2p.worker.gpu.probe import NoVerdict

log = logging.getLogger(__name__)

STOP_SECONDS = 2.0  # how long `stop` waits for a reading in progress
CONFIRM_SECONDS = 1.0  # between readings while a fault is not confirmed
READINGS_PER_PROBE = 6
FIRST_PROBE_SECONDS = 10.0  # a restarted node renews no lease of its running jobs while `start` waits


class _Repeater:
    """Calls `work` on its own thread, periodically and on request. `work` returns the seconds until the next call."""

    def __init__(self, name: str, work: Callable[[], float]) -> None:
        self._work, self._wake, self._lock = work, threading.Event(), threading.Lock()
        self._next: Future[None] = _uncancellable()
        self._stopping = False
        self.thread = threading.Thread(target=self._run, name=name, daemon=True)

    def request(self) -> Future[None]:
        """The future is done after a call that starts later than this request."""
        with self._lock:
            self._wake.set()
            return self._next

    def stop(self) -> None:
        self._stopping = True
        self._wake.set()

    def _run(self) -> None:
        while True:
            with self._lock:
                self._wake.clear()
                this, self._next = self._next, _uncancellable()
            if self._stopping:
                return
            seconds = self._work()
            this.set_result(None)
            self._wake.wait(seconds)


def _uncancellable() -> Future[None]:
    """A future that several tasks can wait for, even if one of them is cancelled."""
    future: Future[None] = Future()
    future.set_running_or_notify_cancel()
    return future


class GpuSampler:
    """`reading` is thread-safe and never blocks."""

    def __init__(
        self,
        read: Callable[[], NodeGpuReading],
        *,
        identify: Callable[[int], ProcessInfo | None] = lambda _pid: None,
        probe: Callable[[], str | None] | None = None,
        cuda: CudaCheck | None = None,
        on_sample: Callable[[], None] = lambda: None,
        interval_seconds: float = 5.0,
        deadline_seconds: float = 10.0,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`read`, `identify` and `on_sample` run on the sampling thread. For `probe`, see `p2p.worker.gpu.probe`."""
        self._read, self._identify, self._probe, self._clock = read, identify, probe, clock
        self._interval, self._deadline = interval_seconds, deadline_seconds
        self._newest = NodeGpuReading(sampled=False)
        self._reading_since: float | None = None  # when the reading in progress started
        self.read_at = -math.inf  # when the last reading started, finished or not
        self._unusable: str | None = None  # the verdict of the last probe
        self._cuda = cuda
        self._health = GpuHealthTracker()
        self._sampler, self._prober = _Repeater("gpu-sampler", self._sample), _Repeater("gpu-probe", self._run_probe)
        self._on_sample = on_sample

    @property
    def late(self) -> str:
        """The error while the driver hangs. It is constant, because each change is sent to the other nodes."""
        return f"NVML has not responded for over {self._deadline:g} s"

    def start(self) -> None:
        """Starts the thread, and waits for the first reading and probe, so that no job gets a GPU that fails them. It
        waits no longer than the deadline, and at most `FIRST_PROBE_SECONDS` for the probe."""
        first, probed, until = self._sampler.request(), self._prober.request(), self._clock() + self._deadline
        self._sampler.thread.start()
        with suppress(TimeoutError):
            first.result(self._deadline)
            if self._prober.thread.is_alive():
                probed.result(min(until - self._clock(), FIRST_PROBE_SECONDS))

    def stop(self) -> bool:
        """Stops the threads, and returns False if a reading hangs. Blocks briefly."""
        self._sampler.stop()
        self._prober.stop()
        if self._sampler.thread.is_alive():
            self._sampler.thread.join(0 if self._is_late() else STOP_SECONDS)
        return not self._sampler.thread.is_alive()

    def poke(self) -> None:
        """Triggers the next reading."""
        self._sampler.request()

    @property
    def reading(self) -> NodeGpuReading:
        """The newest reading; none of its GPUs counts as healthy while the next one hangs."""
        newest, unusable = self._newest, self._unusable
        if self._cuda is not None:
            newest = self._cuda.applied_to(newest)
        if unusable is not None:
            newest = replace(newest, unusable=unusable).all_unhealthy(unusable)
        return newest.all_unhealthy(self.late) if self._is_late() else newest

    async def read_again(self, *, probe: bool = False) -> NodeGpuReading:
        """Waits for a reading, and optionally a probe, that starts after this call. After the deadline it returns the
        newest reading anyway."""
        if not self._is_late():
            if probe and self._cuda is not None:
                self._cuda.request()
            asked = [self._sampler, self._prober] if probe and self._prober.thread.is_alive() else [self._sampler]
            with suppress(TimeoutError):
                async with asyncio.timeout(self._deadline):
                    await asyncio.gather(*(asyncio.wrap_future(asker.request()) for asker in asked))
        return self.reading

    def _is_late(self) -> bool:
        since = self._reading_since
        return since is not None and self._clock() - since >= self._deadline

    def _sample(self) -> float:
        self._reading_since = self.read_at = self._clock()
        try:
            checked = self._health.judge(self._read(), self.read_at)
            newest = replace(checked, gpus=tuple(self._with_owners(gpu) for gpu in checked.gpus))
            if newest.gpus and self._probe is not None and self._prober.thread.ident is None:
                self._newest = newest  # the probe needs its GPUs
                self._prober.thread.start()
        except Exception as error:  # the thread must survive any error
            log.exception("reading the GPUs failed")
            newest = self._newest.all_unhealthy(f"reading the GPUs failed: {type(error).__name__}: {error}")
        self._newest, self._reading_since = newest, None
        self._on_sample()
        is_in_doubt = newest.error is None and not all(fault.is_fatal for fault in newest.faults)
        return min(self._interval, CONFIRM_SECONDS) if is_in_doubt else self._interval

    def _with_owners(self, gpu: GpuReading) -> GpuReading:
        holders = (h if h.process is not None else h._replace(process=self._identify(h.pid)) for h in gpu.holders)
        return replace(gpu, holders=tuple(holders))

    def _run_probe(self) -> float:
        assert self._probe is not None
        try:
            before, self._unusable = self._unusable, self._probe()
            if self._unusable != before:
                self.poke()
        except NoVerdict as error:
            log.warning("cannot check whether new processes can use the GPUs: %s", error)
        if self._unusable is None and self._cuda is not None and self._cuda.run_if_due(self._newest):
            self.poke()
        return self._interval * READINGS_PER_PROBE
