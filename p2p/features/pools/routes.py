"""``/pools``: adds, changes, lists and removes pools. `p2p.features.pools.loop` acts on their records."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

from aiohttp import web

from coordination.access.callers import CALLER, Role
from coordination.errors import Refused
from coordination.pools.names import POOL_NAME
from coordination.pools.records import Losses, MachinePool, MachineState
from coordination.retries import IMMEDIATE
from p2p.access import untrusted
from p2p.api.routes.access.invites import trusts_new_machines
from p2p.api.routes.jobs.queue import Nothing
from p2p.api.server.context import answer, context
from p2p.api.server.operation import Json, flag, fresh, operation
from p2p.api.server.policy import ADMIN, VIEWER, Policy, Routes
from p2p.features.pools import node_options, settings
from p2p.features.pools.loop import PoolsLoop
from p2p.features.pools.report import PoolList
from p2p.features.pools.settings import NewPool, PoolChange
from p2p.features.pools.store import StoredPools

routes = Routes(tag="pools")

LOOP = web.AppKey("pools", PoolsLoop)
MOST_POOLS, MOST_TRIES = 100, 5
NAME = {"name": ("the pool's name", {"type": "string", "pattern": POOL_NAME})}
FORCE = flag("force", "forget the pool immediately, and leave its machines running")
BEYOND = {
    "options": "the provider accepts them",
    "node": "they are options of a pool's node, with which it can join",
    "secrets": "each of them exists",
    "budget": "the pool has a price",
    "resources": "GPUs are described only if there are some, and there is no label `pool`",
    "wall_seconds": "the provider accepts it",
    **dict.fromkeys(("idle_seconds", "join_seconds"), "a text is a duration within the bounds"),
}
EXAMPLE = {
    "name": "rented",
    "provider": "command",
    "resources": {"cpus": 8},
    "max_nodes": 0,
    "options": {"up": "false", "down": "true", "list": "true"},
}


@routes.get("/pools", Policy(VIEWER))
@operation("listPools", fresh())
async def listing(request: web.Request) -> Json[PoolList]:
    """Lists the pools with their machines and spending."""
    as_of = await context(request).read_point(request)
    return answer(request, {**await _report(request), "as_of": as_of}, as_of=as_of)


@routes.post("/pools", Policy(ADMIN))
@operation("addPool", body=NewPool, example=EXAMPLE, problems=(409,), beyond=BEYOND)
async def add(request: web.Request, body: NewPool) -> Json[PoolList]:
    """Adds a pool, and returns all pools."""
    loop = request.app[LOOP]
    trusted = trusts_new_machines(context(request))
    pool = await _checked(request, settings.new_pool(body, label=loop.label, admin=CALLER.get().name, trusted=trusted))

    async def write(stored: StoredPools) -> None:
        if pool.name in stored.pools:
            is_leaving = stored.pools[pool.name].removing
            remedy = "it is being removed" if is_leaving else "`p2pctl nodes pools set` changes it"
            raise Refused(409, f"there is already a pool {pool.name}; {remedy}", field="name")
        if len(stored.pools) >= MOST_POOLS:
            raise Refused(409, f"there are already {MOST_POOLS} pools; remove one first", field="name")
        await loop.store.write(stored, pools=[pool])

    return answer(request, await _change(request, pool.name, write))


@routes.post("/pools/{name}", Policy(ADMIN))
@operation(
    "setPool",
    body=PoolChange,
    example={"max_nodes": 0},
    path=NAME,
    problems=(404, 409),
    beyond={**BEYOND, "(body)": "it has at least one setting"},
)
async def change(request: web.Request, body: PoolChange) -> Json[PoolList]:
    """Changes settings of a pool, and returns all pools. Existing machines stay as they are."""

    async def write(stored: StoredPools) -> None:
        before = _named(request, stored)
        has_machines = any(machine.pool == before.name for machine in stored.machines.values())
        pool = settings.changed(before, body, admin=CALLER.get().name, has_machines=has_machines)
        if body.model_fields_set & {"secrets", "node", "trusted"}:
            pool = await _checked(request, pool)
        await request.app[LOOP].store.write(stored, pools=[pool])

    return answer(request, await _change(request, request.match_info["name"], write))


@routes.post("/pools/{name}/{verb:pause|resume}", Policy(ADMIN))
@operation(
    "{verb}Pool",
    body=Nothing,
    path=NAME,
    problems=(404, 409),
    verbs={
        "pause": "Stops requesting machines for a pool. Its nodes stay until they are idle.",
        "resume": "Lets a pool request machines again. This also ends a backoff, and cancels a removal.",
    },
)
async def pause_or_resume(request: web.Request, body: Nothing) -> Json[PoolList]:
    """Pauses or resumes a pool, and returns all pools."""

    async def write(stored: StoredPools) -> None:
        pool = _named(request, stored)
        resumed = replace(pool, paused=False, removing=False, failures=0, error="", losses=Losses())
        paused = replace(pool, paused=True, losses=replace(pool.losses, has_paused=False))  # no success ends this pause
        pool = paused if request.match_info["verb"] == "pause" else resumed
        await request.app[LOOP].store.write(stored, pools=[pool])

    return answer(request, await _change(request, request.match_info["name"], write))


@routes.delete("/pools/{name}", Policy(ADMIN))
@operation("removePool", body=Nothing, query=(FORCE,), path=NAME, problems=(404, 409))
async def remove(request: web.Request, body: Nothing) -> Json[PoolList]:
    """Removes a pool once its nodes have finished their jobs and were released. Returns all pools."""
    store, abandoned = request.app[LOOP].store, list[str]()

    async def write(stored: StoredPools) -> None:
        pool, now_ms = _named(request, stored), context(request).dispatcher.now_ms()
        machines = [machine for machine in stored.machines.values() if machine.pool == pool.name]
        if not FORCE.of(request):
            await store.write(stored, pools=[replace(pool, removing=True)])
            return
        ended = [
            replace(machine, state=MachineState.RELEASED, released_ms=now_ms, reason="it was abandoned")
            for machine in machines
        ]
        await store.write(stored, machines=ended, dropped_pools=[pool.name])
        abandoned.extend(machine.name for machine in machines)

    report = await _change(request, request.match_info["name"], write)
    return answer(request, {**report, "abandoned": abandoned} if FORCE.of(request) else report)


def _named(request: web.Request, stored: StoredPools) -> MachinePool:
    name = request.match_info["name"]
    if name not in stored.pools:
        raise Refused(404, f"there is no pool {name[:80]!r}", field="name")
    return stored.pools[name]


async def _checked(request: web.Request, pool: MachinePool) -> MachinePool:
    if not pool.trusted:
        untrusted.check_cluster(context(request).cluster)
    await context(request).secrets.check({(pool.owner, name): f"secrets.{key}" for key, name in pool.secrets.items()})
    return await node_options.check(pool, context(request))


async def _change(request: web.Request, name: str, write: Callable[[StoredPools], Awaitable[None]]) -> PoolList:
    """Repeats a write that was rejected because the loop had just changed the same record."""
    loop = request.app[LOOP]

    async def read_and_write() -> None:
        await write(await loop.store.read())

    def is_conflict(error: Exception) -> bool:
        return isinstance(error, Refused) and error.status == 409

    try:
        await IMMEDIATE.retry_async(read_and_write, on=is_conflict, tries=MOST_TRIES)
    finally:
        loop.on_changed(name)
    return await _report(request)


async def _report(request: web.Request) -> PoolList:
    loop = request.app[LOOP]
    stored = await loop.store.read()
    report = loop.describe(stored)
    for row in report["pools"] if CALLER.get().role is Role.ADMIN else ():
        row |= {"options": stored.pools[row["name"]].options, "secrets": stored.pools[row["name"]].secrets}
    return report
