"""Sends the ``checkpoint.json`` of running jobs to the journal, so that it survives the loss of their machine.

A new and complete checkpoint is sent at most about once a minute, and for a gang only that of rank 0. The final
checkpoint is sent with the result (`p2p.worker.lifecycle.results`).
"""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from coordination.queue.commands import Began
from p2p.job_folder.folder_layout import CHECKPOINT_FILE
from p2p.job_folder.small_files import MAX_CHECKPOINT_BYTES, read_json
from p2p.worker.attempt.local_job import Key, LocalJob

log = logging.getLogger(__name__)

INTERVAL_SECONDS = 60.0
TOGETHER_SECONDS = 30.0  # this long after its last checkpoint, a job may join the journal entry of one that is due
BATCH_BYTES = 4 << 20  # in one journal entry; the rest follows in the next one
Stamp = tuple[int, int, int]


@dataclass(slots=True)
class _Sent:
    """The newest checkpoint of one attempt that the leader has."""

    body: bytes | None  # the newest one in the journal; at first the one that the previous attempt left
    at: float | None = None  # when it was sent; None if this attempt has sent none
    seen: Stamp | None = None  # the version of the file that is read again only once per interval
    bad: Stamp | None = None  # the version of the file that could not be read
    read_at: float = 0.0


class _Checkpoint(NamedTuple):
    job: LocalJob
    body: bytes
    stamp: Stamp


class Checkpoints:
    """`send` writes checkpoints to the journal, and raises on failure."""

    def __init__(self, send: Callable[[tuple[Began, ...]], Awaitable[None]], clock: Callable[[], float]) -> None:
        self._send, self._clock = send, clock
        self._sent: dict[Key, _Sent] = {}

    def due(self, jobs: Iterable[LocalJob]) -> list[_Checkpoint]:
        """The checkpoints that should be sent now. Blocks."""
        now = self._clock()
        running = [job for job in jobs if job.is_running and not job.rank]
        self._sent = {job.key: self._sent.get(job.key) or _Sent(_inherited(job)) for job in running}
        found = {job.key: checkpoint for job in running if (checkpoint := self._read(job, now)) is not None}
        if not any(self._is_due(key, now, INTERVAL_SECONDS) for key in found):
            return []
        chosen: list[_Checkpoint] = []
        size = 0
        for checkpoint in found.values():
            size += len(checkpoint.body)
            if chosen and size > BATCH_BYTES:
                break
            chosen.append(checkpoint)
        return chosen

    def _is_due(self, key: Key, now: float, seconds: float) -> bool:
        at = self._sent[key].at
        return at is None or now - at >= seconds

    def _read(self, job: LocalJob, now: float) -> _Checkpoint | None:
        sent, path = self._sent[job.key], job.folder / CHECKPOINT_FILE
        stamp = _stamp(path)
        if stamp is None or not self._is_due(job.key, now, TOGETHER_SECONDS):
            return None
        if stamp == sent.seen and now - sent.read_at < INTERVAL_SECONDS:  # a write may leave the stamp unchanged
            return None
        sent.read_at = now
        try:
            body = read_json(path, MAX_CHECKPOINT_BYTES)
        except ValueError as problem:
            # A file that is unchanged and still invalid is not half-written, so the problem is reported.
            if sent.bad == stamp != sent.seen:
                log.warning("job %s, attempt %d: its checkpoint is rejected: %s", *job.key, problem)
                job.heartbeat.checkpoint_problem, sent.seen = str(problem), stamp
            sent.bad = stamp
            return None
        if body is None or _stamp(path) != stamp:
            return None  # being written
        job.heartbeat.checkpoint_problem, body = "", job.mask.json(body)
        if body == sent.body:
            sent.seen = stamp
            return None
        return _Checkpoint(job, body, stamp)

    async def send(self, checkpoints: list[_Checkpoint]) -> None:
        """If this raises, the checkpoints remain due."""
        await self._send(
            tuple(
                Began(*checkpoint.job.key, checkpoint.job.started_ms or 0, checkpoint.body)
                for checkpoint in checkpoints
            )
        )
        now = self._clock()
        for checkpoint in checkpoints:
            self._sent[checkpoint.job.key] = _Sent(checkpoint.body, now, checkpoint.stamp, read_at=now)


def _inherited(job: LocalJob) -> bytes | None:
    left = job.spec.checkpoint
    return None if left is None else json.dumps(left, separators=(",", ":")).encode()


def _stamp(path: Path) -> Stamp | None:
    try:
        status = path.lstat()
    except OSError:
        return None
    return (status.st_mtime_ns, status.st_size, status.st_ino)
