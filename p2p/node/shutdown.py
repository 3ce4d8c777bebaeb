"""Handles requests to stop this node (signals, ``/admin/shutdown``), and the drain of a spot machine.

A plain request stops the node immediately, and its jobs continue under the runner. A spot notice means that the whole
machine will be reclaimed. It comes from the cloud's metadata service, from the node itself shortly before
`work.ends_at` or, with `work.drain_on_sigterm`, as the first SIGTERM. The node then stops when that is safe
(`p2p.loops.departure`) or when the notice expires.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable

from config.settings import WorkerSettings
from p2p.loops.departure import DepartureLoop
from p2p.system.tasks import cancel_all, wait_for_event

log = logging.getLogger("p2p.node")  # operators search the log for this name


class ShutdownRequested(Exception):
    """The request to stop came before this node had started."""


class Shutdown:
    def __init__(self, settings: WorkerSettings, *, in_pool: bool = False) -> None:
        self._settings, self._in_pool = settings, in_pool
        self.leaves_at: float | None = None  # monotonic; when the notice for `work.ends_at` is due
        if settings.ends_at is not None:
            self.leaves_at = time.monotonic() + settings.ends_at - time.time() - settings.notice_seconds
        self._requested = asyncio.Event()
        self._deadline: float | None = None  # monotonic; when the machine is reclaimed
        self._at_once = asyncio.Event()  # aborts a drain

    @property
    def requested(self) -> bool:
        return self._requested.is_set()

    @property
    def has_notice(self) -> bool:
        return self._deadline is not None

    def watch_wall_time(self) -> Callable[[], None]:
        """Schedules the notice for `work.ends_at`. Returns a function that cancels it."""
        if self.leaves_at is None:
            return lambda: None
        delay = self.leaves_at - time.monotonic()
        seconds = max(self._settings.notice_seconds + min(delay, 0), 0)  # less if the node has started late
        return asyncio.get_running_loop().call_later(delay, self.on_notice, seconds, "work.ends_at").cancel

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
        """With `drain_on_sigterm`, the first SIGTERM starts a drain and the second stops the node immediately.

        A pool's node continues its drain. It may get one signal from its provider and another from its parent process,
        or get the first after its own notice.
        """
        if self._settings.drain_on_sigterm and not self.requested:
            self.on_notice(self._settings.notice_seconds, "SIGTERM")
        elif not (self._in_pool and self.has_notice):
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
        return await wait_for_event(self._requested, seconds)

    async def drain(self, departure: DepartureLoop) -> None:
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
            await cancel_all([leaving, at_once])
