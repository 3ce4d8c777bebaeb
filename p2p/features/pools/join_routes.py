"""``/join/pool``, where the machine of a pool presents its join token (`p2p.features.pools.joining`).

A machine uses its token together with a random key. The record then has the digest of both, so the token alone is no
longer valid, while the machine can still repeat a request whose response was lost. To start again under
another Python, it presents both, separated by a space, as its token.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace
from typing import Annotated, Any

from aiohttp import web
from pydantic import Field
from typing_extensions import TypedDict

from config.settings import NODE_ID
from coordination.errors import Refused
from coordination.http.link import BYTES
from coordination.jobs.field_types import StrictModel
from coordination.pools.records import MachinePool, RentedMachine
from coordination.responses import says
from p2p.access import untrusted
from p2p.access.cluster_ca import cluster_ca
from p2p.access.cluster_token import digest
from p2p.api.routes.access.invites import TOKEN, reject_token
from p2p.api.routes.access.users import NO_STORE
from p2p.api.server.context import Context, answer, context
from p2p.api.server.operation import DeclaredAnswer, Json, operation, string
from p2p.api.server.policy import OPEN, Policy, Routes
from p2p.deploy import wheels
from p2p.features.pools import joining, node_certificate, node_options
from p2p.features.pools.store import PoolStore, StoredPools

routes = Routes(tag="pool_join")

NAME = string("name", "the name of the machine", default="")
EXAMPLE = {"name": "slurm-1f2e3d4c-1", "key": "0123456789abcdef0123456789abcdef"}
MAX_WRITES = 5  # the leader's loop may change the record at the same time


@dataclass
class ServedWheel:
    """The release, which is built at the first request."""

    content: bytes = b""
    building: asyncio.Lock = field(default_factory=asyncio.Lock)


WHEEL = web.AppKey("pool_wheel", ServedWheel)


class PoolJoin(StrictModel):
    """A machine's use of its join token."""

    name: str = Field(pattern=NODE_ID.pattern, description="the name of the machine")
    key: str = Field(pattern=r"^[A-Za-z0-9_-]{32,128}$", repr=False, description="a secret that the machine generates")


class PoolJoinPlan(TypedDict):
    """The credentials of a pool's node, and the node options of its pool."""

    node: str
    cluster_token: Annotated[str | None, says("for an untrusted node, its worker's credential; null without a token")]
    ca: Annotated[str | None, says("the certificates of the trusted CAs; null if the node needs no file of them")]
    certificate: Annotated[str | None, says("the key and the certificate of trusted nodes; null with the token's CA")]
    settings: Annotated[dict[str, Any], says("the node's settings, without those that depend on the machine")]
    managed: Annotated[list[str], says("the settings that the machine must not change")]
    resources: Annotated[dict[str, Any], says("the node's resources file")]
    env: Annotated[dict[str, str], says("environment variables for the installation and the node")]
    extras: Annotated[list[str], says("the extras to install")]
    folder: Annotated[str | None, says("the directory in which the node creates its own")]
    cache: Annotated[str | None, says("the directory for installed releases")]
    on_lost: Annotated[str | None, says("the shell command to run after the node has lost the cluster")]


@routes.get("/join/pool/release", Policy(OPEN))  # it checks a join token itself
@operation(
    "getPoolRelease",
    DeclaredAnswer(media=BYTES, about="a wheel"),
    query=(NAME,),
    headers=(TOKEN,),
    problems=(401, 409, 429),
)
async def pool_release(request: web.Request) -> web.Response:
    """Downloads the leader's release for a pool's machine. Its join token stays valid."""
    await _presented(request, NAME.of(request))
    wheel = request.app[WHEEL]
    async with wheel.building:
        try:
            wheel.content = wheel.content or await asyncio.to_thread(_build_wheel)
        except OSError as error:
            raise Refused(409, f"the leader cannot read its own release: {error}") from None
    return web.Response(body=wheel.content, content_type=BYTES)


@routes.post("/join/pool", Policy(OPEN))  # it checks a join token itself
@operation("joinPool", body=PoolJoin, example=EXAMPLE, headers=(TOKEN,), problems=(401, 409))
async def join(request: web.Request, body: PoolJoin) -> Json[PoolJoinPlan]:
    """Returns the credentials of a pool's node. Afterwards its join token is valid only with the same key, and only
    until the node has joined."""
    node_context, used = context(request), _with_key(request, body.key)
    for _ in range(MAX_WRITES):
        stored, machine = await _presented(request, body.name, used)
        plan, issued = await _plan(node_context, stored.pools[machine.pool], machine), []
        if not machine.trusted:
            untrusted.check_name(node_context.access, node_context.cluster, machine.name)
            credential = plan["cluster_token"] = _credential(request, body.key)
            labels = plan["resources"]["labels"]
            issued.append(untrusted.issuing(machine.name, credential, pool=machine.pool, labels=labels))
        try:
            if machine.token_digest != used:
                claimed = replace(machine, token_digest=used)
                await PoolStore(node_context.access).write(stored, machines=[claimed], also=issued)
        except Refused as error:
            if error.status != 409:
                raise
        else:
            return answer(request, plan, headers=NO_STORE)
    raise Refused(503, f"the record of {body.name} keeps changing; nothing was done")


def _build_wheel() -> bytes:
    """A pool outlives upgrades, so its machines get the leader's release, not one that was uploaded with the pool."""
    node_options.distribution()  # refuses a checkout that is not installed
    return wheels.running().content


def _with_key(request: web.Request, key: str) -> str:
    return digest(f"{request.headers.get(TOKEN.name, '')} {key}")


def _credential(request: web.Request, key: str) -> str:
    """A repeated request gets the same one. The stored digests do not reveal it."""
    return untrusted.PREFIX + digest(f"credential {request.headers.get(TOKEN.name, '')} {key}")


async def _presented(request: web.Request, name: str, used: str | None = None) -> tuple[StoredPools, RentedMachine]:
    """The machine whose token the request has. Raises Problem (401), which reveals nothing about other machines."""
    await context(request).read_point(request)  # a deposed leader may not know that the machine was released
    stored = await PoolStore(context(request).access).read()
    machine, valid = stored.machines.get(name), (digest(request.headers.get(TOKEN.name, "")), used)
    if (
        machine is not None
        and machine.state.is_coming
        and machine.pool in stored.pools
        and name not in context(request).cluster.lock_out.nodes
        and machine.token_digest in valid
    ):
        return stored, machine
    raise await reject_token(
        request,
        f"the join token is not valid for {name[:80]!r}: it was already used, the machine was released, or the command "
        "is incomplete; a join command works once, and `p2pctl nodes pools list` shows the machines",
    )


async def _plan(node_context: Context, pool: MachinePool, machine: RentedMachine) -> PoolJoinPlan:
    options, settings = node_options.options_of(pool), node_context.settings
    needs_ca = settings.tls_ca is not None or not machine.trusted  # otherwise the machine derives it from the token
    ca = await asyncio.to_thread(cluster_ca, settings, node_context.token) if needs_ca else {}
    return {
        "node": machine.name,
        "cluster_token": node_context.token.current if machine.trusted else None,
        "ca": "".join(ca.values()) or None,
        "certificate": await node_certificate.usable(pool, node_context) if machine.trusted else None,
        "settings": joining.node_settings(pool, machine, node_context.cluster),
        "managed": list(node_options.MANAGED),
        "resources": node_options.merged({"labels": pool.resources.labels}, options.resources),
        "env": options.env,
        "extras": options.extras,
        "folder": options.folder,
        "cache": options.cache,
        "on_lost": options.on_lost,
    }
