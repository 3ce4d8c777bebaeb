"""Sends the checkpoints of running jobs to the journal, so that they survive the death of their machine.

Decides which ``checkpoint.json`` is sent, and when: one that is new and complete, of a gang only its first member's,
and after the first one of an attempt at most about once a minute. What a job leaves when it ends travels with its
result (`attempt_results`).
"""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from coordination.queue.commands import Began
from p2p.worker.allocations import CHECKPOINT_FILE, MAX_CHECKPOINT_BYTES, Key, LocalJob, read_json

log = logging.getLogger(__name__)

INTERVAL_SECONDS = 60.0
TOGETHER_SECONDS = 30.0  # after its last one, a job joins another that is due: one journal entry for both
BATCH_BYTES = 4 << 20  # in one journal entry; the rest follows in the next one
Stamp = tuple[int, int, int]


@dataclass(slots=True)
class _Sent:
    """The newest checkpoint of one attempt that the leader has."""

    body: bytes | None  # the newest one in the journal; at first the one that the previous attempt left
    at: float | None = None  # when it was sent, in seconds of the clock; None: this attempt has sent none yet
    seen: Stamp | None = None  # the version of the file that need not be read again
    bad: Stamp | None = None  # the version of the file that could not be read


class _Checkpoint(NamedTuple):
    job: LocalJob
    body: bytes
    stamp: Stamp


class Checkpoints:
    """The checkpoints of all attempts on this node. The `send` that it is given writes some to the journal, and raises
    if that failed."""

    def __init__(self, send: Callable[[tuple[Began, ...]], Awaitable[None]], clock: Callable[[], float]) -> None:
        self._send, self._clock = send, clock
        self._sent: dict[Key, _Sent] = {}

    def due(self, jobs: Iterable[LocalJob]) -> list[_Checkpoint]:
        """The checkpoints that should be sent now. Blocks."""
        now = self._clock()
        running = [job for job in jobs if job.started_ms is not None and not job.ended and not job.rank]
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
        if stamp is None or stamp == sent.seen or not self._is_due(job.key, now, TOGETHER_SECONDS):
            return None
        try:
            body = read_json(path, MAX_CHECKPOINT_BYTES)
        except ValueError as problem:
            # A file that is still invalid at the second look is not half-written: the progress carries the problem.
            if sent.bad == stamp != sent.seen:
                log.warning("job %s, attempt %d: its checkpoint is not taken: %s", *job.key, problem)
                job.checkpoint_problem, sent.seen = str(problem), stamp
            sent.bad = stamp
            return None
        if body is None or _stamp(path) != stamp:
            return None  # being written
        job.checkpoint_problem = ""
        if body == sent.body:
            sent.seen = stamp
            return None
        return _Checkpoint(job, body, stamp)

    async def send(self, checkpoints: list[_Checkpoint]) -> None:
        """Raises what the leader's dispatcher raises; then they remain due."""
        await self._send(tuple(Began(*each.job.key, each.job.started_ms or 0, each.body) for each in checkpoints))
        now = self._clock()
        for each in checkpoints:
            self._sent[each.job.key] = _Sent(each.body, now, each.stamp)


def _inherited(job: LocalJob) -> bytes | None:
    left = job.description.get("checkpoint")
    return None if left is None else json.dumps(left, separators=(",", ":")).encode()


def _stamp(path: Path) -> Stamp | None:
    """Identifies a version of the file: it stays the same until the file is written again."""
    try:
        status = path.lstat()
    except OSError:
        return None
    return (status.st_mtime_ns, status.st_size, status.st_ino)
