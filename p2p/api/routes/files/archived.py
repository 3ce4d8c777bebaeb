"""Serves trees that no node has from the cluster's archive. The content is streamed, so it needs no disk space."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import NamedTuple

from aiohttp import web

from p2p.api.server.errors import ProblemError
from p2p.filestore.backup.archive import BackupArchive, BadObject
from p2p.filestore.backup.bucket import BucketError
from p2p.filestore.backup.parallel import in_parallel
from p2p.system.tasks import in_thread
from p2p.transfer.content import CHUNK_BYTES, digests_of
from p2p.transfer.tree import Entry

log = logging.getLogger(__name__)


class Slice(NamedTuple):
    """The bytes from `begin` to `end` of a chunk."""

    digest: bytes
    begin: int = 0
    end: int = CHUNK_BYTES


@contextmanager
def errors() -> Iterator[None]:
    """Raises Problem: 404 for a missing or corrupt object, and 503 while the archive is unreachable."""
    try:
        yield
    except BadObject as error:
        raise ProblemError(404, f"no node has these files, and in the archive {error}", field="root") from None
    except BucketError as error:
        raise ProblemError(503, f"no node has these files, and the archive cannot be read: {error}") from None


def slices_of(entry: Entry, begin: int, end: int) -> list[Slice]:
    """The chunks that hold a range of a file."""
    starts = zip(range(0, entry.size, CHUNK_BYTES), digests_of(entry.content), strict=True)
    return [Slice(digest, max(begin - at, 0), end - at) for at, digest in starts if begin - CHUNK_BYTES < at < end]


async def stream(
    request: web.Request, archive: BackupArchive, slices: Sequence[Slice], headers: Mapping[str, str], status: int = 200
) -> web.StreamResponse:
    """Respond with these slices. A failure after the first one closes the connection. The client then resumes at that
    slice and gets the error."""
    wanted = () if request.method == "HEAD" else slices
    pieces = in_parallel(lambda piece: archive.chunk(piece.digest)[piece.begin : piece.end], wanted)
    with errors():
        piece = await in_thread(next, pieces, None)
    response = web.StreamResponse(status=status, headers=headers)
    await response.prepare(request)
    try:
        while piece is not None:
            await response.write(piece)
            piece = await in_thread(next, pieces, None)
    except (BadObject, BucketError) as error:
        log.warning("a download from the archive failed: %s", error)
        if request.transport is not None:
            request.transport.close()
    return response
