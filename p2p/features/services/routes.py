"""``/services/{name}``: finds a service by its name. Its record says whether it is ready, and where."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from typing import NotRequired
from urllib.parse import urlencode

import aiohttp
from aiohttp import web
from typing_extensions import TypedDict
from yarl import URL

from coordination.access.callers import CALLER
from coordination.errors import CoordinationError, Refused
from coordination.jobs import instances
from coordination.jobs.features import CURRENT_NODE
from coordination.jobs.names import shortened_list
from coordination.jobs.records import JobRecord, StandIn
from coordination.jobs.values import services
from coordination.jobs.values.services import Readiness, ServiceProbe
from coordination.leader.auto_submit import service_updates
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.term.leases import Lease
from coordination.reads.served_models import ServiceInstance
from p2p.api.routes.jobs.ports import local_ports
from p2p.api.routes.jobs.processes import AttemptLocation, ask_its_node
from p2p.api.server.bodies import check_query, query_int
from p2p.api.server.context import Context, answer, context
from p2p.api.server.errors import ProblemError, problem_of
from p2p.api.server.operation import FRESHNESS, Json, fresh, operation, string
from p2p.api.server.policy import LOCAL, NODE, VIEWER, Policy, Routes
from p2p.worker.inspection.ports import Port

routes = Routes(tag="services")

NAME = {"name": ("name of a service", {"type": "string", "minLength": 1})}
USER = string("user", "the service's owner; by default the caller")
PROBE_SECONDS = 3.0
MOST_READ = 64 << 10  # bytes of a response; a server may log an error if a small one is left unread
MOST_NAMED = 10  # ports


class _Probed(TypedDict):
    port: int | None
    problem: str | None
    connections: NotRequired[int]  # a node of 0.6.0 omits it


@routes.get("/services/{name}", Policy(VIEWER))
@operation("getService", fresh(), query=(USER, *FRESHNESS), path=NAME, problems=(404,))
async def service(request: web.Request) -> Json[JobRecord]:
    """Returns the unfinished service with this name. Each user has their own names, and the instances of a kind
    share theirs. For those, it returns one that is ready, and lists the others."""
    node_context, name, user = context(request), request.match_info["name"], USER.of(request)
    as_of = await node_context.read_point(request)
    is_valid = services.NAME.fullmatch(name) is not None
    by_user = await node_context.dispatcher.ask(lambda reader: reader.services_named(name)) if is_valid else {}
    # Another user's service is never a fallback, because it would receive the caller's requests.
    id = by_user.get(user) if user is not None else by_user.get(CALLER.get().name) or by_user.get(None)
    known = await service_updates.instances(node_context.dispatcher)
    of_kind = [one for one in known if one.key.startswith(instances.PREFIX) and one.spec.get("name") == name]
    of_kind = of_kind if id is None and user in (None, "populator") else []
    if of_kind:
        id = min(
            of_kind, key=lambda one: (_ready_port(node_context.dispatcher, one) is None, one.state != "running")
        ).id
    if id is None:
        others = [f"{owner}/{name}" for owner in by_user if owner is not None]
        hint = f"; other users have {shortened_list(others)}" if others else ""
        raise Refused(404, f"there is no unfinished service {name[:80]!r}{hint}", field="name")
    record = await node_context.operations.job(id)
    assert "service" in record, "a service is no array"
    record["as_of"] = as_of
    _add_others(node_context.dispatcher, record, known, {one.id for one in of_kind} - {id})
    return answer(request, record, as_of=as_of)


def _add_others(
    dispatcher: Dispatcher, record: JobRecord, known: Sequence[ServiceInstance], replicas: Collection[str]
) -> None:
    """Also keeps connections from a withdrawn model, without waiting for the leader's next turn."""
    for instance in known:
        if instance.id == record["id"] and instance.withdrawn and record.get("ready"):
            record |= {"ready": False, "ready_port": None, "why_not_ready": f"{instance.withdrawn} was withdrawn"}
        if (lease := service_updates.lease_of(dispatcher, instance)) is None:
            continue
        port = _ready_port(dispatcher, instance)
        other = StandIn(id=lease.job, attempt=lease.attempt, worker=lease.worker, ready_port=port)
        if instance.stands_in_for == record["id"]:
            record["stand_in"] = other
        elif (instance.stands_in_for or instance.id) in replicas:
            record.setdefault("replicas", []).append(other)


