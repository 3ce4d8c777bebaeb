"""Handles requests to stop this node (signals, ``/admin/shutdown``), and the drain of a spot machine.

A plain request stops the node immediately, and its jobs continue under the runner. A spot notice means that the whole
machine will be reclaimed. It comes from the cloud's metadata service or, with `work.drain_on_sigterm`, as the first
SIGTERM. The node then stops when that is safe (`p2p.loops.departure`) or when the notice expires.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Protocol

from config.settings import WorkerSettings
from coordination.leader.departures import Remaining

log = logging.getLogger("p2p.node")  # operators search the log for this name


class Departure(Protocol):
    remaining: Remaining

    async def leave(self, seconds: float) -> None: ...


class ShutdownRequested(Exception):
    """The request to stop came before this node had started."""


class Shutdown:
    def __init__(self, settings: WorkerSettings) -> None:
        self._settings = settings
        self._requested = asyncio.Event()
        self._deadline: float | None = None  # monotonic; when the machine is reclaimed
        self._at_once = asyncio.Event()  # aborts a drain

    @property
    def requested(self) -> bool:
        return self._requested.is_set()

    def on_notice(self, seconds: float, source: str) -> None:
        """The machine will be reclaimed in `seconds`. Only the first notice counts."""
        if self._deadline is None:
            log.warning("%s: this machine goes away in %g s; handing over its vote, jobs and files", source, seconds)
            self._deadline = time.monotonic() + seconds
            self._requested.set()

    def request(self) -> None:
        """Stops the node, without shortening a drain in progress."""
        self._requested.set()

    def on_sigterm(self) -> None:
        """With `drain_on_sigterm`, the first SIGTERM starts a drain and the second stops the node immediately."""
        if self._settings.drain_on_sigterm and not self.requested:
            self.on_notice(self._settings.notice_seconds, "SIGTERM")
        else:
            self._at_once.set()
        self._requested.set()

    def on_sigint(self) -> None:
        """Stops immediately, because a user at the terminal does not want to wait for a drain."""
        self._at_once.set()
        self._requested.set()

    async def wait(self) -> None:
        await self._requested.wait()

    async def comes_within(self, seconds: float) -> bool:
        """Returns whether a request to stop arrives within this time."""
        try:
            async with asyncio.timeout(seconds):
                await self._requested.wait()
        except TimeoutError:
            return False
        return True

    async def drain(self, departure: Departure) -> None:
        """After a spot notice, waits until the node is safe to stop or the notice expires."""
        if self._deadline is None:
            return
        notice = self._deadline - time.monotonic()
        try:
            async with asyncio.timeout(notice):
                leaving = asyncio.create_task(departure.leave(notice))
                at_once = asyncio.create_task(self._at_once.wait())
                await asyncio.wait({leaving, at_once}, return_when=asyncio.FIRST_COMPLETED)
                if leaving.done():
                    leaving.result()
                else:
                    log.warning("stopping early on a second signal; %s", departure.remaining)
        except TimeoutError:
            log.warning("the notice has expired; %s", departure.remaining)
        finally:
            leaving.cancel()
            at_once.cancel()
            await asyncio.gather(leaving, at_once, return_exceptions=True)
