"""Measures how fast data arrives from each node, across all downloads of this process. Thread-safe.

Time counts only while a response is being read, so a pause or the reuse of local parts does not lower a rate. A
bandwidth limit does, as it will for the next download. Concurrent responses from one node add up. Nodes that send at
the same time share the receiver's link, so each is charged its share of that time.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

LEAST_BYTES = 1 << 20  # a shorter response shows the delay instead of the rate
GAP_SECONDS = 1.0  # after a longer pause, the measurement starts again
REPORT_SECONDS = 1.0
WINDOW_SECONDS = 8.0  # older data loses weight, so that a change shows


@dataclass
class _Flow:
    active_at: float
    reported_at: float
    responses: int = 0
    size_bytes: int = 0
    seconds: float = 0.0


class RateMeter:
    """`report` gets a node, bytes and seconds: during a response, and when it is complete or has failed."""

    def __init__(
        self,
        report: Callable[[str, int, float], None] = lambda node, size_bytes, seconds: None,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self._report = report
        self._now = now
        self._lock = threading.Lock()
        self._flows: dict[str, _Flow] = {}

    @contextmanager
    def receiving(self, node: str, expected_bytes: int) -> Iterator[Callable[[int], None]]:
        """Surrounds the reading of a response. Yields a function that counts its bytes."""
        if expected_bytes < LEAST_BYTES:
            yield lambda size_bytes: None
            return
        with self._lock:
            now = self._advance()
            flow = self._flows.setdefault(node, _Flow(now, now))
            flow.active_at = now
            flow.responses += 1
        try:
            yield partial(self._count, node, flow)
        finally:
            with self._lock:
                self._advance()
                flow.responses -= 1
                self._report(node, flow.size_bytes, flow.seconds)

    def current(self, node: str) -> tuple[int, float]:
        """The bytes and seconds of the measurement that is running or has just finished, or zeros."""
        with self._lock:
            self._advance()
            flow = self._flows.get(node)
            return (0, 0.0) if flow is None else (flow.size_bytes, flow.seconds)

    def _count(self, node: str, flow: _Flow, size_bytes: int) -> None:
        with self._lock:
            now = self._advance()
            flow.size_bytes += size_bytes
            if now - flow.reported_at >= REPORT_SECONDS:
                flow.reported_at = now
                self._report(node, flow.size_bytes, flow.seconds)
            if flow.seconds > 2 * WINDOW_SECONDS and flow.size_bytes > 2 * LEAST_BYTES:
                flow.seconds /= 2
                flow.size_bytes //= 2

    def _advance(self) -> float:
        """Charges the time since the last call, and returns the current time."""
        now = self._now()
        active = [flow for flow in self._flows.values() if flow.responses]
        for flow in active:
            flow.seconds += (now - flow.active_at) / len(active)
            flow.active_at = now
        self._flows = {node: flow for node, flow in self._flows.items() if now - flow.active_at <= GAP_SECONDS}
        return now
