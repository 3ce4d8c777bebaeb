"""``/download/{name}``: the content of a named version, for clients such as curl.

A response that has all the bytes of its Content-Length is correct: the receiving node verifies every chunk, takes a
missing or corrupt one from another node, and aborts the connection if no node has it. It stores nothing.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from aiohttp import web

from coordination.errors import Refused
from coordination.http.link import BYTES
from coordination.jobs.values import choices
from coordination.reads.files.names import FileVersion
from p2p.api.routes.files.downloads import ByteSpan, describe, find
from p2p.api.routes.files.names import find_version, wanted_version
from p2p.api.routes.files.outputs import IF_RANGE, RANGE
from p2p.api.server.context import Context, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.file_body import send_stream
from p2p.api.server.operation import DeclaredAnswer, Header, operation, string
from p2p.api.server.other_nodes import from_leader
from p2p.api.server.policy import LOCAL, MEMBER, Policy, Routes
from p2p.cluster.peer_client import PeerRefused
from p2p.filestore.fetching.tree_reader import TreeReader
from p2p.system.tasks import in_thread
from p2p.transfer import tar_layout
from p2p.transfer.download import Unavailable
from p2p.transfer.tar_layout import Segment
from p2p.transfer.tree import Tree

log = logging.getLogger(__name__)
routes = Routes(tag="download")

VERSION = "X-P2P-Version"
NAME = {
    "name": (
        "a name such as models/best for its newest version, models/best@3, or models/best@TAG",
        {"type": "string", "minLength": 1},
    )
}
PATH = string("path", "the path of one file in the folder")
_HEADERS = (
    Header(VERSION, "the number of the version", {"type": "integer", "minimum": 1}),
    Header("Content-Disposition", "the file name, which ends with .tar for a folder"),
    Header("ETag", "changes when the content changes"),
)


class DownloadContent(NamedTuple):
    """The body of a complete download."""

    file_name: bytes
    etag: str
    size: int
    segments: Callable[[], Iterable[Segment]]


@routes.get("/download/{name:.+}", Policy(MEMBER, LOCAL, held=True))
@operation(
    "downloadFiles",
    {
        200: DeclaredAnswer(media=BYTES, about="the file, or the folder as a tar archive", headers=_HEADERS),
        206: DeclaredAnswer(
            media=BYTES,
            about="the requested range",
            headers=(*_HEADERS, Header("Content-Range", "the byte range of this response")),
        ),
    },
    query=(PATH,),
    headers=(RANGE, IF_RANGE),
    path=NAME,
    problems=(404, 409, 416),
)
async def download(request: web.Request) -> web.StreamResponse:
    """Downloads a version of a name: a file as it is, and a folder as a tar archive.

    A download that breaks off is shorter than its `Content-Length`. To resume it, give the version's number or
    `If-Range`, because the newest version may have changed.
    """
    node_context = context(request)
    wanted = wanted_version(request)
    version = await _find_version(node_context, wanted)
    label = f"{version['name']}@{version['version']}"
    try:
        reader = await _open(node_context, version["root"])
        content = await in_thread(_content, reader.tree, version, _path(request))
        span, headers = describe(request, content.file_name, content.size, content.etag)
        if span.begin and not wanted.version and "If-Range" not in request.headers:
            detail = f"the first part may be of another version than {label}; resume with the version's number"
            raise Refused(409, detail, field="Range")
        wanted_span = ByteSpan(0, 0, is_part=False) if request.method == "HEAD" else span
        blocks = reader.stream(content.segments(), wanted_span.begin, wanted_span.end)
        first = await in_thread(next, blocks, None)  # an early failure can still get an error status
    except Unavailable as error:
        absence = await node_context.files.absence(version["root"])
        detail = f"{label} cannot be read: {absence.about(version['root']) if absence else error}"
        raise ProblemError(404, detail, field="name") from None
    response = web.StreamResponse(status=206 if span.is_part else 200, headers=headers)
    response.headers[VERSION] = str(version["version"])
    await response.prepare(request)
    await send_stream(request, response, node_context.files, _remaining(first, blocks, label))
    return response


async def _find_version(node_context: Context, wanted: choices.Single) -> FileVersion:
    """Asks the leader, or this node's copy if there is no leader. Raises Refused (404, 503)."""
    try:
        listed = await _ask_leader(node_context, wanted)
    except PeerRefused as error:
        raise Refused(404, error.detail, field="name") from None
    if listed is None:
        return (await find_version(node_context, wanted)).as_json(None, [])
    try:
        found: FileVersion = wanted.among(listed["versions"])
    except LookupError as error:
        raise Refused(404, str(error), field="name") from None
    return found


async def _ask_leader(node_context: Context, wanted: choices.Single) -> dict[str, Any] | None:
    """See `from_leader`."""
    try:
        return await from_leader(node_context, wanted.path)
    except PeerRefused:
        return await from_leader(node_context, f"/files/{wanted.name}")  # for release 0.6.0; see `Single.among`


async def _open(node_context: Context, root: str) -> TreeReader:
    """Raises Unavailable."""
    files = node_context.files
    sources = files.addresses(await files.possible_holders(root)) + files.archive_addresses()
    return TreeReader(root, files.store, sources, await files.numbered_anywhere(root))


def _path(request: web.Request) -> bytes | None:
    """`PATH` is taken from the raw URL, because file names need not be UTF-8."""
    query = dict(parse_qsl(request.rel_url.raw_query_string, keep_blank_values=True, errors="surrogateescape"))
    return query[PATH.name].encode("utf-8", "surrogateescape") if PATH.name in query else None


def _content(tree: Tree, version: FileVersion, path: bytes | None) -> DownloadContent:
    """Blocks for a long file list. Raises Refused (404)."""
    short_name = version["name"].rpartition("/")[2]
    if tree.is_single_file and path:
        raise Refused(404, f"{version['name']} is a single file; request it without a path", field="path")
    if tree.is_single_file or path is not None:
        entry = find(tree, path or b"")
        return DownloadContent(entry.path or short_name.encode(), f'"{entry.object}"', entry.size, lambda: [entry])
    created_at = int(version["created_at"])
    size = sum(map(tar_layout.length_of, tar_layout.segments(tree, created_at)))
    file_name = f"{short_name}@{version['version']}.tar".encode()
    return DownloadContent(
        file_name, f'"{tree.root}-{created_at}"', size, lambda: tar_layout.segments(tree, created_at)
    )


async def _remaining(block: bytes | None, blocks: Iterator[bytes], label: str) -> AsyncIterator[bytes]:
    """This block and the following ones. Raises ConnectionResetError, which aborts the connection."""
    try:
        while block is not None:
            yield block
            block = await in_thread(next, blocks, None)
    except Unavailable as error:
        log.warning("a download of %s was aborted: %s", label, error)
        raise ConnectionResetError("the rest cannot be read") from None
