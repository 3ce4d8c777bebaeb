"""Requests to stop this node (signals, ``/admin/shutdown``), and the drain before it stops on a spot machine.

A plain request stops the node immediately; its jobs continue under the runner. A spot notice means that the whole
machine is taken away. It comes from the cloud's metadata service or, with `work.drain_on_sigterm`, as the first
SIGTERM. The node then stops when it is safe to (`p2p.loops.departure`), or when the notice is over.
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
    """The requests to stop that one node has received. Belongs to the event loop."""

    def __init__(self, settings: WorkerSettings) -> None:
        self._settings = settings
        self._requested = asyncio.Event()
        self._deadline: float | None = None  # monotonic: when the machine is taken away
        self._at_once = asyncio.Event()  # set: the jobs here get no more time

    @property
    def requested(self) -> bool:
        return self._requested.is_set()

    def on_notice(self, seconds: float, source: str) -> None:
        """The machine is taken away in `seconds`. Only the first notice counts."""
        if self._deadline is None:
            log.warning("%s: this machine goes away in %g s; handing over its vote, jobs and files", source, seconds)
            self._deadline = time.monotonic() + seconds
            self._requested.set()

    def request(self) -> None:
        """Stops the node soon. Does not shorten a drain that has begun."""
        self._requested.set()

    def on_sigterm(self) -> None:
        """With `drain_on_sigterm` the first one is a notice that the machine goes away; the second stops at once."""
        if self._settings.drain_on_sigterm and not self.requested:
            self.on_notice(self._settings.notice_seconds, "SIGTERM")
        else:
            self._at_once.set()
        self._requested.set()

    def on_sigint(self) -> None:
        """Stops at once: a person at the terminal does not wait for a drain."""
        self._at_once.set()
        self._requested.set()

    async def wait(self) -> None:
        """Returns once the node is to stop."""
        await self._requested.wait()

    async def comes_within(self, seconds: float) -> bool:
        """Whether the node is to stop before so many seconds are over."""
        try:
            async with asyncio.timeout(seconds):
                await self._requested.wait()
        except TimeoutError:
            return False
        return True

    async def drain(self, departure: Departure) -> None:
        """After a spot notice, waits until the node is safe to stop or the notice is over; otherwise does nothing."""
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
            log.warning("the notice is over; %s", departure.remaining)
        finally:
            leaving.cancel()
            at_once.cancel()
            await asyncio.gather(leaving, at_once, return_exceptions=True)
