"""Carries one TCP connection over a stream between two nodes, with half-close, resets and back pressure.

Relaying nodes close both directions of a stream together, so both ends use frames. A frame is a signed 32-bit length
and that many bytes. `EOF` passes on a half-close. `CLOSE` follows when both directions are complete, or without an
`EOF` if the program has reset its connection. A stream that ends without `CLOSE` was interrupted.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from contextlib import suppress

from p2p.api.server.byte_streams import BROKEN, CHUNK_BYTES, ByteStream, OverSocket
from p2p.system.tasks import cancel_all

EOF, CLOSE, ACCEPTED = 0, -1, -2
_LENGTH = struct.Struct(">i")


def set_up(local: socket.socket) -> None:
    """Until the other end's `EOF`, closing the socket resets it, also if this process is killed. The program therefore
    never takes a truncated stream for a complete one."""
    local.setblocking(False)
    local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    local.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


class ForwardedConnection:
    """One end. The caller closes the stream and the socket. All methods may raise `BROKEN`."""

    def __init__(self, stream: ByteStream, local: socket.socket) -> None:
        self._stream, self._socket, self._local = stream, local, OverSocket(local)
        self._buffer = bytearray()
        self._is_delivered = asyncio.Event()  # the program gets no more data
        self._is_reset = self._has_closed = False

    async def accept(self) -> None:
        await self._stream.write(_LENGTH.pack(ACCEPTED))

    async def wait_for_accept(self) -> None:
        if await self._length() != ACCEPTED:
            raise ConnectionRefusedError("the connection was not accepted")

    async def carry(self) -> None:
        """Returns when the programs are done with the connection."""
        sending = asyncio.create_task(self._send())
        try:
            await self._receive()
        except BROKEN:
            if not self._has_closed:
                raise
        finally:
            await cancel_all([sending])

    async def _send(self) -> None:
        with suppress(*BROKEN):  # `_receive` notices a broken stream
            while data := await self._read_local():
                await self._stream.write(_LENGTH.pack(len(data)) + data)
            if not self._is_reset:
                await self._stream.write(_LENGTH.pack(EOF))
                await self._is_delivered.wait()
            self._has_closed = True
            await self._stream.write(_LENGTH.pack(CLOSE))

    async def _read_local(self) -> bytes:
        try:
            return await self._local.read()
        except OSError:
            self._is_reset = True
            return b""

    async def _receive(self) -> None:
        while (length := await self._length()) >= 0:
            data = await self._take(length)
            try:
                if data:
                    await self._local.write(data)
                else:
                    self._is_delivered.set()
                    self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 0, 0))
                    self._socket.shutdown(socket.SHUT_WR)
            except OSError as error:  # what the program wrote before it closed the socket is still sent
                self._is_reset |= isinstance(error, ConnectionResetError)  # only the first call gets this error
                self._is_delivered.set()

    async def _length(self) -> int:
        length: int = _LENGTH.unpack(await self._take(_LENGTH.size))[0]
        if length > CHUNK_BYTES:
            raise ConnectionError("a frame is too long")
        return length

    async def _take(self, size: int) -> bytes:
        while len(self._buffer) < size:
            if not (data := await self._stream.read()):
                raise ConnectionError("the other node closed the stream")
            self._buffer += data
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data
