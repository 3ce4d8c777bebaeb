"""Records which jobs hold this node's GPUs and their utilization (`p2p.worker.gpu.record`).

A job holds its GPUs from its claim until it finishes, even while the node process is down. Utilization is known only
for the time that was observed. Records that cannot be written are retried.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator, Sequence

import apsw

from p2p.loops.base import Loop
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.gpu.accounting import GpuGrant, ownership, utilization
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.gpu.record import HOUR_MS, GpuHourUse, GpuUseLog

INTERVAL_SECONDS = 10.0
WATCHED_MS = 60_000  # a longer gap between iterations counts as unobserved
TIDY_MS = 600_000
MOST_UNSAVED = 20_000
NAME_CHARS = 80
Held = tuple[str, int, str]  # job, attempt, GPU


class GpuRecorderLoop(Loop):
    name = "GpuRecorderLoop"

    def __init__(
        self,
        record: GpuUseLog,
        allocations: Allocations,
        gpus: Callable[[], NodeGpuReading],
        *,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        super().__init__(INTERVAL_SECONDS)
        self._record, self._allocations, self._gpus, self._now_ms = record, allocations, gpus, now_ms
        self._until: dict[Held, int] = {}  # how far each running attempt has been recorded
        self._began_ms = self._turned_ms = now_ms()
        self._tidied_ms = 0
        self._unsaved: list[GpuHourUse] = []

    async def turn(self) -> None:
        allocations, reading, now = self._allocations, self._gpus(), self._now_ms()
        running = [job for job in allocations.jobs.values() if job.gpus and not job.ended]
        ended = [allocations.gave_back.popleft() for _ in range(len(allocations.gave_back))]
        await asyncio.to_thread(self._write, [*ended, *running], allocations.gpu_grants(), reading, now)

    def _write(self, jobs: Sequence[LocalJob], grants: Sequence[GpuGrant], reading: NodeGpuReading, now: int) -> None:
        try:
            until: dict[Held, int] = {}
            self._unsaved += [*self._present(reading, now), *self._held(jobs, grants, reading, now, until)]
            self._turned_ms, self._until = now, until
            if self._unsaved:
                self._record.add(self._unsaved)
                self._unsaved = []
            if now - self._tidied_ms >= TIDY_MS:
                self._record.tidy(now)
                self._tidied_ms = now
        except apsw.Error as error:
            self._unsaved = self._unsaved[-MOST_UNSAVED:]
            self._record.close()  # the next use reopens the database, or recreates it if it is corrupt
            self._failed(error)

    def _present(self, reading: NodeGpuReading, now: int) -> Iterator[GpuHourUse]:
        if not 0 < now - self._turned_ms <= WATCHED_MS:
            return
        for place, gpu in enumerate(reading.gpus):
            index = gpu.index if gpu.index is not None else place
            there = GpuHourUse(
                0, gpu.uuid, "", self._began_ms // 1000, index, "", "", "", "", self._turned_ms, now, 0, 0, 0
            )
            yield from by_hour(there, share=1.0, use=None)

    def _held(
        self,
        jobs: Iterable[LocalJob],
        grants: Sequence[GpuGrant],
        reading: NodeGpuReading,
        now: int,
        until: dict[Held, int],
    ) -> Iterator[GpuHourUse]:
        """Yields the GPU use since the last iteration, and notes in `until` how far each attempt is recorded."""
        owner, granted = ownership(grants), {grant.key: grant for grant in grants}
        places = {gpu.uuid: place if gpu.index is None else gpu.index for place, gpu in enumerate(reading.gpus)}
        for job in jobs:
            spec, name = job.spec, (job.spec.name or "")[:NAME_CHARS]
            end = min(job.gpu_use.ended_ms or now, now)
            for gpu in job.gpus:
                held = (job.id, job.attempt, gpu)
                since = self._until.get(held) or self._known_until(job, gpu) or job.gpus_since_ms or now
                if not job.ended:
                    until[held] = end
                if end <= since:
                    continue
                grant = granted.get(job.key)
                watched = grant is not None and end - since <= WATCHED_MS
                use = utilization(grant._replace(gpus=(gpu,)), reading, owner) if grant and watched else None
                piece = GpuHourUse(
                    0, gpu, job.id, job.attempt, places.get(gpu, 0), name, spec.kind or "",
                    spec.group or "", spec.user or "", since, end, 0, 0, 0,
                )  # fmt: skip
                yield from by_hour(piece, share=float(job.shape["gpu_share"]), use=use)

    def _known_until(self, job: LocalJob, gpu: str) -> int | None:
        """How far the previous node process recorded an attempt that this one adopted."""
        return self._record.known_until(job.id, job.attempt, gpu) if job.gpu_use.given_ms is None else None


def by_hour(piece: GpuHourUse, *, share: float, use: float | None) -> Iterator[GpuHourUse]:
    """Splits `piece` at each full hour. `share` is the fraction of the GPU that was granted, and `use` the utilization
    of the whole GPU in percent, or None if unknown."""
    at = piece.began
    while at < piece.ended:
        hour = at // HOUR_MS
        end = min((hour + 1) * HOUR_MS, piece.ended)
        held = round((end - at) * share)
        busy = 0 if use is None else round((end - at) * min(use / 100, share))
        yield piece._replace(hour=hour, began=at, ended=end, held=held, busy=busy, measured=0 if use is None else held)
        at = end
