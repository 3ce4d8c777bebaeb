"""Assembles the API from all routes and a middleware that checks access and builds error responses."""

from __future__ import annotations

import asyncio
import gzip
import time
from collections.abc import Iterable

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler, Middleware

from coordination.access.callers import CALLER, Caller
from p2p.api import dashboard
from p2p.api.routes import (
    admin,
    alerts,
    backup,
    description,
    drift,
    events,
    fleet_history,
    gpu_times,
    gpus,
    node,
    node_usage,
    package_settings,
    peer,
    summary,
    withheld_variables,
)
from p2p.api.routes.access import audit, authority, cluster_token, confinement, invites, quotas, removal, secrets, users
from p2p.api.routes.files import (
    directory,
    disk,
    downloads,
    job_space,
    named_downloads,
    outputs,
    trees,
    untrusted,
    version_changes,
)
from p2p.api.routes.files import names as files
from p2p.api.routes.jobs import (
    definition,
    graph,
    logs,
    ports,
    processes,
    queue,
    retention,
    schedules,
    specs,
    stacks,
    worker,
)
from p2p.api.routes.jobs import records as jobs
from p2p.api.server import held_open, plain_http
from p2p.api.server.audit import record_write
from p2p.api.server.bodies import JSON_TYPE, MAX_REQUEST_BYTES, check_content_type
from p2p.api.server.context import CONTEXT, Context
from p2p.api.server.errors import ProblemError, problem_of
from p2p.api.server.forward import Forwarder
from p2p.api.server.policy import Policy, Routes, policy_for, policy_of
from p2p.api.server.relay import DIRECT
from p2p.api.server.security import (
    SAFE_METHODS,
    Gate,
    check_name_is_trusted,
    check_not_removed,
    check_release,
    has_workers_credential,
)
from p2p.cluster.address_book import host_names
from p2p.cluster.refused_nodes import ASKER, NEEDS_NEW, ROTATED, STRANGER
from p2p.system.histograms import Traffic

COMPRESS_BYTES = 32 << 10
SKIPPED_BYTES = 64 << 10
UNMATCHED, OTHER, HUNG_UP = "(none)", "OTHER", "hung_up"


