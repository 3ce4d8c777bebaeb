"""The frames and flow control for one request and response on a tunnel. No I/O.

Each side may have one window of a stream in flight, and the reader returns credit as it reads. A slow reader therefore
costs at most one window at each end, and delays no other stream.

Frames are msgpack arrays: ``[OPEN, n, method, path, headers, body length]``, ``[HEAD, n, status, headers]``, ``[DATA,
n, bytes]``, ``[END, n]``, ``[CREDIT, n, cost]``, ``[RESET, n, kind, text]``. The method ``CONNECT`` opens a two-way
stream: after a ``HEAD`` with the status 101, both sides send ``DATA``, and either sends ``END``.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import Any

from p2p.cluster.transport import TransportError
from p2p.cluster.transport.headers import Headers

OPEN, HEAD, DATA, END, CREDIT, RESET = range(1, 7)
WINDOW = 256 * 1024
CHUNK = 32 * 1024
FRAME_COST = 256  # each frame of data costs this much credit beside its bytes, so that tiny ones are bounded too


class TunnelError(TransportError):
    """Base class of tunnel errors."""


class NoTunnel(TunnelError):
    """The node holds no tunnel open to this one."""


class TunnelBusy(TunnelError):
    """The tunnel is at its limit of concurrent requests."""


class TunnelTimeout(TunnelError):
    """The node did not start to respond in time."""


class TunnelLost(TunnelError):
    """The tunnel broke during the request, whose outcome is unknown."""


class TunnelFailed(TunnelError):
    """The node could not reach its own HTTP port, or its response was truncated."""


class TunnelMisused(TunnelError):
    """The peer violated the protocol, which closes the link."""


_KINDS: dict[str, type[TunnelError]] = {"busy": TunnelBusy, "failed": TunnelFailed, "cancelled": TunnelFailed}


def reset_error(kind: object, text: object) -> TunnelError:
    return _KINDS.get(str(kind), TunnelFailed)(str(text)[:500])


class TunnelStream:
    """One end of a stream. `write` sends a frame and never blocks. `done` is called once, when this end is finished."""

    def __init__(self, number: int, write: Callable[[list[Any]], None], done: Callable[[TunnelStream], None]) -> None:
        self.number = number
        self._write, self._done = write, done
        self._send_credit, self._receive_credit, self._freed = WINDOW, WINDOW, 0
        self._received: deque[bytes] = deque()
        self._ended = False  # the other end has sent everything
        self._closed = False
        self._error: TunnelError | None = None
        self._head: tuple[int, Headers] | None = None
        self._readable = asyncio.Event()  # something to read has come
        self._writable = asyncio.Event()  # credit has come

    @property
    def answered(self) -> bool:
        return self._head is not None

    # -- for the users of the stream ---------------------------------------------------------------------------------

    async def send(self, data: bytes) -> None:
        """Waits for credit. Raises TunnelError once the stream is over."""
        for start in range(0, len(data), CHUNK):
            chunk = data[start : start + CHUNK]
            cost = len(chunk) + FRAME_COST
            while self._send_credit < cost and not self._over:
                self._writable.clear()
                await self._writable.wait()
            if self._over:
                raise self._error or TunnelLost("the stream is over")
            self._send_credit -= cost
            self._write([DATA, self.number, chunk])

    async def head(self) -> tuple[int, Headers]:
        """The response's status and headers. Raises TunnelError."""
        while self._head is None:
            if self._error is not None:
                raise self._error
            self._readable.clear()
            await self._readable.wait()
        return self._head

    async def chunks(self) -> AsyncIterator[bytes]:
        """Streams the body. Raises TunnelError if it is truncated."""
        try:
            while (chunk := await self._next()) is not None:
                yield chunk
                self._free(len(chunk) + FRAME_COST)
        finally:
            self.close("cancelled", "the response is no longer being read")

    async def body(self, length: int) -> AsyncIterator[bytes]:
        """Streams a request body of `length` bytes. Raises TunnelError if it is truncated."""
        while length > 0 and (chunk := await self._next()) is not None:
            yield chunk
            self._free(len(chunk) + FRAME_COST)
            length -= len(chunk)

    async def read(self) -> bytes:
        """The data that has arrived on a two-way stream, or no bytes at its end. Raises TunnelError."""
        if (first := await self._next()) is None:
            return b""
        chunks = [first, *self._received]
        self._received.clear()
        self._free(sum(map(len, chunks)) + len(chunks) * FRAME_COST)
        return b"".join(chunks)

    async def _next(self) -> bytes | None:
        while not self._received:
            if self._error is not None:
                raise self._error
            if self._ended:
                return None
            self._readable.clear()
            await self._readable.wait()
        return self._received.popleft()

    def close(self, kind: str, text: str) -> None:
        """Aborts the stream, and sends RESET unless the other end has finished."""
        if not self._over:
            self._closed = True
            if not self._ended:
                self._write([RESET, self.number, kind, text])
            self._finish()

    def end(self) -> None:
        """Ends the stream after the whole response was sent. Later frames are ignored."""
        if not self._over:
            self._closed = True
            self._write([END, self.number])
            self._finish()

    # -- from the wire ---------------------------------------------------------------------------------------------

    def on_head(self, status: int, headers: Headers) -> None:
        self._head = (status, headers)
        self._readable.set()

    def on_data(self, chunk: bytes) -> None:
        """Raises TunnelMisused."""
        if not isinstance(chunk, bytes):
            raise TunnelMisused("data that is not bytes")
        self._receive_credit -= len(chunk) + FRAME_COST
        if self._receive_credit < 0:
            raise TunnelMisused("more data than there was credit for")
        self._received.append(chunk)
        self._readable.set()

    def on_credit(self, cost: int) -> None:
        """Raises TunnelMisused."""
        if not isinstance(cost, int) or cost < 0:
            raise TunnelMisused("invalid credit")
        self._send_credit = min(self._send_credit + cost, WINDOW)
        self._writable.set()

    def on_end(self) -> None:
        self._ended = True
        self._readable.set()

    def fail(self, error: TunnelError) -> None:
        """The other end or the link has failed. What had arrived before can still be read."""
        if not self._over and not self._ended:
            self._error = error
            self._finish()

    @property
    def _over(self) -> bool:
        return self._closed or self._error is not None

    def _free(self, cost: int) -> None:
        self._freed += cost
        if self._freed >= WINDOW // 2 and not self._ended and not self._over:
            self._receive_credit += self._freed
            self._write([CREDIT, self.number, self._freed])
            self._freed = 0

    def _finish(self) -> None:
        self._readable.set()
        self._writable.set()
        self._done(self)
