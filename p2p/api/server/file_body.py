"""Sends content from this node's file store (`p2p.filestore.storing.store`) as a response body.

Large pieces use sendfile. A thread first loads uncached data, because the event loop sends heartbeats and must not wait
for a disk. Small pieces are read in batches by a thread, as is everything under TLS, where asyncio's fallback reads
only 16 kB at a time.

Content-Length is already sent, so any error aborts the connection: an error message in the body would be taken for file
content. A client that reads nothing for `SILENT_SECONDS` is disconnected, because it would keep a file open.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager
from itertools import groupby
from typing import IO, NamedTuple

from aiohttp import web

from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Store
from p2p.system import syscalls
from p2p.transfer.content import CHUNK_BYTES

log = logging.getLogger(__name__)

SLICE_BYTES = 2 << 20  # sent per call; the timeout applies to each slice
SMALL_BYTES = 1 << 20  # smaller pieces are read in batches of this size
SMALL_PIECES = 200
SILENT_SECONDS = 120.0
READAHEAD_BYTES = 128 << 10  # Linux's minimum readahead, so one byte shows whether the block is cached


class ObjectRange(NamedTuple):
    """Bytes of one object of the store."""

    object: str
    offset: int
    length: int


async def send(
    request: web.Request,
    response: web.StreamResponse,
    files: NodeFiles,
    pieces: Iterable[ObjectRange],
    head: bytes = b"",
) -> None:
    """Sends `head` and the pieces in order on a prepared `response`. Raises ConnectionResetError if the client
    disconnects, or if a file is missing or truncated."""
    body = _Body(request, response, files)
    try:
        if head:
            await body.send_bytes(head)
        for is_small, group in groupby(pieces, lambda piece: piece.length < SMALL_BYTES):
            if is_small:
                for batch in _batches(group):
                    await body.send_small(batch)
            else:
                for piece in group:
                    await body.send_large(piece)
        await response.write_eof()
    except ConnectionError as error:
        raise ConnectionResetError(str(error)) from None
    except (OSError, RuntimeError) as error:  # a disk error, or a closed transport
        if request.transport is not None and not request.transport.is_closing():
            log.warning("%s could not be sent: %s", request.path, error)
        raise ConnectionResetError("the rest cannot be sent") from None


async def send_stream(
    request: web.Request, response: web.StreamResponse, files: NodeFiles, blocks: AsyncIterator[bytes]
) -> None:
    """As `send`, for content that the caller reads."""
    body = _Body(request, response, files)
    try:
        async for block in blocks:
            await body.send_bytes(block)
        await response.write_eof()
    except ConnectionError as error:
        raise ConnectionResetError(str(error)) from None


def _batches(pieces: Iterable[ObjectRange]) -> Iterator[list[ObjectRange]]:
    batch: list[ObjectRange] = []
    size = 0
    for piece in pieces:
        batch.append(piece)
        size += piece.length
        if size >= SMALL_BYTES or len(batch) == SMALL_PIECES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


class _Body:
    """A response body that is being sent."""

    def __init__(self, request: web.Request, response: web.StreamResponse, files: NodeFiles) -> None:
        self._request, self._response, self._files = request, response, files

    async def send_small(self, batch: list[ObjectRange]) -> None:
        await self.send_bytes(await self._files.run(_read, self._files.store, batch))

    async def send_bytes(self, data: bytes) -> None:
        async with self._patience():
            await self._response.write(data)

    async def send_large(self, piece: ObjectRange) -> None:
        is_lent = piece.object in self._files.store.loans  # then each chunk is verified as it is read
        if self._request.secure or is_lent:
            for at in range(0, piece.length, step := CHUNK_BYTES if is_lent else SMALL_BYTES):
                length = min(step, piece.length - at)
                await self.send_small([ObjectRange(piece.object, piece.offset + at, length)])
            return
        with await self._files.run(_open, self._files.store, piece.object) as file:
            end = piece.offset + piece.length
            for at in range(piece.offset, end, SLICE_BYTES):
                length = min(SLICE_BYTES, end - at)
                if not _is_cached(file.fileno(), at, length):
                    await self._files.run(_read_ahead, file.fileno(), at, length)
                async with self._patience():
                    await self._send_slice(file, at, length)

    async def _send_slice(self, file: IO[bytes], offset: int, length: int) -> None:
        transport = self._request.transport
        if transport is None or transport.is_closing():
            raise ConnectionResetError("the client disconnected")
        sent = await asyncio.get_running_loop().sendfile(transport, file, offset, length)
        if sent != length:
            raise ConnectionResetError("a file is shorter than it was")

    @asynccontextmanager
    async def _patience(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(SILENT_SECONDS):
                yield
        except TimeoutError:
            if self._request.transport is not None:
                self._request.transport.abort()  # type: ignore[attr-defined]  # closing it would wait for the client
            raise ConnectionResetError("the client stopped reading") from None


def _open(store: Store, id: str) -> IO[bytes]:
    return store.object_path(id).open("rb", buffering=0)


def _read(store: Store, pieces: list[ObjectRange]) -> bytes:
    data = b"".join(store.content.read(pieces))
    if len(data) != sum(piece.length for piece in pieces):
        raise ConnectionResetError("a file is shorter than it was")
    return data


def _is_cached(handle: int, offset: int, length: int) -> bool:
    """Whether these bytes are in the page cache, judging by samples."""
    return all(syscalls.is_cached(handle, at) for at in range(offset, offset + length, READAHEAD_BYTES))


def _read_ahead(handle: int, offset: int, length: int) -> None:
    """Loads these bytes into the page cache. Blocks."""
    end = offset + length
    while offset < end and (data := os.pread(handle, min(end - offset, SMALL_BYTES), offset)):
        offset += len(data)
