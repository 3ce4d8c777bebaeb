"""Reads the requests about trees: a root, a listing, and the bytes of parts.

A tree may have a million files, so bodies are streamed and part numbers are resolved in threads. Only the listing is
held in memory. One request transfers at most `MOST_BYTES`, which limits the loss when a connection breaks.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from aiohttp import web

from coordination.errors import Refused
from p2p.api.server.bodies import query_int, query_text
from p2p.api.server.context import context
from p2p.api.server.errors import ProblemError
from p2p.filestore.storing.store import BadPart
from p2p.raft.storage.room import is_full
from p2p.system import disk_space
from p2p.transfer.content import digest_of
from p2p.transfer.parts import BadParts, Parts
from p2p.transfer.sparse_body import COUNT, BadExtents, Extents, Span, expand, table_bytes
from p2p.transfer.tree import MAX_BYTES, ROOT, BadTree, Tree, decode

MOST_BYTES = 256 << 20
GROUP_BYTES = 1 << 20  # small parts are verified and written in batches of this size


def root_of(request: web.Request) -> str:
    """The root in the path. Raises Refused (404)."""
    root = request.match_info["root"]
    if not ROOT.fullmatch(root):
        raise Refused(404, f"{root[:80]!r} is not the root of a tree (64 hexadecimal digits)", field="root")
    return root


async def read_tree(request: web.Request) -> Tree:
    """The listing in the body. Raises Problem (400, 413)."""
    with _body(request):
        return await context(request).files.run(decode, await _read_list(request))


async def read_new_tree(request: web.Request) -> tuple[str, Tree | None]:
    """Like `read_tree`, with the root. A tree that the node already has is not decoded again, and is None."""
    files = context(request).files
    with _body(request):
        raw = await _read_list(request)
        root = (await files.run(digest_of, raw)).hex()
        return root, None if await files.run(files.store.check, root) else await files.run(decode, raw)


async def _read_list(request: web.Request) -> bytes:
    pieces, size = [], request.content_length or 0
    if size <= MAX_BYTES:
        size = 0
        async for piece in request.content.iter_any():
            pieces.append(piece)
            size += len(piece)
            if size > MAX_BYTES:
                break
    if size > MAX_BYTES:
        raise ProblemError(413, f"the list of a tree is at most {MAX_BYTES >> 20} MiB", field="(body)")
    return b"".join(pieces)


async def read_parts(request: web.Request, parts: Parts, write: Callable[[Sequence[int], bytes], None]) -> None:
    """Passes the bytes of ?parts= to `write`, which blocks and verifies them. With ?sparse=1, the body leaves out
    their holes (`p2p.transfer.sparse_body`). Raises Problem (400, 413, 507)."""
    files = context(request).files
    with parts_errors():
        groups, size = await files.run(_grouped, parts, query_text(request, "parts") or "")
    is_sparse = query_int(request, "sparse", least=0, most=1)
    if not is_sparse and request.content_length not in (None, size):
        raise ProblemError(400, f"these parts have {size} bytes, and it has {request.content_length}", field="(body)")
    with _body(request), disk_errors():
        if is_sparse:
            await _read_sparse(request, groups, size, write)
        else:
            for numbers, length in groups:
                await files.run(write, numbers, await request.content.readexactly(length))
        if await request.content.readany():
            raise ProblemError(400, f"is longer than the {size} bytes of these parts", field="(body)")


async def _read_sparse(
    request: web.Request, groups: list[tuple[list[int], int]], size: int, write: Callable[[Sequence[int], bytes], None]
) -> None:
    def write_expanded(numbers: list[int], data: bytes, spans: list[Span], length: int) -> None:
        write(numbers, expand(data, spans, length))

    files, body = context(request).files, request.content
    table = await body.readexactly(table_bytes(await body.readexactly(COUNT.size), size))
    extents = await files.run(Extents, table, size)
    for numbers, length in groups:
        spans = extents.take(length)
        data = await body.readexactly(sum(end - start for start, end in spans))
        await files.run(write_expanded, numbers, data, spans, length)


def data_bytes_of(request: web.Request) -> int | None:
    """The sender's ?data_bytes=: the size of a tree without its holes."""
    return query_int(request, "data_bytes", least=0, most=(1 << 63) - 1)


def _grouped(parts: Parts, text: str) -> tuple[list[tuple[list[int], int]], int]:
    """Splits the parts into batches. Returns (part numbers, size) for each, and the total size."""
    groups: list[tuple[list[int], int]] = []
    numbers: list[int] = []
    size = total = 0
    for number in parts.parse(text):
        numbers.append(number)
        size += parts.lengths[number]
        if size >= GROUP_BYTES:
            groups.append((numbers, size))
            total, numbers, size = total + size, [], 0
    groups.append((numbers, size))
    return groups, checked_size(total + size)


def checked_size(size: int) -> int:
    if size > MOST_BYTES:
        raise ProblemError(413, f"these parts have {size} bytes; one request moves at most {MOST_BYTES}", field="parts")
    return size


@contextmanager
def _body(request: web.Request) -> Iterator[None]:
    """Raises Problem (400) for a truncated or invalid body."""
    try:
        yield
    except asyncio.IncompleteReadError:
        raise ProblemError(400, "ends before the last of these parts", field="(body)") from None
    except (BadPart, BadTree, BadExtents) as error:
        raise ProblemError(400, str(error), field="(body)") from None
    except (web.RequestPayloadError, web.PayloadAccessError) as error:
        raise ProblemError(400, f"cannot be read: {' '.join(str(error).split())}", field="(body)") from None


@contextmanager
def disk_errors() -> Iterator[None]:
    """Raises Problem (507) if the disk is full, or its file system cannot have such a long file."""
    try:
        yield
    except OSError as error:
        if not is_full(error) and error.errno != errno.EFBIG:
            raise
        if error.errno == errno.EDQUOT:
            disk_space.suspect_quota()
        raise ProblemError(507, f"there is no room for these files here: {error.strerror}") from None


@contextmanager
def parts_errors() -> Iterator[None]:
    """Raises Problem (400) for invalid part numbers."""
    try:
        yield
    except BadParts as error:
        raise ProblemError(400, str(error), field="parts") from None
