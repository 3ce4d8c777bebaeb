"""``/invites``, where admins invite machines, and ``/join``, where a machine presents its join token."""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
from pathlib import Path
from typing import Annotated, Any

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from config.settings import NODE_ID
from coordination.errors import Refused
from coordination.http.link import BYTES
from coordination.jobs.field_types import Number, Root, StrictModel, Whole
from coordination.responses import AsOf, says
from p2p.access import confinement, join_script, untrusted
from p2p.access.cluster_ca import cluster_ca
from p2p.access.invites import AGAIN, Invite, InviteRecord, Invites
from p2p.api.routes.access.removal import let_back_in
from p2p.api.routes.access.users import NO_STORE
from p2p.api.routes.files.downloads import download
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server import caller_header
from p2p.api.server.bad_tokens import BadTokens
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import PLAIN, TEXT, DeclaredAnswer, Header, Json, fresh, operation
from p2p.api.server.policy import ADMIN, OPEN, Policy, Routes
from p2p.api.server.security import bearer_token

log = logging.getLogger(__name__)
routes = Routes()

NODE = {"node": ("the invited node's id", {"type": "string", "minLength": 1})}
TOKEN = Header("P2P-Join-Token", "the join token")
LONGEST_SECONDS = 7 * 86_400
MOST_ADDRESSES = 3
MOST_BYTES = 256 << 10
BAD_TOKENS = web.AppKey("bad_join_tokens", BadTokens)
SCRIPT, SHELL_SCRIPT = web.AppKey("join_script", bytes), web.AppKey("join_shell_script", bytes)
EXAMPLE = {"node": "gpu-7", "root": "5f" * 32, "size": 1_500_000, "install": {}, "files": {}}


class NewInvite(StrictModel):
    """An invite, as `p2pctl fleet invite` prepares it."""

    node: Annotated[str, Field(pattern=NODE_ID.pattern)] = Field(description="the id of the node")
    expires_seconds: Number = Field(3_600, gt=0, le=LONGEST_SECONDS, description="lifetime of the join token")
    root: Root = Field(description="an uploaded folder with the release's wheel")
    size: Whole = Field(ge=0, le=1 << 30, description="size of the wheel in bytes")
    install: dict[str, Any] = Field(description="the options of the installation; `wheel` is the file's name")
    files: dict[str, Any] = Field(description="the node's key and settings, which are handed out once")
    trusted: bool = Field(True, description="false: the machine gets a worker's credential, and not the cluster token")


IsMember = Annotated[bool, says("whether the node has already joined, so that the invite only upgrades it")]


class InviteList(TypedDict):
    """The open invites, and the others of about the last week."""

    invites: list[InviteRecord]
    ca_fingerprints: Annotated[list[str], says("the CAs that the leader trusts; empty without a token")]
    token_ca: Annotated[str | None, says("the certificate of the token's CA; null if the cluster has its own CA")]
    trusts_new_machines: Annotated[bool, says("whether new pools and invites get the cluster token by default")]
    untrusted_nodes: Annotated[list[str], says("the nodes that have or had a worker's credential")]
    as_of: AsOf


class IssuedInvite(InviteRecord):
    """A new invite."""

    token: Annotated[str, says("the join token, which cannot be read again")]
    is_member: IsMember
    was_removed: Annotated[bool, says("whether the node is locked out, so that the invite readmits it")]
    addresses: Annotated[list[str], says("HOST:PORT of nodes that serve /join.py")]
    script_sha256: Annotated[str, says("the digest of /join.py on these nodes")]


class JoinPlan(TypedDict):
    """The installation that precedes the use of an invite."""

    node: str
    is_member: IsMember
    install: Annotated[dict[str, Any], says("as given when the invite was created")]


class JoinCredentials(TypedDict):
    """The credentials and settings of an invited node."""

    node: str
    cluster_id: str
    cluster_token: Annotated[str, says("for an untrusted node, its worker's credential")]
    files: Annotated[dict[str, Any], says("as given when the invite was created")]


