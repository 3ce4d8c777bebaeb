"""``/peer/*``: requests between nodes. Bodies are msgpack; like all requests they need the cluster's token.
An untrusted node may use those that are `for_workers`.

A feature declares its own ``/peer`` routes beside its other routes.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial

from aiohttp import web

from coordination.access.callers import CALLER
from coordination.leader.monitoring.leader_events import HeardUpTo
from p2p.access import untrusted
from p2p.access.cluster_ca import cluster_ca
from p2p.access.records import AccessRecordsCopy
from p2p.api.routes.jobs import stored_logs
from p2p.api.routes.jobs.ports import JobPorts, ports_here
from p2p.api.routes.jobs.processes import JobProcesses, look
from p2p.api.routes.jobs.stacks import Stack, stack_here
from p2p.api.server.bodies import check_query, query_int, read_object, read_raw
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import Json
from p2p.api.server.policy import LOCAL, NODE, Policy, Routes
from p2p.api.server.relay import listens, relay
from p2p.api.server.untrusted_responses import checked
from p2p.cluster import lock_out
from p2p.cluster.membership.member import InvalidMeta, MalformedMessage, MembershipError
from p2p.cluster.membership.untrusted import MAX_BYTES, own_part
from p2p.cluster.peer_client import PACKED
from p2p.cluster.refused_nodes import MOST
from p2p.monitoring.status.node_info import Resources
from p2p.raft.journal import snapshot
from p2p.worker import dispatcher_client

routes = Routes()

MAX_CHUNK = 4 << 20
MAX_WAIT_SECONDS = 2.0  # long-poll limit for the leader's events; the follower has other work too


@routes.get("/peer/link", Policy(NODE, LOCAL, held=True, for_workers=True), allow_head=False)
async def link(request: web.Request) -> web.StreamResponse:
    """Opens a WebSocket between two voters, or the tunnel of an outbound-only node."""
    return await context(request).cluster.links.serve(request, untrusted=CALLER.get().untrusted_node or None)


@routes.post("/peer/gossip", Policy(NODE, LOCAL, for_workers=True))
async def gossip(request: web.Request) -> web.Response:
    """Handles a membership message, and responds with another."""
    check_query(request)
    node_context, limit = context(request), None
    if node := CALLER.get().untrusted_node:
        if request.content_length is None or request.content_length > MAX_BYTES:
            raise ProblemError(413, f"needs a Content-Length of at most {MAX_BYTES}", field="(body)")
        pool = (node_context.access.get(untrusted.KIND, node) or {}).get("pool")
        limit = partial(own_part, node=node, pool=pool, now_ms=time.time_ns() // 1_000_000)
    try:
        reply = await node_context.cluster.gossip.handle(await read_raw(request), limit)
    except (MalformedMessage, InvalidMeta) as error:
        raise ProblemError(400, str(error), field="(body)") from None
    except MembershipError as error:  # gossip is not running, or is overloaded
        raise ProblemError(503, str(error)) from None
    return web.Response(body=reply, content_type=PACKED)


@routes.get("/peer/hello", Policy(NODE, LOCAL, for_workers=True))
async def hello(request: web.Request) -> web.Response:
    """Returns this node's id, disk, cluster and configured peers."""
    check_query(request)
    return answer(request, context(request).cluster.hello(request.headers))


@routes.post("/peer/refused", Policy(NODE, LOCAL))
async def refused(request: web.Request) -> web.Response:
    """Records the nodes that another node has rejected: ``{"nodes": {node: why}}``."""
    check_query(request)
    nodes = (await read_object(request)).get("nodes")
    for node, why in list(nodes.items())[:MOST] if isinstance(nodes, dict) else ():
        context(request).cluster.refused.note(str(node), str(why))
    return answer(request, {})


@routes.get("/peer/links", Policy(NODE, LOCAL))
async def links(request: web.Request) -> web.Response:
    """Returns statistics of this voter's links: messages sent and dropped, and connections rejected."""
    check_query(request)
    return answer(request, context(request).cluster.links_status())


