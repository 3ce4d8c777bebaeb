"""Compares what a silent job's threads and GPUs do with what they did while the job made progress. Pure.

Trainers have threads that tick for ever, such as those of tqdm, wandb, Gloo and a DataLoader. A thread therefore counts
as working only if it uses a real share of a core, moves data, or does much more than it used to.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from statistics import median
from typing import Literal

from p2p.worker.gpu.devices import IDLE_BELOW
from p2p.worker.hangs.samples import Counters, JobSample

WORK_SHARE, BUSY_SHARE = 0.03, 0.5  # of a core. A thread that wants more than the second may be spinning
TICK_SECONDS = 0.000_3  # of CPU for each wake. A thread that uses less only ticks, however long it waits for a core
WORK_BYTES_PER_SECOND = 100_000
TIMES_USUAL = 4
TICK = Counters(wakes=1.0, moved_bytes=1_000)  # per second: what a thread without a past may do
SLACK = Counters(cpu_seconds=0.1, wakes=10, moved_bytes=4_096)  # in total, for a rare tick and for rounding
FLAT_SHARE, STEADY_SHARE = 0.05, 0.001  # of the power limit: the spread of a flat draw, and of one that stands still
LOW_SHARE, CAPPED_SHARE = 0.6, 0.75  # of the earlier draw; of the power limit

# stuck: a kernel runs at a low, flat draw, as a collective does while it waits. still: the draw does not move at all.
GpuState = Literal["idle", "stuck", "still", "works", "unknown"]


class ProcessActivity:
    """`earlier` are samples from the time of progress, and `silent` at least two from the silence."""

    def __init__(self, earlier: Sequence[JobSample], silent: Sequence[JobSample]) -> None:
        self._earlier, self._silent = earlier, silent
        self.first, self.last = silent[0], silent[-1]
        self.seconds = self.last.at - self.first.at
        self.has_past = len(earlier) > 1
        self.now = _rates(self.first, self.last)
        self.usual = _rates(earlier[0], earlier[-1]) if self.has_past else {}
        # Per second. The earlier samples miss a thread that ticks more slowly than their span.
        self._unseen_wakes = TIMES_USUAL / (earlier[-1].at - earlier[0].at) if self.has_past else 0.0

    @cached_property
    def busy(self) -> set[int]:
        """The threads that always want a core, even if a loaded host gives them little of one."""
        recent = [sample.threads for sample in self._silent[-3:]]
        return {
            id
            for id, rate in self.now.items()
            if rate.cpu_seconds >= TICK_SECONDS * rate.wakes or rate.cpu_seconds >= BUSY_SHARE
            if rate.cpu_seconds + rate.queued_seconds >= BUSY_SHARE
            or all(id in threads and threads[id].state == "R" for threads in recent)
        }

    def work(self) -> str:
        """What shows that the job advances, or "". Only a probe can tell whether `busy` threads do."""
        if self.first.processes.keys() != self.last.processes.keys():
            return "its processes start and exit"
        if "works" in self.gpus:
            return "its GPU is in use"
        if any(map(self._has_short_lived_work, self.last.processes)):
            return "its processes compute"
        return next(filter(None, map(self._work_of, self.now)), "")

    def _work_of(self, thread: int) -> str:
        now, usual = self.now[thread], self.usual.get(thread)
        allowed = TICK if usual is None else Counters(*(TIMES_USUAL * rate for rate in usual))
        if now.moved_bytes > min(allowed.moved_bytes + SLACK.moved_bytes / self.seconds, WORK_BYTES_PER_SECOND):
            return "it reads or writes data"
        if thread in self.busy:
            return ""
        if now.cpu_seconds >= WORK_SHARE:
            return "its processes compute"
        slack = SLACK.wakes / self.seconds + self._unseen_wakes
        return "one of its threads is more active than usual" if now.wakes > allowed.wakes + slack else ""

    def _has_short_lived_work(self, pid: int) -> bool:
        """Whether threads or children that have exited used the CPU."""
        total = self.last.processes[pid].cpu_seconds - self.first.processes[pid].cpu_seconds
        living = sum(rate.cpu_seconds for id, rate in self.now.items() if self.last.threads[id].pid == pid)
        return total - living * self.seconds >= WORK_SHARE * self.seconds + SLACK.cpu_seconds

    def is_steady(self, thread: int) -> bool:
        """Whether a thread wakes about as often as it used to, which may be never."""
        usual = self.usual.get(thread)
        return usual is not None and self.now[thread].wakes >= usual.wakes / TIMES_USUAL - 1 / self.seconds

    def is_dormant(self, thread: int) -> bool:
        """Whether a thread had no part in the job's progress, and has not run since."""
        usual = self.usual.get(thread)
        if usual is None or usual.wakes:
            return False
        return self._earlier[-1].threads[thread].counters == self.last.threads[thread].counters

    def is_bystander(self, pid: int) -> bool:
        """Whether a process only ever watched, as a launcher does."""
        usual = self.usual.get(pid)
        if usual is None or usual.written_bytes or usual.cpu_seconds >= WORK_SHARE or pid in self.busy:
            return False
        return self.is_dormant(pid) or (self.is_steady(pid) and self.now[pid].wakes > 0)

    @cached_property
    def gpus(self) -> list[GpuState]:
        return [self._gpu_state(index) for index in range(len(self.last.gpus))]

    def earlier_watts(self, gpu: int) -> float:
        return median([sample.gpus[gpu].watts or 0.0 for sample in self._earlier] or [0.0])

    def _gpu_state(self, gpu: int) -> GpuState:
        readings = [sample.gpus[gpu] for sample in self._silent]
        percents = [reading.percent for reading in readings if reading.percent is not None]
        watts = [reading.watts for reading in readings if reading.watts is not None]
        limit = readings[-1].limit_watts or self.earlier_watts(gpu)  # a GB10 has none; the lower figure is stricter
        if len(percents) < len(readings):
            return "unknown"
        if max(percents) < IDLE_BELOW:
            return "idle"
        if min(percents) < IDLE_BELOW or len(watts) < len(readings) or not limit:
            return "works"
        spread = (max(watts) - min(watts)) / limit
        if spread <= FLAT_SHARE and max(watts) <= LOW_SHARE * self.earlier_watts(gpu):
            return "stuck"
        return "still" if spread <= STEADY_SHARE and max(watts) <= CAPPED_SHARE * limit else "works"


def _rates(first: JobSample, last: JobSample) -> dict[int, Counters]:
    """The use per second of each thread that exists at the end."""
    seconds, rates = last.at - first.at, {}
    for id, thread in last.threads.items():
        before = first.threads[id].counters if id in first.threads else Counters()
        rates[id] = Counters(*((new - old) / seconds for new, old in zip(thread.counters, before, strict=True)))
    return rates