def build(context: Context, of_features: Iterable[Routes]) -> web.Application:
    """Raises TypeError if a route has no policy."""
    all_routes = routes(of_features)
    byte_paths = tuple(route.path.partition("{")[0] for route in all_routes if policy_of(route).accepts_bytes)
    settings = context.settings
    forwarder = Forwarder(context)
    tls = settings.serves_tls and context.peers.scheme == "https"
    gate = Gate(
        context.token,
        context.access,
        host_names(settings, context.cluster.address),
        tls=tls,
        own_ca=settings.tls_cert is not None,
        local_reads=settings.local_reads,
        jobs=context.job_credentials,
    )
    context.access.subscribe(gate.open_reads.check_now)

    @web.middleware
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            if request.version < (1, 0):
                raise ProblemError(400, "the request line must end with HTTP/1.1", field="(request)")
            if tls:
                plain_http.check(request, context)
            check_not_removed(request, context)
            policy = policy_for(request)
            CALLER.set(caller := await _check_access(request, policy))
            check_release(request, context)
            if ASKER in request.headers and not has_workers_credential(request):
                check_name_is_trusted(request, context)
                context.cluster.clocks.note(request.headers, context.cluster.knows)
            if request.method not in SAFE_METHODS and not _is_not_allowed(request):
                check_content_type(request, byte_paths)
            with gate.while_allowed(request, caller, policy.role):
                response = await _respond(request, handler)
                await record_write(context, request, caller, policy, response)
                return _announced(request, await _compressed(request, response))
        except ConnectionResetError:
            raise  # the client has disconnected
        except Exception as error:
            return _announced(request, problem_of(error).response())

    async def _respond(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            return await forwarder.answer(request, handler)
        except ConnectionResetError:
            raise
        except Exception as error:
            return problem_of(error).response()

    async def _check_access(request: web.Request, policy: Policy) -> Caller:
        """Runs `Gate.check`, and records the name of a node that has the wrong token."""
        try:
            return await gate.check(request, policy.role, for_workers=policy.for_workers, tokenless=policy.tokenless)
        except ProblemError as problem:
            wrong_token = (
                problem.status == 401 and context.token.current and request.path.startswith(plain_http.PEER_PATHS)
            )
            if wrong_token and ASKER in request.headers and not has_workers_credential(request):
                if problem.field != ROTATED:
                    context.cluster.refused.note(request.headers[ASKER], STRANGER)
                elif settings.tls_ca is None:  # otherwise the node fetches the new token next
                    context.cluster.refused.note(request.headers[ASKER], NEEDS_NEW)
            raise

    app = web.Application(middlewares=[_counting(context.traffic), guard], client_max_size=MAX_REQUEST_BYTES)
    app[CONTEXT] = context
    events.prepare(app, context)
    held_open.prepare(app, context)
    users.prepare(app, context)
    invites.prepare(app)
    dashboard.assets()

    async def stop(app: web.Application) -> None:
        context.stopping.set()
        context.leader_events.wake()
        context.access.wake()
        context.dispatcher.rounds.nudge_all()

    app.on_shutdown.insert(0, stop)
    description.prepare(app, all_routes)
    app.add_routes(_with_expect_handler(route) for route in all_routes)
    return app


def _announced(request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
    """Adds ``Connection: close`` if aiohttp will close the connection, which would lose the client's next request. It
    does so after a body that is unreadable, or long and not fully read."""
    body, length = request.content, request.content_length
    is_left = not body.is_eof() and (length is None or length > SKIPPED_BYTES)
    if not response.prepared and (is_left or body.exception() is not None):
        response.force_close()
    return response


async def _compressed(request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
    """Compresses large JSON responses: the status of a thousand nodes exceeds a megabyte. Responses to other nodes are
    not compressed, because they are relayed unchanged."""
    if not isinstance(response, web.Response) or response.content_type != JSON_TYPE or DIRECT in request.headers:
        return response
    body = response.body
    if isinstance(body, bytes) and len(body) >= COMPRESS_BYTES and "gzip" in request.headers.get("Accept-Encoding", ""):
        response.body = await asyncio.to_thread(gzip.compress, body, 1)
        response.headers["Content-Encoding"] = "gzip"
        response.headers["Vary"] = "Accept-Encoding"
    return response


def routes(of_features: Iterable[Routes]) -> list[web.RouteDef]:
    parts = (
        node, node_usage, gpus, gpu_times, events, jobs, logs, processes, ports, stacks, outputs,
        directory, files, version_changes, graph, retention, removal, cluster_token, authority,
        worker, queue, alerts, drift, schedules, secrets, admin, backup, disk, description, trees, downloads, peer,
        job_space, audit, quotas, confinement, users, invites, specs, dashboard, untrusted, package_settings,
        withheld_variables, definition, fleet_history, named_downloads, summary,
    )  # fmt: skip
    tables = [*(part.routes for part in parts), *of_features]
    return [route for table in tables for route in table]


def _with_expect_handler(route: web.RouteDef) -> web.RouteDef:
    """Adds our ``Expect`` handler to a route, because aiohttp handles that header before the middleware runs."""
    return web.RouteDef(route.method, route.path, route.handler, {**route.kwargs, "expect_handler": _answer_expect})


def _is_not_allowed(request: web.Request) -> bool:
    """Whether the path exists but not with this method. That error takes precedence over a wrong content type."""
    return isinstance(request.match_info.http_exception, web.HTTPMethodNotAllowed)


async def _answer_expect(request: web.Request) -> web.StreamResponse | None:
    """Accepts ``100-continue``, and rejects any other expectation."""
    expectation = request.headers["Expect"]
    if expectation.lower() != "100-continue":
        return ProblemError(417, "only 100-continue is supported", field="Expect").response()
    if request.version >= (1, 1):
        await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        request.writer.output_size = 0  # otherwise aiohttp treats the real response as started
    return None


def _counting(traffic: Traffic) -> Middleware:
    """The outermost middleware, which counts requests by route template, method and status class. To bound the number
    of labels, an unknown path is counted as `UNMATCHED`, and a non-standard method as `OTHER`."""

    @web.middleware
    async def count(request: web.Request, handler: Handler) -> web.StreamResponse:
        began, status = time.perf_counter(), HUNG_UP
        traffic.in_progress += 1
        try:
            response = await handler(request)
            status = f"{response.status // 100}xx"
            return response
        finally:
            traffic.in_progress -= 1
            resource = request.match_info.route.resource
            route = resource.canonical if resource is not None else UNMATCHED
            method = request.method if request.method in hdrs.METH_ALL else OTHER
            seconds = time.perf_counter() - began
            traffic.served(route, method, status, None if policy_for(request).held or status == HUNG_UP else seconds)

    return count