@routes.get("/peer/alerts", Policy(NODE, LOCAL))
async def alerts(request: web.Request) -> web.Response:
    """Returns the cluster's alerts and the leader-only events, for nodes with a copy of the queue.

    The request long-polls for changes. It has ?by= (the caller) and its read position (`LeaderEvents.more`).
    """
    check_query(request, "by", "life", "number", "changes")
    node_context, query = context(request), request.query
    heard_up_to = HeardUpTo(
        query.get("life", ""),
        query_int(request, "number", least=0, most=1 << 60) or 0,
        -1 if (changes := query_int(request, "changes", least=0, most=1 << 60)) is None else changes,
    )
    if not node_context.dispatcher.leads:
        raise ProblemError(503, "this node does not lead")
    news = await node_context.leader_events.more(
        query.get("by", ""), heard_up_to, MAX_WAIT_SECONDS, node_context.stopping.is_set
    )
    if not node_context.dispatcher.leads:
        raise ProblemError(503, "this node does not lead any more")
    return answer(request, news)


@routes.get("/peer/access", Policy(NODE, LOCAL, for_workers=True))
async def access(request: web.Request) -> web.Response:
    """Returns the leader's access records. If the caller has that ?version= already, waits up to ?wait= seconds for a
    change, and returns an empty object if there is none. With ?own=1, any node returns its own copy."""
    check_query(request, "version", "wait", "own")
    node_context = context(request)
    if "own" in request.query:
        return answer(request, _for_caller(node_context, node_context.access.copy)._asdict())
    version = request.query.get("version")
    node_context.dispatcher.check_leads()
    if not (wait := query_int(request, "wait", least=0, most=60) or 0):
        await node_context.read_point(request)  # the caller may reject a token because of this response
    await node_context.access.refresh()
    if version == node_context.access.copy.tag and not node_context.stopping.is_set():
        await node_context.access.changed(wait)
    copy = node_context.access.copy
    return answer(request, {} if version == copy.tag else _for_caller(node_context, copy)._asdict())


def _for_caller(node_context: Context, copy: AccessRecordsCopy) -> AccessRecordsCopy:
    """An untrusted node learns only which nodes it must not connect to, and which CA the current token has."""
    if not CALLER.get().untrusted_node:
        return copy
    removed = {node: {**record, "by": None} for node, record in copy.records.get(lock_out.KIND, {}).items()}
    records = {lock_out.KIND: removed}
    if node_context.settings.tls_ca is None:  # then `cluster_ca` reads no file
        (kind, name), ca = untrusted.CURRENT_CA, cluster_ca(node_context.settings, node_context.token)
        records[kind] = {name: {"pem": "".join(ca.values())}}
    return copy._replace(records=records)


@routes.post("/peer/genesis", Policy(NODE, LOCAL))
async def genesis(request: web.Request) -> web.Response:
    """Checks that this blank node sees the same members: ``{"members": [[node, disk]…]}``. Responds with ``{"why":
    ""}`` if it does, or else with the reason."""
    check_query(request)
    body = await read_object(request)
    members = body.get("members")
    if not isinstance(members, list) or not all(
        isinstance(m, list | tuple) and len(m) == 2 and all(isinstance(part, str) for part in m) for m in members
    ):
        raise ProblemError(400, "must be a list of [node, disk]", field="members")
    return answer(request, {"why": await context(request).cluster.confirms([(m[0], m[1]) for m in members])})


@routes.get("/peer/capabilities", Policy(NODE, LOCAL))
async def capabilities(request: web.Request) -> web.Response:
    """Returns the known resources of this node, or of ?node=."""
    check_query(request, "node")
    node_context = context(request)
    name = request.query.get("node", node_context.settings.node_id)
    found = await node_context.cluster.ask_capabilities(name)
    if found is None:
        raise ProblemError(404, f"nothing is known of {name[:80]!r}", field="node")
    if untrusted.is_untrusted(node_context.access, name):
        try:  # alerts suggest `start` and `pid` to admins as shell commands
            found = checked(Resources, {key: value for key, value in found.items() if key not in ("start", "pid")})
        except ValueError as error:
            raise ProblemError(502, f"the resources of {name} are not known: {error}", field="node") from None
    return answer(request, found)


