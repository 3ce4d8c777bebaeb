"""``/trees``: uploads and downloads of trees by root (`p2p.transfer`), used by nodes and ``p2pctl``. A node serves its
own store, and relays requests for other trees to a node that has them.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import msgpack
from aiohttp import web

from coordination.errors import Refused
from coordination.http.link import BYTES
from p2p.api.routes.files import archived
from p2p.api.routes.files.tree_requests import (
    checked_size,
    data_bytes_of,
    disk_errors,
    parts_errors,
    read_new_tree,
    read_parts,
    root_of,
)
from p2p.api.routes.files.untrusted import check_deposited, check_reads
from p2p.api.server.bodies import check_query, query_int, query_text, read_raw
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.file_body import ObjectRange, send
from p2p.api.server.policy import ADMIN, LOCAL, MEMBER, NODE, Policy, Routes
from p2p.api.server.relay import DIRECT, NO_HEADERS, NOT_HERE, elsewhere, relay
from p2p.filestore.backup.archive import BackupArchive
from p2p.filestore.copying import bundles
from p2p.filestore.fetching import priorities
from p2p.filestore.freeing.job_room import KEPT
from p2p.filestore.leaving import handover
from p2p.filestore.storing.cache_entries import CacheEntry
from p2p.filestore.storing.store import IncomingTree, Missing, Store
from p2p.system.tasks import in_thread
from p2p.transfer.holes import LEAST_BYTES
from p2p.transfer.listing import DATA_BYTES, WHOLE_BYTES, WHOLE_TREE, WITH_CONTENT
from p2p.transfer.parts import FileChunk, Parts, ranges
from p2p.transfer.sparse_body import SPARSE, Span, head_of
from p2p.transfer.tree import ROOT, Tree

routes = Routes()

# Without these keys in the response about a tree's copies, a client of 0.6.0 silently omits those fields and the times.
_FOR_0_6_0 = {"job_fields": ["links", "not_sent", "git", "project", "continues"], "keeps_times": True}

KEEP_SECONDS = 8.0
LOOK_SECONDS, REFUSED_SECONDS = 0.05, 2.0


def _roots_of(request: web.Request) -> list[str]:
    """The roots in ?roots=. Raises Problem (400)."""
    check_query(request, "roots")
    roots = (query_text(request, "roots") or "").split(",")
    if len(roots) > bundles.MOST_TREES or not all(map(ROOT.fullmatch, roots)):
        raise ProblemError(400, f"must be 1 to {bundles.MOST_TREES} roots, separated by commas", field="roots")
    return roots


# -- uploads -----------------------------------------------------------------------------------------------------------


@routes.post("/trees", Policy(MEMBER, LOCAL, audit="response", accepts_bytes=True))
async def begin(request: web.Request) -> web.Response:
    """Accepts the listing of a tree (`p2p.transfer.tree`), and responds with the parts that this node lacks. With
    ``"copying": true``, the node is still taking parts from its other files, and the client may repeat the request.
    ?data_bytes= is the size of the tree without its holes."""
    check_query(request, "data_bytes")
    files, data_bytes = context(request).files, data_bytes_of(request)
    root, tree = await read_new_tree(request)
    if tree is None or files.store.has(root):  # another upload may have completed it meanwhile
        await files.run(files.store.touch, root)
        return answer(request, {"root": root, "missing": ""})
    with disk_errors():
        arrival = await files.run(files.store.receive, tree)
        arrival.data_bytes = arrival.data_bytes if data_bytes is None else data_bytes
        is_ready = await files.run(files.expect, arrival)
    progress = await _progress(request, arrival)
    if progress["missing"]:  # clients of 0.6.0 send ?copies= and ?sparse= only after these two flags
        progress["keeps"] = True
    if data_bytes is not None:
        progress["sparse"] = True
    if not is_ready:
        progress["copying"] = True
    return answer(request, progress)


@routes.post("/trees/{root}/parts", Policy(MEMBER, LOCAL, audit=None, held=True))
async def take(request: web.Request) -> web.Response:
    """Accepts the concatenated bytes of ?parts=, and responds with the parts that are still missing. With ?copies=,
    it also replicates a complete tree, and ``"kept"`` has the response of ``keep``. With ?sparse=1, the body leaves
    out holes (`p2p.transfer.sparse_body`)."""
    check_query(request, "parts", "copies", "sparse")
    copies = _copies_of(request)
    files, root = context(request).files, root_of(request)
    arrival = files.store.arriving(root)
    if arrival is None:
        if files.store.has(root):  # another upload has completed it
            return answer(request, {"root": root, "missing": ""})
        raise Refused(404, "this node does not expect these files: POST /trees first", field="root")
    began = time.monotonic()
    size_bytes = 0

    def write(numbers: Sequence[int], data: bytes) -> None:
        nonlocal size_bytes
        size_bytes += len(data)
        if "sparse" not in request.query:
            files.network.observe_client_upload(size_bytes, time.monotonic() - began)
        arrival.write_all(numbers, data)

    await read_parts(request, arrival.parts, write)
    progress = await _progress(request, arrival)
    if "copies" in request.query and not progress["missing"]:
        progress["kept"] = await _replicate(context(request), root, copies)
    return answer(request, progress)


async def _progress(request: web.Request, arrival: IncomingTree) -> dict[str, Any]:
    """Returns the missing parts, and finishes the tree if there are none."""
    files = context(request).files
    with disk_errors():
        missing = await files.run(_settle, arrival)
    if not missing:
        files.on_change()
    return {"root": arrival.tree.root, "missing": missing}


def _settle(arrival: IncomingTree) -> str:
    missing = arrival.missing()
    if not missing:
        try:
            arrival.finish()
        except Missing:
            missing = arrival.missing()
    return ranges(missing)


# -- replication -------------------------------------------------------------------------------------------------------


@routes.post("/trees/{root}/keep", Policy(MEMBER, LOCAL, audit=None, held=True))
async def keep(request: web.Request) -> web.Response:
    """Replicates a tree to ?copies= nodes (by default `files.copies`), and reports it to the leader.

    Responds within seconds with ``{"nodes", "wanted", "done", "refused"}``, and the client polls until `done`.
    `refused` means that too few nodes accept a copy. If there is one copy because the other nodes are away, `away`
    lists them.
    """
    check_query(request, "copies")
    return answer(request, await _replicate(context(request), root_of(request), _copies_of(request)))


def _copies_of(request: web.Request) -> int:
    return query_int(request, "copies", least=0, most=1_000) or context(request).files.settings.copies


async def _replicate(node_context: Context, root: str, copies: int) -> dict[str, Any]:
    files, here = node_context.files, node_context.settings.node_id
    if not files.store.has(root):
        raise Refused(404, "this node does not have these files", field="root")
    files.report_now()
    nodes, done, refused = [here], False, False
    try:
        async with asyncio.timeout(KEEP_SECONDS):
            while not done:
                nodes = await files.spread(root, copies)
                refused = len(nodes) < min(copies, len(files.others()) + 1)
                done = not refused and here in await files.holders(root)
                if not done:
                    await asyncio.sleep(REFUSED_SECONDS if refused else LOOK_SECONDS)
    except TimeoutError:
        pass  # replication continues
    response = {"nodes": nodes, "wanted": copies, "done": done, "refused": refused, **_FOR_0_6_0}
    away = sorted(files.targets.absent()) if len(nodes) < min(copies, 2) else []
    return response | {"away": away} if away else response


@routes.post("/trees/{root}/hold", Policy(ADMIN, LOCAL, held=True))
async def hold(request: web.Request) -> web.StreamResponse:
    """Makes this node, or ?node=, fetch a copy from ?source= or any holder. Responds within seconds with ``{"has",
    "left", "took", "why"}``, and the client polls until `has`. With ?priority= (normal or repair), the fetch
    stops as soon as the client disconnects or pauses."""
    check_query(request, "source", "node", "priority")
    named = query_text(request, "priority", tuple(level.name.lower() for level in priorities.Priority))
    if (other := elsewhere(request, query_text(request, "node"))) is not None:
        return await relay(request, other, request.rel_url.raw_path_qs)
    asked = root_of(request), query_text(request, "source"), priorities.Priority[named.upper()] if named else None
    return answer(request, await context(request).files.hold(*asked, is_gone=lambda: request.transport is None))


@routes.post("/trees/hold", Policy(NODE, LOCAL, held=True))
async def hold_bundle(request: web.Request) -> web.Response:
    """Makes this node fetch the small trees among ?roots=. The client polls until ``{"has", "done"}`` is done."""
    return answer(request, await context(request).files.hold_bundle(_roots_of(request)))


@routes.post("/trees/bundle", Policy(NODE, LOCAL, held=True))
async def take_bundle(request: web.Request) -> web.Response:
    """Stores the small trees of the bundle in the body (`p2p.filestore.copying.bundles`). Responds with ``{"has",
    "free_bytes"}``, where `has` lists the roots of those that are verified and on this node's disk."""
    check_query(request)
    return answer(request, await context(request).files.take_bundle(await read_raw(request)))


