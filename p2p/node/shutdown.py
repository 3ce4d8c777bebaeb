"""Handles requests to stop this node (signals, ``/admin/shutdown``), and the drain of a spot machine.

A plain request stops the node immediately, and its jobs continue under the runner. A spot notice means that the whole
machine will be reclaimed. It comes from the cloud's metadata service, from the node itself shortly before
`work.ends_at`, or as the first SIGTERM. The node then stops when that is safe (`p2p.loops.departure`) or when the
notice expires.

SIGTERM is a notice on a spot node, with `work.drain_on_sigterm`, and while the system shuts down. Only that setting
promises `work.notice_seconds`, so in the other two cases the jobs get their SIGTERM immediately. Our own restarts use
SIGINT or ``/admin/shutdown``, which never start a drain.

Google Cloud shuts the operating system down when it gives notice, so SIGTERM follows immediately, often before the next
poll. SIGTERM therefore causes one last poll, and does not interrupt the drain after a provider's notice. SIGINT does.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import time
from collections.abc import Awaitable, Callable

from config.settings import WorkerSettings
from p2p.loops.departure import DepartureLoop
from p2p.system import system_state
from p2p.system.tasks import cancel_all, wait_for_event

log = logging.getLogger("p2p.node")  # operators search the log for this name
SAME_SHUTDOWN_SECONDS = 2.0  # signals this close together are taken to have one cause


class ShutdownRequested(Exception):
    """The request to stop came before this node had started."""


class Shutdown:
    def __init__(
        self, settings: WorkerSettings, *, is_spot: bool = False, in_pool: bool = False, has_keeper: bool = False
    ) -> None:
        self._settings, self._in_pool, self._has_keeper = settings, in_pool, has_keeper
        self._drains_on_sigterm = is_spot or settings.drain_on_sigterm
        self._is_deadline_assumed = False
        self.leaves_at: float | None = None  # monotonic; when the notice for `work.ends_at` is due
        if settings.ends_at is not None:
            self.leaves_at = time.monotonic() + settings.ends_at - time.time() - settings.notice_seconds
        self._requested = asyncio.Event()
        self._deadline: float | None = None  # monotonic; when the machine is reclaimed
        self._at_once = asyncio.Event()  # aborts a drain
        self._sigterm_at: float | None = None  # monotonic; the first one
        self._is_released = False
        self._is_reclaimed = self._is_forced = False  # by a provider's notice or a shutdown; by SIGINT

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

    def on_notice(self, seconds: float, source: str, *, is_assumed: bool = False) -> None:
        """The machine will be reclaimed in `seconds`, or sooner if that `is_assumed`. Only the first notice counts."""
        if self._deadline is None:
            self._is_deadline_assumed = is_assumed
            log.warning("%s: this machine goes away in %g s; handing over its vote, jobs and files", source, seconds)
            self._deadline = time.monotonic() + seconds
            self._requested.set()

    def on_provider_notice(self, seconds: float, source: str, *, is_assumed: bool = False) -> None:
        """Explains a SIGTERM that has already arrived, and replaces a longer notice that was assumed for it."""
        self._is_reclaimed = True
        if not self._is_forced:
            self._at_once.clear()
        if self._deadline is not None and time.monotonic() + seconds < self._deadline:
            self._deadline = None
        self.on_notice(seconds, source, is_assumed=is_assumed)

    def on_released(self) -> None:
        """The credential of a pool's node has ended, so the node can hand nothing over any more."""
        if not self._is_released:
            log.warning("the pool has released this machine; stopping")
        self._is_released, self._deadline = True, time.monotonic()
        self._at_once.set()
        self._requested.set()

    def request(self) -> None:
        """Stops the node, without shortening a drain in progress."""
        self._requested.set()

    def handle_signals(self) -> None:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGINT, self.on_sigint)
        loop.add_signal_handler(signal.SIGTERM, self.on_sigterm)
        if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
            loop.add_signal_handler(signal.SIGHUP, loop.call_later, SAME_SHUTDOWN_SECONDS, self._after_sighup)

    def on_sigterm(self) -> None:
        """If the first SIGTERM starts a drain, the second stops the node immediately."""
        if self._sigterm_at is None:
            self._sigterm_at = time.monotonic()
        if self.has_notice and self._expects_sigterm(self._sigterm_at):
            log.warning("SIGTERM: the hand-over continues; send SIGINT to stop immediately")
        elif self._drains_on_sigterm and not self.requested:
            self.on_notice(self._settings.notice_seconds, "SIGTERM", is_assumed=not self._settings.drain_on_sigterm)
        else:
            self._at_once.set()
        self._requested.set()

    def _expects_sigterm(self, first_at: float) -> bool:
        """Whether a SIGTERM during a drain is part of the machine's shutdown. A pool's node may get one from its
        provider and another from its parent process. A fleet's keeper passes on the one that init sends to both."""
        is_passed_on = self._has_keeper and time.monotonic() - first_at < SAME_SHUTDOWN_SECONDS
        return self._is_reclaimed or self._in_pool or (is_passed_on and self._drains_on_sigterm)

    def on_sigint(self) -> None:
        """Stops immediately, because a user at the terminal does not want to wait for a drain."""
        self._is_forced = True
        self._at_once.set()
        self._requested.set()

    def _after_sighup(self) -> None:
        """systemd sends the processes of a login session SIGHUP together with SIGTERM. Alone, it kills the node."""
        if self._sigterm_at is None:
            log.warning("SIGHUP: this node exits, and its jobs continue; use nohup to keep it running after a logout")
            signal.signal(signal.SIGHUP, signal.SIG_DFL)
            signal.raise_signal(signal.SIGHUP)

    async def wait(self) -> None:
        await self._requested.wait()

    async def comes_within(self, seconds: float) -> bool:
        """Returns whether a request to stop arrives within this time."""
        return await wait_for_event(self._requested, seconds)

    async def drain(self, departure: DepartureLoop, poll_provider: Callable[[], Awaitable[None]] | None = None) -> None:
        """After a spot notice, waits until the node is safe to stop or the notice expires. `poll_provider` may call
        `on_provider_notice`."""
        if self._sigterm_at is not None and not self._is_forced:
            await self._explain_sigterm(poll_provider)
        if self._deadline is None or self._is_released or self._is_forced:
            return
        notice = self._deadline - time.monotonic()
        try:
            async with asyncio.timeout(notice):
                leaving = asyncio.create_task(departure.leave(notice, stops_jobs_now=self._is_deadline_assumed))
                at_once = asyncio.create_task(self._at_once.wait())
                await asyncio.wait({leaving, at_once}, return_when=asyncio.FIRST_COMPLETED)
                if leaving.done():
                    leaving.result()
                elif not self._is_released:
                    log.warning("stopping early on a second signal; %s", departure.remaining)
        except TimeoutError:
            log.warning("the notice has expired; %s", departure.remaining)
        finally:
            await cancel_all([leaving, at_once])

    async def _explain_sigterm(self, poll_provider: Callable[[], Awaitable[None]] | None) -> None:
        if poll_provider is not None:
            await poll_provider()
        if not self._is_reclaimed and await asyncio.to_thread(system_state.is_shutting_down):
            self.on_provider_notice(self._settings.notice_seconds, "the system is shutting down", is_assumed=True)