def _ready_port(dispatcher: Dispatcher, instance: ServiceInstance) -> int | None:
    lease = service_updates.lease_of(dispatcher, instance)
    return None if lease is None or instance.withdrawn else lease.readiness_now().port


async def probe(node_context: Context, lease: Lease) -> Readiness:
    """Has the node of a service's attempt probe it."""
    assert lease.probe is not None
    is_current = CURRENT_NODE in node_context.dispatcher.rounds.features_of(lease.worker)
    try:
        if lease.worker == node_context.settings.node_id:
            return await probe_here(node_context, lease.job, lease.attempt, lease.probe)
        port, path, named = lease.probe
        asked = {
            "port": port,
            "path": path,
            "named": ",".join(map(str, sorted(named))) if is_current and not port else None,
        }
        query = urlencode({name: value for name, value in asked.items() if value})
        running = AttemptLocation(lease.job, lease.attempt, lease.worker)
        found = await ask_its_node(node_context, running, "ready", f"?{query}", _Probed)
        return Readiness(found["port"], found["problem"], found.get("connections", 0))
    except (CoordinationError, ProblemError) as error:
        return Readiness(problem=problem_of(error).detail)


@routes.get("/peer/ready/{job}/{attempt:[0-9]{1,9}}", Policy(NODE, LOCAL))
async def probe_for_leader(request: web.Request) -> web.Response:
    """Probes a local attempt of a service, on ?port= or one of ?named=, and with ?path=."""
    check_query(request, "port", "path", "named")
    job, attempt, path = request.match_info["job"], int(request.match_info["attempt"]), request.query.get("path")
    if path is not None and not services.READY_PATH.fullmatch(path):
        raise ProblemError(400, "is not the path of a URL", field="path")
    named = services.named_ports({"command": [request.query.get("named", "")]})
    wanted = ServiceProbe(query_int(request, "port", least=1, most=65_535), path, named)
    return answer(request, (await probe_here(context(request), job, attempt, wanted))._asdict())


async def probe_here(node_context: Context, job: str, attempt: int, wanted: ServiceProbe) -> Readiness:
    """Probes a local attempt. Raises Refused (503)."""
    found = await readiness(wanted, await local_ports(node_context, job, attempt))
    return found._replace(connections=sum(link.job == job for link in node_context.port_connections.values()))


async def readiness(probe: ServiceProbe, ports: Sequence[Port]) -> Readiness:
    """Probes a service that listens on these ports. It connects to no other port, and follows no redirect."""
    by_number = {listener.port: listener for listener in ports}
    known = ", ".join(map(str, list(by_number)[:MOST_NAMED]))
    likely = by_number.keys() & probe.named or by_number.keys()
    if probe.port is None and len(likely) > 1:
        remedy = "name the right one in its command, or submit it with --port"
        return Readiness(problem=f"it listens on several ports ({known}); {remedy}")
    port = by_number.get(probe.port or next(iter(likely), 0))
    if port is None:
        problem = f"it does not listen on port {probe.port}{f', but on {known}' if known else ''}"
        return Readiness(problem=problem if probe.port else services.NO_PORT)
    failure = None if probe.path is None else await _problem(port, probe.path)
    return Readiness(port.port) if failure is None else Readiness(problem=f"GET {probe.path} {failure}")


async def _problem(port: Port, path: str) -> str | None:
    try:
        async with asyncio.timeout(PROBE_SECONDS), aiohttp.ClientSession(auto_decompress=False) as session:
            for host in port.hosts:
                url = URL(f"{URL.build(scheme='http', host=host, port=port.port)}{path}", encoded=True)
                try:
                    async with session.get(url, allow_redirects=False) as response:
                        await response.content.read(MOST_READ)
                        return None if 200 <= response.status < 400 else f"returned {response.status}"
                except aiohttp.ClientConnectorError:
                    continue  # with the next address
    except TimeoutError:
        return f"got no response within {PROBE_SECONDS:g} s"
    except aiohttp.ClientError:
        return "got no valid HTTP response"
    return f"could not connect to port {port.port}"
