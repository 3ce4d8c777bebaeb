"""Recognizes a node that is older than the previous release. Pure.

No ordinary response shows a node's release, and asking first would cost every command a round trip. A client therefore
reads `STATUS` only after a failure that such a node may have caused.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

STATUS = "/status?brief=1&consistency=stale"
UPGRADE_REQUIRED = 426


def may_be_unknown(status: int, field: str) -> bool:
    """Whether a node may have rejected a request because it does not know the route, a parameter or a field."""
    return status in (405, 415, 422) or status == (400 if field else 404)


def is_too_old(status: Mapping[str, Any]) -> bool:
    """Decides by a field of ``/status`` that is new in 0.6.0. Its `version` is that of the installed package, which
    says nothing about a checkout that has been updated since."""
    return "node_id" in status and "version" in status and "not_ready_code" not in status
