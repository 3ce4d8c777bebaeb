"""Lets this node reach a peer although one of the two is overloaded, without waiting longer for a peer that is absent.

The kernel accepts a TCP connection however busy the process is, which tells the two cases apart:

- A peer that accepts none is absent. Its limits stay short, so that its return is noticed promptly.
- A peer that accepts one is slow. `Connector` finishes a TLS handshake for which the caller has stopped waiting, and
  gives it to the next caller, so retries start no further handshakes. Each timeout lengthens the limits (`Patience`).

The extra time applies to handshakes, links and background calls to the leader. It does not apply to probes, elections,
or requests that a user waits for.

Behind a full uplink even the kernel's response takes seconds, so the leader would seem absent. A few calls therefore
always have a long limit, and the time that they take lengthens the limits of the others (`Delays`).
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, NamedTuple

import aiohttp
from aiohttp.client_proto import ResponseHandler
from aiohttp.tracing import Trace

FIRST_EXTRA_SECONDS, MOST_EXTRA_SECONDS = 3.0, 12.0
REMEMBERED_SECONDS = 60.0  # limits return to normal this long after a peer's last timeout
HANDSHAKE_SECONDS = 4.0  # how long a handshake continues after its first caller has left, before any extra time
SPARE_SECONDS = 30.0  # how long a finished handshake waits for a caller
LEAST_DELAY_SECONDS = 0.5  # the usual limits suit a quicker exchange
MOST_DELAY_SECONDS = 8.0
ROUND_TRIPS = 3  # of a request on a new connection with TLS

_SOCKETS: ContextVar[list[socket.socket]] = ContextVar("sockets")  # of the dial that the current task belongs to


class _Extra(NamedTuple):
    seconds: float  # 0 for an absent peer
    until: float


class Patience:
    """The time to add to the limits for each slow peer. It doubles with each timeout."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._extras: dict[str, _Extra] = {}

    def extra_seconds(self, address: str) -> float:
        return self._known(address) or 0.0

    def timed_out(self, address: str, extra: float) -> None:
        """`extra` is what the failed exchange was given, so that concurrent timeouts count as one."""
        if self._known(address) != 0:
            self._set(
                address, min(max(2 * extra, FIRST_EXTRA_SECONDS, self.extra_seconds(address)), MOST_EXTRA_SECONDS)
            )

    def absent(self, address: str) -> None:
        """The peer gets no extra time until it has `accepted` a connection."""
        self._set(address, 0.0)

    def accepted(self, address: str) -> None:
        if self._known(address) == 0:
            del self._extras[address]

    def _known(self, address: str) -> float | None:
        known = self._extras.get(address)
        return known.seconds if known is not None and self._now() < known.until else None

    def _set(self, address: str, seconds: float) -> None:
        now = self._now()
        self._extras = {other: known for other, known in self._extras.items() if now < known.until}
        self._extras[address] = _Extra(seconds, now + REMEMBERED_SECONDS)


class Delays:
    """The time to add to the limits for a peer whose last measured exchange was slow."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._extras: dict[str, _Extra] = {}

    def extra_seconds(self, address: str | None) -> float:
        known = self._extras.get(address or "")
        return known.seconds if known is not None and self._now() < known.until else 0.0

    def responded(self, address: str, seconds: float) -> None:
        now = self._now()
        self._extras = {other: known for other, known in self._extras.items() if now < known.until and other != address}
        if seconds >= LEAST_DELAY_SECONDS:
            self._extras[address] = _Extra(ROUND_TRIPS * min(seconds, MOST_DELAY_SECONDS), now + REMEMBERED_SECONDS)


@dataclass(eq=False)
class _Dial:
    """One connection in the making."""

    address: str
    task: asyncio.Task[ResponseHandler]
    sockets: list[socket.socket]
    expiry: asyncio.TimerHandle | None = None  # set once a caller has left it

    @property
    def is_accepted(self) -> bool:
        for connection in self.sockets:
            with suppress(OSError):
                return bool(connection.getpeername())
        return False

    @property
    def result(self) -> ResponseHandler | None:
        task = self.task
        return task.result() if task.done() and not task.cancelled() and task.exception() is None else None

    def discard(self) -> None:
        if self.expiry is not None:
            self.expiry.cancel()
        if not self.task.cancel() and (connection := self.result) is not None:
            connection.close()


class Connector(aiohttp.TCPConnector):
    """A caller waits as long as it would with aiohttp's connector."""

    def __init__(self, patience: Patience, **options: Any) -> None:
        super().__init__(socket_factory=_new_socket, **options)
        self._patience = patience
        self._spare: list[_Dial] = []  # those without a caller, oldest first

    async def close(self, **options: Any) -> None:
        spare, self._spare = self._spare, []
        for dial in spare:
            dial.discard()
        await super().close(**options)
        await asyncio.gather(*(dial.task for dial in spare), return_exceptions=True)

    async def _create_connection(
        self, req: aiohttp.ClientRequest, traces: list[Trace], timeout: aiohttp.ClientTimeout
    ) -> ResponseHandler:
        dial = self._take_spare(req.url.raw_authority) or self._dial(req, traces)
        try:
            if not dial.task.done():
                await asyncio.wait([dial.task], timeout=timeout.sock_connect)
        except asyncio.CancelledError:
            self._leave(dial)
            raise
        if not dial.task.done() or dial.task.cancelled():
            self._leave(dial)
            raise TimeoutError  # aiohttp makes it a ConnectionTimeoutError
        if dial.expiry is not None:
            dial.expiry.cancel()
        if dial.result is None:
            self._patience.absent(dial.address)
        else:
            self._patience.accepted(dial.address)
        return dial.task.result()

    def _dial(self, request: aiohttp.ClientRequest, traces: list[Trace]) -> _Dial:
        sockets: list[socket.socket] = []
        connect = super()._create_connection

        async def run() -> ResponseHandler:
            _SOCKETS.set(sockets)
            return await connect(request, traces, aiohttp.ClientTimeout())

        return _Dial(request.url.raw_authority, asyncio.create_task(run(), name="dial"), sockets)

    def _take_spare(self, address: str) -> _Dial | None:
        for dial in [dial for dial in self._spare if dial.address == address]:
            self._spare.remove(dial)
            if not dial.task.done() or ((connection := dial.result) is not None and connection.is_connected()):
                return dial
            dial.discard()
        return None

    def _leave(self, dial: _Dial) -> None:
        """Keeps the dial for the next caller if the peer has accepted its connection."""
        if self.closed or not dial.is_accepted:
            if dial.sockets and not dial.task.cancelled():
                self._patience.absent(dial.address)
            dial.discard()
            return
        self._patience.accepted(dial.address)
        self._spare.append(dial)
        if dial.expiry is None:
            extra = self._patience.extra_seconds(dial.address)
            dial.expiry = self._loop.call_later(HANDSHAKE_SECONDS + extra, self._expire, dial, extra)

    def _expire(self, dial: _Dial, extra: float) -> None:
        if dial.task.done():
            dial.expiry = self._loop.call_later(SPARE_SECONDS, self._drop, dial)
        else:
            self._patience.timed_out(dial.address, extra)
            self._drop(dial)

    def _drop(self, dial: _Dial) -> None:
        with suppress(ValueError):  # a caller is waiting for it
            self._spare.remove(dial)
        dial.discard()


def _new_socket(address: Any) -> socket.socket:
    family, kind, protocol, _, _ = address
    connection = socket.socket(family, kind, protocol)
    _SOCKETS.get().append(connection)
    return connection