@routes.post("/trees/cache", Policy(NODE, LOCAL, held=True))
async def take_cached(request: web.Request) -> web.Response:
    """Makes this node take over the cache entry in the body from the leaving node ?source=. Responds as ``hold``."""
    check_query(request, "source")
    try:
        entry = CacheEntry(*msgpack.unpackb(await read_raw(request), use_list=False)[:6])
        is_valid = ROOT.fullmatch(entry.root) and tuple(map(type, entry[:6])) == (str, str, bytes, str, bool, tuple)
    except (ValueError, TypeError, KeyError):
        is_valid = False
    if not is_valid:
        raise ProblemError(400, "must be a cache entry", field="(body)")
    return answer(request, await handover.take(context(request).files, entry, query_text(request, "source")))


@routes.post("/trees/download", Policy(NODE, LOCAL, held=True))
async def download(request: web.Request) -> web.Response:
    """Makes this node download a URL for a node that cannot. The body is ``[node, key, url]`` in JSON. Responds within
    seconds, and the client polls until the response is not empty (`p2p.worker.inputs.url_helpers`)."""
    check_query(request)
    try:
        node, key, url = map(str, json.loads(await read_raw(request)))
        urlsplit(url)
    except (ValueError, TypeError):
        raise ProblemError(400, "must be a JSON list of a node, a key and a URL", field="(body)") from None
    return answer(request, await context(request).errands.poll(node, key, url))


