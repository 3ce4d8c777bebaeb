"""The header in which a node tells the leader on whose behalf it forwards a request.

It counts only in a request with the cluster token, whose holder may do anything in any case.
"""

from __future__ import annotations

from urllib.parse import parse_qsl, urlencode

from coordination.access.callers import Caller, Role, Via
from p2p.api.server.errors import ProblemError

HEADER = "X-P2P-Caller"
_VIAS: dict[str, Via] = {via: via for via in ("local", "cluster", "token", "job", "worker", "anonymous")}


def encode(caller: Caller) -> str:
    return urlencode({**caller._asdict(), "name": caller.name or "", "role": caller.role.name})


def decode(text: str) -> Caller:
    """Raises Problem (400)."""
    try:
        fields = dict(parse_qsl(text))
        return Caller(fields.get("name"), Role[fields["role"]], _VIAS[fields["via"]], fields.get("address", ""))
    except (KeyError, ValueError):
        raise ProblemError(400, "is set by nodes when they forward a request", field=HEADER) from None