def prepare(app: web.Application) -> None:
    app[BAD_TOKENS], app[SCRIPT] = BadTokens(), Path(join_script.__file__).read_bytes()
    app[SHELL_SCRIPT] = Path(join_script.__file__).with_name("join.sh").read_bytes()


@routes.get("/invites", Policy(ADMIN))
@operation("listInvites", fresh())
async def listing(request: web.Request) -> Json[InviteList]:
    """Lists the invites for new machines."""
    node_context = context(request)
    as_of = await node_context.read_point(request)
    fingerprints = list(await asyncio.to_thread(cluster_ca, node_context.settings, node_context.token))
    listed: InviteList = {
        "invites": await _invites(node_context).listing(),
        "ca_fingerprints": fingerprints,
        "token_ca": _token_ca(node_context),
        "trusts_new_machines": trusts_new_machines(node_context),
        "untrusted_nodes": sorted(await node_context.access.stored(untrusted.KIND)),
        "as_of": as_of,
    }
    return answer(request, listed, as_of=as_of)


def _token_ca(node_context: Context) -> str | None:
    if node_context.settings.tls_ca is not None:
        return None
    return "".join(cluster_ca(node_context.settings, node_context.token).values()) or None


def trusts_new_machines(node_context: Context) -> bool:
    return node_context.token.current is None or not confinement.is_on(node_context.access)


@routes.post("/invites", Policy(ADMIN))
@operation("addInvite", {201: PLAIN}, body=NewInvite, example=EXAMPLE, problems=(409,))
async def add(request: web.Request, body: NewInvite) -> Json[IssuedInvite]:
    """Creates an invite, and returns its join token. It replaces the node's earlier invite."""
    node_context, content = context(request), {"install": body.install, "files": body.files}
    if node_context.token.current is None:
        raise Refused(409, "invites need a cluster with a token")
    if len(json.dumps(content)) > MOST_BYTES:
        raise Refused(413, f"the node's settings exceed {MOST_BYTES >> 10} KiB", field="files")
    if not (addresses := _addresses(node_context)):
        raise Refused(409, "no node with the leader's release accepts connections; finish the upgrade first")
    if pool := (node_context.access.get(untrusted.KIND, body.node) or {}).get("pool"):
        raise Refused(409, f"{body.node} is a machine of the pool {pool}; choose another name", field="node")
    if not body.trusted:
        untrusted.check_cluster(node_context.cluster)
        untrusted.check_name(node_context.access, node_context.cluster, body.node)
    release = {"root": body.root, "size": body.size}
    invite, token = await _invites(node_context).create(
        body.node, body.expires_seconds, release, content, trusted=body.trusted
    )
    issued: IssuedInvite = {
        **invite,
        "token": token,
        "is_member": _is_member(node_context, body.node),
        "was_removed": body.node in node_context.cluster.lock_out.nodes,
        "addresses": addresses,
        "script_sha256": hashlib.sha256(request.app[SCRIPT]).hexdigest(),
    }
    return answer(request, issued, status=201, headers=NO_STORE)


@routes.delete("/invites/{node}", Policy(ADMIN))
@operation("revokeInvite", body=Nothing, path=NODE, problems=(404, 409))
async def revoke(request: web.Request, body: Nothing) -> Json[InviteRecord]:
    """Revokes a node's unused invite."""
    return answer(request, await _invites(context(request)).revoke(request.match_info["node"]))


@routes.get("/join.py", Policy(OPEN))
@operation("getJoinScript", DeclaredAnswer(media=TEXT, about="a Python script"))
async def script(request: web.Request) -> web.Response:
    """Returns the script with which a machine joins. Needs no token. Check its SHA-256 before you run it."""
    return web.Response(body=request.app[SCRIPT], content_type="text/plain")


@routes.get("/join.sh", Policy(OPEN))
@operation("getJoinShellScript", DeclaredAnswer(media=TEXT, about="a shell script"))
async def shell_script(request: web.Request) -> web.Response:
    """Returns the script with which a joining machine finds or obtains a suitable Python. Needs no token."""
    return web.Response(body=request.app[SHELL_SCRIPT], content_type="text/plain")


