"""Supervises the node's background loops (daemons). A loop that exits is restarted after a backoff, and is marked as
failed if it keeps crashing. Operators start, stop and restart loops by name.

`DaemonSupervisor` runs inside a node. `get_daemon_manager()` gives operators access to it from any process.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from typing import Annotated, Any

from typing_extensions import TypedDict

from coordination import live
from coordination.answers import Answer
from coordination.backoff import doubled
from coordination.clock import Clock
from coordination.daemon_types import DaemonState, DaemonType
from coordination.errors import Refused, in_words
from coordination.events import Event, EventBus
from coordination.events import EventType as E
from coordination.responses import At, says

log = logging.getLogger(__name__)

FIRST_BACKOFF_SECONDS = 1.0
LAST_BACKOFF_SECONDS = 16.0
QUICK_DEATH_SECONDS = 60.0
MAX_QUICK_DEATHS = 5
Work = Callable[[], Coroutine[Any, Any, None]]


class DaemonRecord(TypedDict):
    """A background loop of a node."""

    state: DaemonState
    since: At
    restarts: int
    quick_deaths: Annotated[
        int, says("consecutive failures soon after a start; after too many, a manual start is needed")
    ]
    last_error: str | None


@dataclass(slots=True)
class Daemon:
    """A supervised loop. `run` must continue until it is cancelled. Any other exit is a failure ("death")."""

    type: DaemonType
    run: Callable[[], Awaitable[None]]
    state: DaemonState = DaemonState.STOPPED
    restarts: int = 0
    quick_deaths: int = 0
    last_error: str | None = None
    since_ms: int = 0
    task: asyncio.Task[None] | None = field(default=None, repr=False)

    def as_json(self) -> DaemonRecord:
        return {
            "state": self.state,
            "since": self.since_ms / 1000,
            "restarts": self.restarts,
            "quick_deaths": self.quick_deaths,
            "last_error": self.last_error,
        }


def backoff_seconds(quick_deaths: int) -> float:
    """1, 2, 4, 8, 16 s after the first, second, … quick death in a row."""
    return doubled(FIRST_BACKOFF_SECONDS, quick_deaths, LAST_BACKOFF_SECONDS)


class DaemonSupervisor:
    """Owns one task per daemon. Use it inside a running event loop, and call `stop_all` before the loop closes."""

    def __init__(
        self,
        clock: Clock,
        bus: EventBus,
        *,
        backoff: Callable[[int], float] = backoff_seconds,
        on_failed: Callable[[Daemon, bool], None] = lambda daemon, failed: None,
    ) -> None:
        """`on_failed` is called when a daemon enters or leaves the state FAILED."""
        self._clock, self._bus, self._backoff = clock, bus, backoff
        self._on_failed = on_failed
        self._loop: asyncio.AbstractEventLoop | None = None
        self.daemons: dict[DaemonType, Daemon] = {}
        self._commands: set[asyncio.Task[None]] = set()

    def add(self, type: DaemonType, run: Callable[[], Awaitable[None]]) -> None:
        """Adds a daemon without starting it."""
        self.daemons[type] = Daemon(type, run)

    def get(self, name: str) -> Daemon:
        """Looks up a daemon by name, ignoring case. Raises Refused (404) with the known names."""
        daemon = next((candidate for candidate in self.daemons.values() if candidate.type == name.lower()), None)
        if daemon is None:
            known = ", ".join(sorted(self.daemons))
            raise Refused(404, f"there is no daemon {name[:60]!r}; there are: {known}", field="type")
        return daemon

    def start(self, daemon: Daemon) -> None:
        """Starts a daemon unless it is running, and resets its failure count."""
        if daemon.task is not None and not daemon.task.done():
            return
        self._loop = asyncio.get_running_loop()
        daemon.quick_deaths = 0
        daemon.task = asyncio.create_task(self._supervise(daemon), name=f"daemon-{daemon.type}")
        self._set_state(daemon, DaemonState.RUNNING)

    async def stop(self, daemon: Daemon) -> None:
        """Stops a daemon and waits until it has stopped. Until then `start` does nothing, so it never runs twice."""
        task = daemon.task
        if task is not None:
            task.cancel()
            await asyncio.wait([task])
            if daemon.task is not task:
                return  # another call of `stop` finished first, and the daemon has been started again since
            daemon.task = None
        self._set_state(daemon, DaemonState.STOPPED)

    async def restart(self, daemon: Daemon) -> None:
        await self.stop(daemon)
        self.start(daemon)
        daemon.restarts += 1
        self._publish(E.DAEMON_RESTARTED, daemon, reason="by hand")

    def start_all(self) -> None:
        for daemon in self.daemons.values():
            self.start(daemon)

    async def stop_all(self) -> None:
        for daemon in reversed(list(self.daemons.values())):
            await self.stop(daemon)

    def as_json(self) -> dict[str, DaemonRecord]:
        return {str(daemon.type): daemon.as_json() for daemon in self.daemons.values()}

    async def on_loop(self, work: Work) -> None:
        """Runs `work` on the event loop that owns the tasks. May be called from any loop."""
        loop = self._loop or asyncio.get_running_loop()
        if loop is asyncio.get_running_loop():
            await work()
        else:
            # The caller may be blocking the node's loop, so waiting for the work could deadlock.
            loop.call_soon_threadsafe(self._begin, loop, work)

    def _begin(self, loop: asyncio.AbstractEventLoop, work: Work) -> None:
        task = loop.create_task(work(), name="daemon-order")
        self._commands.add(task)  # the loop itself keeps only a weak reference
        task.add_done_callback(self._commands.discard)

    async def _supervise(self, daemon: Daemon) -> None:
        own_task = asyncio.current_task()
        assert own_task is not None
        while True:
            began = self._clock.mono_ms()
            self._set_state(daemon, DaemonState.RUNNING)
            try:
                await daemon.run()
                daemon.last_error = "exited unexpectedly"
            except asyncio.CancelledError:
                if own_task.cancelling():
                    raise
                daemon.last_error = "a task that it awaited was cancelled"
            except Exception as error:
                log.exception("daemon %s died", daemon.type)
                daemon.last_error = in_words(error)
            if own_task.cancelling():
                raise asyncio.CancelledError  # the daemon swallowed the cancellation or raised another error
            quick = self._clock.mono_ms() - began < QUICK_DEATH_SECONDS * 1000
            daemon.quick_deaths = daemon.quick_deaths + 1 if quick else 1
            if daemon.quick_deaths >= MAX_QUICK_DEATHS:
                self._set_state(daemon, DaemonState.FAILED)
                self._publish(E.DAEMON_FAILED, daemon, error=daemon.last_error)
                return
            self._set_state(daemon, DaemonState.BACKOFF)
            await asyncio.sleep(self._backoff(daemon.quick_deaths))
            daemon.restarts += 1
            self._publish(E.DAEMON_RESTARTED, daemon, reason=daemon.last_error)

    def _set_state(self, daemon: Daemon, state: DaemonState) -> None:
        previous = daemon.state
        if previous is not state:
            daemon.state, daemon.since_ms = state, self._clock.now_ms()
            if DaemonState.FAILED in (previous, state):
                self._on_failed(daemon, state is DaemonState.FAILED)

    def _publish(self, type: E, daemon: Daemon, **fields: Any) -> None:
        self._bus.publish([Event(type, self._clock.now_ms(), {"daemon": str(daemon.type), **fields})])


class DaemonManager:
    """The operators' interface to the daemons. Every call works with or without ``await``."""

    def status(self) -> Answer:
        """Maps each daemon's name to ``{state, since, restarts, quick_deaths, last_error}``."""
        return live.backend().call("daemons")

    def restart_daemon(self, type: DaemonType | str) -> Answer:
        """Stops a daemon if it runs, and starts it. Returns its state. Raises Refused (404) for an unknown name."""
        return live.backend().call("daemon_restart", type=str(type))

    def start_daemon(self, type: DaemonType | str) -> Answer:
        """Starts a daemon unless it is running. Returns its state."""
        return live.backend().call("daemon_start", type=str(type))

    def stop_daemon(self, type: DaemonType | str) -> Answer:
        """Stops a daemon. Returns its state."""
        return live.backend().call("daemon_stop", type=str(type))


_manager = DaemonManager()


def get_daemon_manager() -> DaemonManager:
    """Returns the daemon manager of the node in this process, or of the node at ``P2P_URL``."""
    return _manager
