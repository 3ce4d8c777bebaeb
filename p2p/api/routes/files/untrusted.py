"""What an untrusted node may do with this node's trees: the routes of its deposits, and the checks of the other routes
that are open to it (`p2p.filestore.untrusted`)."""

from __future__ import annotations

import asyncio
import re

from aiohttp import web

from coordination.access.callers import CALLER
from coordination.errors import Refused
from coordination.leader.term.leases import AttemptId
from p2p.api.routes.files import tree_requests
from p2p.api.routes.files.tree_requests import root_of
from p2p.api.server.bodies import check_query, query_int, query_text
from p2p.api.server.context import answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.policy import LOCAL, NODE, Policy, Routes
from p2p.filestore.node_files import HOLD_SECONDS, NodeFiles
from p2p.filestore.storing.store import Missing
from p2p.filestore.untrusted.deposits import Deposit
from p2p.transfer.parts import ranges

routes = Routes()

_ATTEMPT = re.compile(r"([^:,]{1,64}):([0-9]{1,9})")


def _not_own(node: str) -> Refused:
    return Refused(403, f"{node} is an untrusted node, and these files belong to none of its jobs", field="root")


async def check_reads(request: web.Request) -> None:
    """Raises Refused (403, 503). With ?node=, the request would be passed on with the cluster token."""
    node, readers = CALLER.get().untrusted_node, context(request).files.readers
    if node and ("node" in request.query or not await readers.may_read(node, root_of(request))):
        raise _not_own(node)


async def check_deposited(request: web.Request) -> None:
    """Raises Refused (403, 503)."""
    node, leader = CALLER.get().untrusted_node, context(request).files.leader
    if node and not (await leader.tree_rights(node, root_of(request), ())).has_deposited:
        raise _not_own(node)


@routes.post("/trees/deposit", Policy(NODE, LOCAL, accepts_bytes=True, for_workers=True))
async def begin(request: web.Request) -> web.Response:
    """Accepts the listing of a tree of the caller's ?attempts=JOB:N,…, and responds with the parts to send.
    ?data_bytes= is as for ``POST /trees``."""
    check_query(request, "attempts", "data_bytes")
    data_bytes = tree_requests.data_bytes_of(request)
    files, node = context(request).files, CALLER.get().untrusted_node
    attempts = [AttemptId(job, int(n)) for job, n in _ATTEMPT.findall(query_text(request, "attempts") or "")]
    if node and not (await files.leader.tree_rights(node, "", attempts)).may_deposit:
        raise _not_own(node)
    tree = await tree_requests.read_tree(request)
    with tree_requests.disk_errors():
        deposit = await files.run(Deposit, files.store, tree, proofs := files.deposits.proofs(node), data_bytes)
        is_ready = deposit.arrival is None or await files.run(files.expect, deposit.arrival, proofs)
    files.deposits.open(node, tree.root, deposit)
    progress = {"missing": await files.run(lambda: ranges(deposit.missing())), "copying": not is_ready}
    return answer(request, progress if data_bytes is None else {**progress, "sparse": True})  # 0.6.0 reads that flag


def _deposit_of(request: web.Request) -> Deposit:
    if (deposit := context(request).files.deposits.find(CALLER.get().untrusted_node, root_of(request))) is None:
        raise Refused(403, "the caller has begun no deposit of these files: POST /trees/deposit first", field="root")
    return deposit


@routes.post("/trees/{root}/deposit", Policy(NODE, LOCAL, held=True, for_workers=True))
async def take(request: web.Request) -> web.Response:
    """Accepts the concatenated bytes of ?parts=, with ?sparse=1 without their holes."""
    check_query(request, "parts", "sparse")
    deposit = _deposit_of(request)
    await tree_requests.read_parts(request, deposit.parts, deposit.write)
    return answer(request, {})


@routes.post("/trees/{root}/deposited", Policy(NODE, LOCAL, held=True, for_workers=True))
async def finish(request: web.Request) -> web.Response:
    """Reports a complete deposit to the leader, and replicates it to ?copies= trusted nodes, at most `files.copies`.
    Responds within seconds, and the client polls until the response is ``{"nodes", "wanted"}``."""
    check_query(request, "copies")
    files, node, root, deposit = (
        context(request).files,
        CALLER.get().untrusted_node,
        root_of(request),
        _deposit_of(request),
    )
    copies = min(query_int(request, "copies", least=0, most=1_000) or files.settings.copies, files.settings.copies)
    keeping = deposit.keeping = deposit.keeping or files.spawn(_keep(files, node, root, deposit, copies), "deposit")
    if not (await asyncio.wait([keeping], timeout=HOLD_SECONDS))[0]:
        return answer(request, {})
    deposit.keeping = None
    nodes = keeping.result()
    files.deposits.close(node, root)
    return answer(request, {"nodes": nodes, "wanted": min(copies, len(files.peers.staying()))})


async def _keep(files: NodeFiles, node: str, root: str, deposit: Deposit, copies: int) -> list[str]:
    try:
        with tree_requests.disk_errors():
            await files.run(deposit.finish)
    except Missing as error:
        raise ProblemError(409, str(error), field="root") from None
    files.on_change()
    await files.leader.note_deposit(node, root, files.node)
    return await files.spread(root, copies)
