"""A link's send queue, bounded in count and bytes so that a slow peer uses limited memory.

A full control queue drops its oldest payload, which newer heartbeats and votes supersede. A full log queue drops the
new payload, because entries are useful only in order.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import Literal

MiB = 1024 * 1024
BATCH_BYTES = MiB  # payloads are sent together up to this size; a larger one is sent alone
BATCH_COUNT = 256
FRAME_OVERHEAD = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class OutboxLimits:
    """The limits of one queue. An empty queue accepts one payload of any size."""

    count: int
    bytes: int
    drop: Literal["oldest", "newest"]


LIMITS = {
    "control": OutboxLimits(count=1024, bytes=8 * MiB, drop="oldest"),
    "log": OutboxLimits(count=4096, bytes=40 * MiB, drop="newest"),
    # The credit of a tunnel's streams is well below this; a payload that does not fit ends the link, see `tunnel`.
    "tunnel": OutboxLimits(count=1_048_576, bytes=256 * MiB, drop="newest"),
}


class Outbox:
    """`dropped` counts the payloads that were dropped, by `put` or by `clear`."""

    __slots__ = ("_limits", "_queue", "bytes", "dropped")

    def __init__(self, limits: OutboxLimits) -> None:
        self._limits = limits
        self._queue: deque[bytes] = deque()
        self.bytes = 0
        self.dropped = 0

    def __len__(self) -> int:
        return len(self._queue)

    def put(self, payload: bytes) -> bool:
        """Returns False if this payload was dropped."""
        size = len(payload)
        queue, limits = self._queue, self._limits
        while queue and (len(queue) >= limits.count or self.bytes + size > limits.bytes):
            self.dropped += 1
            if limits.drop == "newest":
                return False
            self.bytes -= len(queue.popleft())
        queue.append(payload)
        self.bytes += size
        return True

    def take(self) -> list[bytes]:
        """The next batch, oldest first; empty if the queue is."""
        queue = self._queue
        if not queue:
            return []
        batch = [queue.popleft()]
        size = len(batch[0]) + FRAME_OVERHEAD
        while queue and len(batch) < BATCH_COUNT and size + len(queue[0]) + FRAME_OVERHEAD <= BATCH_BYTES:
            batch.append(queue.popleft())
            size += len(batch[-1]) + FRAME_OVERHEAD
        self.bytes -= size - len(batch) * FRAME_OVERHEAD
        return batch

    def clear(self) -> None:
        self.dropped += len(self._queue)
        self._queue.clear()
        self.bytes = 0