@routes.post(
    "/trees/{root}/verify", Policy(MEMBER, LOCAL, check=check_reads, audit=None, held=True, for_workers=True)
)  # a client reports a corrupt download
async def verify(request: web.Request) -> web.StreamResponse:
    """Makes this node, or ?node=, verify its copy and fetch corrupt parts again. Responds with ``{"sound"}``, which is
    null until the check has finished."""
    check_query(request, "node")
    if (other := elsewhere(request, query_text(request, "node"))) is not None:
        return await relay(request, other, request.rel_url.raw_path_qs)
    files, root = context(request).files, root_of(request)
    try:
        return answer(request, {"sound": await files.verify(root)})
    except Missing as error:
        raise Refused(404, str(error), field="root") from None


# -- downloads ---------------------------------------------------------------------------------------------------------


@routes.get("/trees", Policy(MEMBER, LOCAL))
async def bundle(request: web.Request) -> web.Response:
    """Returns this node's small trees among ?roots= as a bundle (`p2p.filestore.copying.bundles`)."""
    files = context(request).files
    return web.Response(body=await files.run(bundles.pack, files.store, _roots_of(request)), content_type=BYTES)


@routes.get("/trees/{root}", Policy(MEMBER, LOCAL, check=check_reads, for_workers=True))
async def listing(request: web.Request) -> web.StreamResponse:
    """Returns the listing of a tree in its stored format, or on request a small tree whole (`p2p.transfer.listing`)."""
    check_query(request)
    files, root = context(request).files, root_of(request)
    if KEPT in request.headers:  # the caller is about to delete its own copy
        await files.run(files.store.check, root)
    try:
        body, headers = await files.run(_read_listing, files.store, root, WITH_CONTENT in request.headers)
    except Missing:

        async def from_archive(archive: BackupArchive, tree: Tree) -> web.StreamResponse:
            return web.Response(body=tree.raw, content_type=BYTES)

        try:
            return await from_elsewhere(request, root, request.rel_url.raw_path_qs, from_archive)
        except ProblemError:
            if (remains := files.store.remains(root)) is None:
                raise
            return web.Response(body=remains.raw, content_type=BYTES)  # its other files can still be read
    return web.Response(body=body, headers=headers)


