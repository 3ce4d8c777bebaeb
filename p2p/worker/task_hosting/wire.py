"""The messages between a client and a `host.TaskHost`. Each is a JSON object with an ``op``, followed by raw bytes.

A *group* is a set of tasks on one host that start together. Its messages carry the client's name for it as ``group``.

To the host:

- ``start``: ``env``, ``cwd``, ``merge`` (stderr goes to stdout), and ``tasks``, each with ``task``, ``argv``, ``env``.
- ``input``: bytes for the standard input of ``task``. No bytes close it. The client then waits for ``taken``.
- ``written``: the client has consumed ``size`` bytes of output. The host stops reading when the client falls behind.
- ``signal``: sends ``number`` to all processes of the group.
- ``abandon``: kills the group and discards its output.

To the client:

- ``output``: bytes that ``task`` wrote to ``stream`` (1 or 2).
- ``taken``: ``task`` is ready for more input, unless ``closed``.
- ``exit``: ``task`` has exited with ``code``, which is negative for a signal.
- ``done``: all processes of the group are gone, and all their output was sent.

Both ends of a job's connection can be of different releases, so new keys must be optional.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, BinaryIO

if TYPE_CHECKING:
    import asyncio

Message = dict[str, Any]
CHUNK_BYTES = 64 << 10
_SIZES = struct.Struct(">II")


def encode(message: Message, data: bytes = b"") -> bytes:
    head = json.dumps(message).encode()  # ASCII, so that file names and variables that are not UTF-8 survive
    return _SIZES.pack(len(head), len(data)) + head + data


def send(writer: asyncio.StreamWriter, message: Message, data: bytes = b"") -> None:
    """Does not wait, and discards the message if the connection is closed."""
    if not writer.is_closing():
        writer.write(encode(message, data))


class MessageDecoder:
    """Splits a byte stream into messages."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[tuple[Message, bytes]]:
        self._buffer += data
        while len(self._buffer) >= _SIZES.size:
            head_size, data_size = _SIZES.unpack_from(self._buffer)
            middle = _SIZES.size + head_size
            if len(self._buffer) < middle + data_size:
                return
            message = json.loads(self._buffer[_SIZES.size : middle]), bytes(self._buffer[middle : middle + data_size])
            del self._buffer[: middle + data_size]
            yield message


def receive(stream: BinaryIO) -> tuple[Message, bytes] | None:
    """The next message, or None if the connection has ended. Blocks."""
    try:
        head_size, data_size = _SIZES.unpack(stream.read(_SIZES.size))
        return json.loads(stream.read(head_size)), stream.read(data_size)
    except (OSError, struct.error, ValueError):
        return None


async def read(reader: asyncio.StreamReader) -> tuple[Message, bytes] | None:
    """Like `receive`."""
    try:
        head_size, data_size = _SIZES.unpack(await reader.readexactly(_SIZES.size))
        return json.loads(await reader.readexactly(head_size)), await reader.readexactly(data_size)
    except (OSError, EOFError, ValueError):
        return None
