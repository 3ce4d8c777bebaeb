"""Serves one file of a tree as a download, with range requests so that clients can resume.

The content comes from jobs, and a browser trusts this node's origin. Every file is therefore sent as an attachment, and
is never rendered as a page.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from aiohttp import web

from coordination.errors import Refused
from coordination.http.link import BYTES
from p2p.api.routes.files import archived
from p2p.api.routes.files.tree_requests import root_of
from p2p.api.routes.files.trees import from_elsewhere
from p2p.api.routes.jobs.logs import range_of
from p2p.api.server.bodies import check_query
from p2p.api.server.context import context
from p2p.api.server.errors import ProblemError
from p2p.api.server.file_body import ObjectRange, send
from p2p.api.server.policy import LOCAL, MEMBER, Policy, Routes
from p2p.api.server.relay import NO_HEADERS
from p2p.filestore.backup.archive import BackupArchive
from p2p.filestore.storing.store import Missing
from p2p.transfer.tree import Entry, Tree, shown

routes = Routes()

_NOT_PLAIN = re.compile(r"[^ !#$&-\[\]-~]")  # also quotes, backslashes and %, which clients treat differently


class ByteSpan(NamedTuple):
    """The bytes of a file from `begin` to `end`. `is_part` is true for a range request."""

    begin: int
    end: int
    is_part: bool


@routes.get(r"/trees/{root}/files/{path:[\s\S]+}", Policy(MEMBER, LOCAL, held=True))  # a name may contain newlines
async def one_file(request: web.Request) -> web.StreamResponse:
    """Downloads one file of a tree."""
    check_query(request)
    return await download(request, root_of(request), path_in(request))


def path_in(request: web.Request) -> bytes:
    """Returns the path after ``/…/…/files/``. It is taken from the raw URL, because file names need not be UTF-8."""
    raw = request.rel_url.raw_path.split("/", 4)[4]
    return unquote_to_bytes(raw.encode("utf-8", "surrogateescape"))


async def download(
    request: web.Request, root: str, path: bytes, *, added: Mapping[str, str] = NO_HEADERS
) -> web.StreamResponse:
    """Responds with one file of a tree, from any node. Raises Refused (404) and Problem (404, 416)."""
    files = context(request).files

    async def from_archive(archive: BackupArchive, tree: Tree) -> web.StreamResponse:
        entry = find(tree, path)
        span, headers = _describe(request, entry, added)
        slices = archived.slices_of(entry, span.begin, span.end)
        return await archived.stream(request, archive, slices, headers, 206 if span.is_part else 200)

    try:
        entry = find(await files.run(files.listed, root), path)
        await files.run(files.store.require, root, {entry.object: entry.size} if entry.size else {})
    except Missing:
        return await from_elsewhere(request, root, f"/trees/{root}/files/{quote(path)}", from_archive, added=added)
    span, headers = _describe(request, entry, added)
    response = web.StreamResponse(status=206 if span.is_part else 200, headers=headers)
    await response.prepare(request)
    if request.method != "HEAD":
        pieces = [ObjectRange(entry.object, span.begin, span.end - span.begin)] if entry.size else []
        await send(request, response, files, pieces)
    return response


def _describe(request: web.Request, entry: Entry, added: Mapping[str, str]) -> tuple[ByteSpan, dict[str, str]]:
    span, headers = describe(request, entry.path, entry.size, f'"{entry.object}"')
    return span, {**headers, **added}


def describe(request: web.Request, path: bytes, size: int, etag: str) -> tuple[ByteSpan, dict[str, str]]:
    """The requested bytes of a file, and the headers of the response. Raises Problem (416)."""
    span = _span(request, size, etag)
    headers = {
        "Content-Type": BYTES,
        "Content-Length": str(span.end - span.begin),
        "Content-Disposition": disposition(path),
        "X-Content-Type-Options": "nosniff",
        "Accept-Ranges": "bytes",
        "ETag": etag,
    }
    if span.is_part:
        headers["Content-Range"] = f"bytes {span.begin}-{span.end - 1}/{size}"
    return span, headers


def find(tree: Tree, path: bytes) -> Entry:
    """The file with this path. Raises Refused (404)."""
    entry = _first_from(tree, path)
    if entry is not None and entry.path == path and entry.is_file:
        return entry
    if entry is not None and entry.path == path and entry.is_link:
        raise Refused(404, f"{shown(path)} is a link to {shown(entry.content)}; request that path", field="path")
    inside = _first_from(tree, path + b"/")
    if (entry is not None and entry.path == path) or (inside is not None and inside.path.startswith(path + b"/")):
        raise Refused(404, f"{shown(path)} is a folder; request the files in it", field="path")
    raise Refused(404, f"there is no file {shown(path)}", field="path")


def _first_from(tree: Tree, path: bytes) -> Entry | None:
    """Returns the first entry that does not sort before this path."""
    at = bisect_left(tree.entries, path, key=lambda entry: entry.path)
    return tree.entries[at] if at < len(tree.entries) else None


def _span(request: web.Request, size: int, etag: str) -> ByteSpan:
    """Returns the requested range. If an If-Range header does not match, that is the whole file."""
    wanted = range_of(request)
    if wanted is None or request.headers.get("If-Range", etag) != etag:
        return ByteSpan(0, size, is_part=False)
    begin, end, _ = wanted.indices(size)
    if begin >= end:
        raise ProblemError(416, f"it has {size} bytes", field="Range", headers={"Content-Range": f"bytes */{size}"})
    return ByteSpan(begin, end, is_part=True)


def disposition(path: bytes) -> str:
    """Returns a Content-Disposition value that is safe for any file name (RFC 6266, appendix D)."""
    name = path.rpartition(b"/")[2].decode("utf-8", "replace")
    return f"attachment; filename=\"{_NOT_PLAIN.sub('_', name)}\"; filename*=UTF-8''{quote(name, safe='')}"