@routes.get("/peer/logs/{job}/{attempt:[0-9]{1,9}}", Policy(NODE, LOCAL))
async def logs(request: web.Request) -> web.Response:
    """Lists the stored copies of an attempt's logs, from this node's copy of the queue."""
    check_query(request)
    job, attempt = request.match_info["job"], int(request.match_info["attempt"])
    return answer(request, {"logs": await stored_logs.recorded_here(context(request), job, attempt)})


@routes.get("/peer/processes/{job}/{attempt:[0-9]{1,9}}", Policy(NODE, LOCAL))
async def processes(request: web.Request) -> Json[JobProcesses]:
    """Returns the processes of a local attempt."""
    check_query(request)
    job, attempt = request.match_info["job"], int(request.match_info["attempt"])
    return answer(request, await look(context(request), job, attempt))


@routes.get("/peer/ports/{job}/{attempt:[0-9]{1,9}}", Policy(NODE, LOCAL))
async def ports(request: web.Request) -> Json[JobPorts]:
    """Returns the listening ports of a local attempt."""
    check_query(request)
    job, attempt = request.match_info["job"], int(request.match_info["attempt"])
    return answer(request, await ports_here(context(request), job, attempt))


@routes.get("/peer/stack/{job}/{attempt:[0-9]{1,9}}", Policy(NODE, LOCAL))
async def stack(request: web.Request) -> Json[Stack]:
    """Returns the saved stack traces of a local attempt, or takes new ones for the reason ?take=."""
    check_query(request, "take")
    job, attempt = request.match_info["job"], int(request.match_info["attempt"])
    return answer(request, await stack_here(context(request), job, attempt, request.query.get("take", "")))


@routes.post("/peer/wish", Policy(NODE, LOCAL))
async def wish(request: web.Request) -> web.Response:
    """Stores whether an operator wants this node to vote: ``{"voter": true|false}``."""
    check_query(request)
    voter = (await read_object(request)).get("voter")
    if not isinstance(voter, bool):
        raise ProblemError(400, "must be true or false", field="voter")
    node_context = context(request)
    await asyncio.to_thread(node_context.cluster.remember_wish, voter)
    node_context.cluster.refresh()
    return answer(request, {"voter": voter})


@routes.get("/peer/snapshot/{name}", Policy(NODE, LOCAL))
async def chunk(request: web.Request) -> web.Response:
    """Returns ?length= bytes of a snapshot, starting at ?offset=."""
    check_query(request, "offset", "length")
    offset = query_int(request, "offset", least=0, most=1 << 50) or 0
    length = query_int(request, "length", least=1, most=MAX_CHUNK) or MAX_CHUNK
    node_context = context(request)
    try:
        raw = await asyncio.to_thread(
            snapshot.read_chunk, node_context.cluster.snapshots, request.match_info["name"], offset, length
        )
    except snapshot.SnapshotError as error:
        raise ProblemError(404, str(error), field="name") from None
    return web.Response(body=raw, content_type="application/octet-stream")


@routes.post("/peer/desk/{call}", Policy(NODE, LOCAL, held=True, for_workers=True))
async def dispatcher_call(request: web.Request) -> web.Response:
    """Executes a worker's call to the leader's dispatcher (`p2p.worker.dispatcher_client`)."""
    check_query(request)
    node_context = context(request)
    body = await read_object(request)
    call = request.match_info["call"]
    try:
        result = await dispatcher_client.serve(
            node_context.dispatcher,
            call,
            body,
            lambda: not listens(node_context, request),
            untrusted=CALLER.get().untrusted_node,
        )
    except (KeyError, TypeError, ValueError, IndexError, AttributeError, OverflowError) as error:
        raise ProblemError(
            400, f"is not a valid {call[:40]!r} for this version: {type(error).__name__}", field="(body)"
        ) from None
    if result is None:
        raise ProblemError(404, f"there is no call {call[:40]!r}", field="call")
    return answer(request, result)


@routes.route("*", "/peer/tunnel/{node}/{path:.*}", Policy(NODE, LOCAL, held=True, accepts_bytes=True))
async def tunnel(request: web.Request) -> web.StreamResponse:
    """Relays a request to an outbound-only node through its tunnel."""
    rest = request.rel_url.raw_path.split("/", 4)[4]  # still quoted, because a name may contain a slash
    body = await read_raw(request)
    return await relay(request, request.match_info["node"], f"/{rest}", via_tunnel=True, body=body)