def _read_listing(store: Store, root: str, with_content: bool) -> tuple[bytes, dict[str, str]]:
    """The body of the response, and its headers. Raises Missing."""
    tree = store.tree(root)
    headers = {KEPT: "1"} if store.keeps(root) else {}
    if (held := store.find(root)) is not None and held.hole_bytes:
        headers[DATA_BYTES] = str(held.data_bytes)
    if with_content and tree.size + len(tree.raw) <= WHOLE_BYTES:
        whole = bundles.pack_whole(store, tree)
        if whole is not None:
            return whole, {"Content-Type": WHOLE_TREE, **headers}
    return tree.raw, {"Content-Type": BYTES, **headers}


@routes.get("/trees/{root}/parts", Policy(MEMBER, LOCAL, check=check_reads, held=True, for_workers=True))
async def parts(request: web.Request) -> web.StreamResponse:
    """Returns the concatenated bytes of ?parts=. A node that has the tree also accepts ?offset= and ?length=, and
    leaves out holes on request (`p2p.transfer.sparse_body`)."""
    check_query(request, "parts", "offset", "length")
    is_stripe = "offset" in request.query or "length" in request.query
    files, root = context(request).files, root_of(request)
    try:
        numbered = await files.run(files.numbered, root)
        with parts_errors():
            pieces, size = await files.run(_stored_pieces, files.store, root, numbered, query_text(request, "parts"))
    except Missing:
        if is_stripe:
            raise Refused(404, "this node does not have these files", field="root") from None
        return await _parts_from_elsewhere(request, root)
    if is_stripe:
        offset = query_int(request, "offset", least=0, most=size) or 0
        size = query_int(request, "length", least=1, most=size - offset) or size - offset
        pieces = _stripe(pieces, offset, size)
    head, headers = b"", {"Content-Type": BYTES}
    if SPARSE in request.headers and (held := files.store.find(root)) is not None and held.hole_bytes:
        head, pieces = await files.run(_without_holes, files.store, numbered, pieces)
        size = len(head) + sum(piece.length for piece in pieces)
        headers[SPARSE] = "1"
    response = web.StreamResponse(headers={**headers, "Content-Length": str(size)})
    await response.prepare(request)
    if request.method != "HEAD":
        await send(request, response, files, pieces, head)
    return response


async def _parts_from_elsewhere(request: web.Request, root: str) -> web.StreamResponse:
    """If each copy has lost other files, no node has all of these parts until one is repaired. The client retries."""
    try:
        return await from_elsewhere(request, root, request.rel_url.raw_path_qs, partial(_archived_parts, request))
    except ProblemError as problem:
        if DIRECT in request.headers or root not in context(request).files.repairing:
            raise
        raise ProblemError(503, problem.detail, field="root") from None


def _stored_pieces(store: Store, root: str, numbered: Parts, text: str | None) -> tuple[list[ObjectRange], int]:
    """As `_pieces`. Raises Missing if one is gone, since no other node could step in once the response has begun."""
    pieces, size = _pieces(numbered, text or "")
    store.require(root, {piece.object: numbered.size_of(piece.object) for piece in pieces})
    return pieces, size