@routes.get("/join", Policy(OPEN))  # it checks a join token itself
@operation("getJoinPlan", headers=(TOKEN,), problems=(401, 429))
async def plan(request: web.Request) -> Json[JoinPlan]:
    """Returns the installation options of an invite. The invite stays open."""
    invite = await _presented(request)
    node, install = invite.record["node"], invite.content["install"]
    return answer(
        request, {"node": node, "is_member": _is_member(context(request), node), "install": install}, headers=NO_STORE
    )


@routes.get("/join/release", Policy(OPEN))  # it checks a join token itself
@operation("getJoinRelease", DeclaredAnswer(media=BYTES, about="a wheel"), headers=(TOKEN,), problems=(401, 404, 429))
async def release(request: web.Request) -> web.StreamResponse:
    """Downloads the release of an invite. The invite stays open."""
    invite = await _presented(request)
    try:
        return await download(request, invite.record["root"], str(invite.content["install"].get("wheel")).encode())
    except ProblemError as problem:
        if problem.status != 404:
            raise
        advice = AGAIN.format(node=invite.record["node"])
        raise ProblemError(404, f"no live node has the release of this invite; {advice}") from None


@routes.post("/join", Policy(OPEN, audit="response"))  # it checks a join token itself
@operation("join", body=Nothing, headers=(TOKEN,), problems=(401, 409))
async def join(request: web.Request, body: Nothing) -> Json[JoinCredentials]:
    """Uses an invite up, and returns the node's credentials. A removed node is readmitted with its new certificate."""
    node_context, invite = context(request), await _presented(request)
    node, address = invite.record["node"], _address(request)
    if not invite.is_trusted:  # a node may have taken the name since the invite was created
        untrusted.check_name(node_context.access, node_context.cluster, node)
    if node in node_context.cluster.lock_out.nodes:  # first, because a failure here must leave the invite open
        await let_back_in(node_context, node, new_certificate=True)
    token = await _invites(node_context).use(invite, address)
    log.warning("the invite for %s was used from %s", node, address)
    cluster, files = node_context.cluster.cluster, invite.content["files"]
    return answer(
        request, {"node": node, "cluster_id": cluster, "cluster_token": token, "files": files}, headers=NO_STORE
    )


def _invites(node_context: Context) -> Invites:
    return Invites(node_context.access, node_context.dispatcher, node_context.token)


async def _presented(request: web.Request) -> Invite:
    """The open invite of the request's token. Raises Problem (401), which is delayed after repeated failures."""
    node_context = context(request)
    await node_context.read_point(request)  # a deposed leader does not know the invites of its successor
    await node_context.access.refresh()  # a new leader's copy may lack a removal that makes the invite lapse
    try:
        return await _invites(node_context).find(request.headers.get(TOKEN.name, ""))
    except Refused as error:
        if error.status != 401:
            raise
        raise await reject_token(request, str(error)) from None


async def reject_token(request: web.Request, why: str) -> ProblemError:
    """The response to an invalid join token, which is delayed after repeated failures."""
    await request.app[BAD_TOKENS].delay(_address(request), from_peer=False)
    return ProblemError(401, why, field=TOKEN.name, headers={"WWW-Authenticate": TOKEN.name})


def _address(request: web.Request) -> str:
    """The machine's address, even if another node forwarded its request."""
    forwarded = request.headers.get(caller_header.HEADER)
    if forwarded is not None and context(request).token.accepts(bearer_token(request) or ""):
        return caller_header.decode(forwarded).address
    return request.remote or ""


def _is_member(node_context: Context, node: str) -> bool:
    return node in node_context.nodes() and node not in node_context.cluster.lock_out.nodes


def _addresses(node_context: Context) -> list[str]:
    """Long-lived nodes that run this node's code, and therefore serve the same script."""
    nodes = node_context.nodes()
    own = nodes[node_context.settings.node_id]
    same = [row for row in nodes.values() if (row["version"], row.get("code")) == (own["version"], own.get("code"))]
    live = [row for row in same if row["state"] == "alive"]
    live.sort(key=lambda row: (row["leaving"], row["role"] == "worker", row["spot"]))
    return [address for row in live if (address := row["address"])][:MOST_ADDRESSES]
