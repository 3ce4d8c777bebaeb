"""Rejects the requests of removed nodes (`p2p.cluster.lock_out`)."""

from __future__ import annotations

from typing import Any

from aiohttp import web

from p2p.api.server.context import Context
from p2p.api.server.errors import Problem
from p2p.cluster.lock_out import REMOVED
from p2p.cluster.refused_nodes import ASKER
from p2p.system.tls import certificate_id


def check_not_removed(request: web.Request, context: Context) -> None:
    """Raises Problem (403), and records the attempt for an alert."""
    lock_out = context.peers.lock_out
    if not lock_out.nodes and not lock_out.certificates:
        return
    certificate = certificate_id(presented) if (presented := certificate_of(request)) else ""
    node = request.headers.get(ASKER) or lock_out.certificates.get(certificate, "")  # a link names its node later
    if why := lock_out.why_rejected(node, certificate):
        context.cluster.refused.note(node, why)
        raise Problem(403, f"node {node[:80]} is locked out: {why}", field=REMOVED)


def certificate_of(request: web.Request) -> dict[str, Any] | None:
    """The client's certificate, which the handshake has verified against the CA."""
    return request.transport.get_extra_info("peercert") if request.transport else None