def _without_holes(store: Store, numbered: Parts, pieces: list[ObjectRange]) -> tuple[bytes, list[ObjectRange]]:
    """The head of a sparse body, and the pieces that follow it."""
    spans: list[Span] = []
    with_data = []
    position = 0
    for id, offset, length in pieces:
        whole = offset, offset + length
        for start, end in store.content.data_ranges(id, *whole) if numbered.size_of(id) >= LEAST_BYTES else [whole]:
            spans.append((position + start - offset, position + end - offset))
            with_data.append(ObjectRange(id, start, end - start))
        position += length
    return head_of(spans), with_data


async def _archived_parts(request: web.Request, archive: BackupArchive, tree: Tree) -> web.StreamResponse:
    def choose() -> list[FileChunk]:
        numbered = Parts(tree)
        return [numbered[number] for number in numbered.parse(query_text(request, "parts") or "")]

    with parts_errors():
        chosen = await context(request).files.run(choose)
    headers = {"Content-Type": BYTES, "Content-Length": str(checked_size(sum(part.length for part in chosen)))}
    return await archived.stream(request, archive, [archived.Slice(part.digest) for part in chosen], headers)


def _pieces(numbered: Parts, text: str) -> tuple[list[ObjectRange], int]:
    """Merges adjacent parts into pieces. Returns the pieces and their total size."""
    pieces: list[ObjectRange] = []
    size = 0
    for number in numbered.parse(text):
        part = numbered[number]
        size += part.length
        if pieces and pieces[-1].object == part.object and pieces[-1].offset + pieces[-1].length == part.offset:
            pieces[-1] = pieces[-1]._replace(length=pieces[-1].length + part.length)
        else:
            pieces.append(ObjectRange(part.object, part.offset, part.length))
    return pieces, checked_size(size)


def _stripe(pieces: list[ObjectRange], offset: int, length: int) -> list[ObjectRange]:
    """The pieces that hold this range of their concatenated bytes."""
    found = []
    position = 0
    for piece in pieces:
        start = max(offset - position, 0)
        end = min(offset + length - position, piece.length)
        if start < end:
            found.append(piece._replace(offset=piece.offset + start, length=end - start))
        position += piece.length
    return found


async def from_elsewhere(
    request: web.Request,
    root: str,
    path: str,
    from_archive: Callable[[BackupArchive, Tree], Awaitable[web.StreamResponse]],
    *,
    added: Mapping[str, str] = NO_HEADERS,
) -> web.StreamResponse:
    """Relays `path` to a node that has the tree, adding the `added` headers. Falls back to `from_archive` if only the
    archive has it. Raises Problem: 404, or 503 if a live node that may have the tree has not responded."""
    node_context = context(request)
    silence = ""
    if DIRECT not in request.headers:
        for node in await node_context.files.possible_holders(root):
            if node != node_context.settings.node_id and node_context.cluster.knows(node):
                try:
                    return await relay(request, node, path, added=added)
                except ProblemError as problem:
                    if NOT_HERE not in problem.headers and node in node_context.files.others():
                        silence = silence or problem.detail
        if (archive := node_context.files.archive) is not None:
            with archived.errors():
                tree = await in_thread(archive.find, root)
            if tree is not None:
                return await from_archive(archive, tree)
    absence = None if DIRECT in request.headers else await node_context.files.absence(root)
    if silence and absence is None:
        raise ProblemError(503, silence, field="root")
    detail = absence.about(root) if absence else f"no node that can be reached has the files {root[:12]}"
    raise ProblemError(404, detail, field="root", headers={NOT_HERE: "1"})


@routes.post("/trees/{root}/drop", Policy(ADMIN, LOCAL, check=check_deposited, for_workers=True))
async def drop(request: web.Request) -> web.Response:
    """Deletes this node's copy unless a name or a job needs it. Responds with ``{"dropped"}``."""
    check_query(request)
    return answer(request, {"dropped": bool(await context(request).files.old.drop([root_of(request)]))})


@routes.post("/trees/drop", Policy(NODE, LOCAL))
async def drop_several(request: web.Request) -> web.Response:
    """Deletes this node's copies of those of ?roots= that no name or job needs. Responds with ``{"dropped"}``."""
    return answer(request, {"dropped": await context(request).files.old.drop(_roots_of(request))})
