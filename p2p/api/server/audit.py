"""Decides which requests go into the audit log, and describes them.

A record quotes only the fields in `_NAMED`, so that no token, secret or variable can end up in it.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Mapping
from typing import Any

from aiohttp import web

from config.submitter import printable
from coordination.access.callers import CALLER, Caller
from coordination.jobs.names import shortened_list
from coordination.queue.commands import AuditRecord
from coordination.queue.tables.audit import SUBMIT
from p2p.api.server import caller_header
from p2p.api.server.bodies import SMALL_BYTES, decode, is_msgpack, read_raw
from p2p.api.server.context import Context
from p2p.api.server.errors import ProblemError
from p2p.api.server.policy import NODE, Policy
from p2p.api.server.relay import DIRECT
from p2p.api.server.security import SAFE_METHODS, bearer_token
from p2p.cluster.refused_nodes import ASKER

MAX_CHARS = 300
ENTERED, OUTCOME_UNKNOWN = 101, 504
_OF_NODES = (caller_header.HEADER, DIRECT, ASKER)  # a request with one of these was recorded by the first node
_NAMED = (
    "id", "ids", "jobs", "name", "user", "role", "node", "to", "alert", "kind", "group", "array", "root", "version",
    "gpus", "cpus", "shared", "include_running", "remove", "signal", "enabled", "allow", "disallow", "trusted_only",
    "trusted", "dry_run", "pool", "withdraw",
)  # fmt: skip


async def record_write(
    context: Context, request: web.Request, caller: Caller, policy: Policy, response: web.StreamResponse
) -> None:
    """Records a write that was or may have been done, and waits until the record is stored. A submission does not wait,
    because its jobs name their user in any case. Nor does a write whose deadline has passed."""
    if request.method in SAFE_METHODS or caller.via == "local" or policy.role is NODE or policy.audit is None:
        return
    if response.status >= 300 and response.status != OUTCOME_UNKNOWN:
        return
    if is_from_node(context, request) or caller.via == "worker":  # which only drops its replaced snapshots
        return
    action = f"{request.method} {request.path}"
    at_ms = time.time_ns() // 1_000_000
    target = await _target(request, response, is_in_response=policy.audit == "response")
    _add(context, caller, at_ms, action, target, response.status)
    if action != SUBMIT and response.status != OUTCOME_UNKNOWN:
        await context.audit.flush()


async def record_entry(context: Context, job: str, target: str, *, verb: str = "ENTER") -> None:
    """Records that the caller enters a job, or connects to it. What they do is not recorded: it may contain secrets."""
    _add(context, CALLER.get(), time.time_ns() // 1_000_000, f"{verb} /jobs/{job}", target, ENTERED)
    await context.audit.flush()


def is_from_node(context: Context, request: web.Request) -> bool:
    """Whether another node has passed this request on."""
    has_token = context.token.current is None or context.token.accepts(bearer_token(request) or "")
    return has_token and any(name in request.headers for name in _OF_NODES)


def _add(context: Context, caller: Caller, at_ms: int, action: str, target: str, status: int) -> None:
    if context.settings.untrusted:  # it serves no users, and its records would prove nothing
        return
    context.audit.add(
        AuditRecord(
            id=secrets.token_hex(8),
            at_ms=at_ms,
            user=caller.name,
            via=caller.via,
            address=caller.address,
            node=context.settings.node_id,
            action=printable(action[:MAX_CHARS]),
            target=printable(target[:MAX_CHARS]),
            status=status,
        )
    )


async def _target(request: web.Request, response: web.StreamResponse, *, is_in_response: bool) -> str:
    """What the path does not say: the new ids, or the objects that the request's body and query name."""
    try:
        raw = getattr(response, "body", None) if is_in_response else await read_raw(request)
        if not isinstance(raw, bytes) or (len(raw) > SMALL_BYTES and not is_in_response):
            return ""
        packed = response.content_type.endswith("msgpack") if is_in_response else is_msgpack(request)
        body = decode(raw, packed=packed)
    except (ProblemError, ConnectionError):
        return ""
    fields: Mapping[str, Any] = {**request.query, **body} if isinstance(body, dict) else request.query
    return " ".join(f"{name}={_text(fields[name])}" for name in _NAMED if fields.get(name) is not None)


def _text(value: Any) -> str:
    """Only the keys of a mapping are recorded, because the node options of a pool include a private key."""
    return shortened_list(map(str, value)) if isinstance(value, list | dict) else str(value)
