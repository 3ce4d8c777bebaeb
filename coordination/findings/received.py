"""Reads findings from a node's responses. A malformed field counts as missing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from coordination.findings import pending, readiness
from coordination.findings.finding import Finding


def why_pending(row: Mapping[str, Any], field: str = "why_pending") -> Finding:
    """The reason in a job's record, or in another object whose message is in `field`. Only a pending job has a
    diagnosis, and the message may be empty."""
    says, diagnosis = str(row.get(field) or ""), row.get("diagnosis")
    if not (isinstance(diagnosis, dict) and isinstance(diagnosis.get("code"), str)):
        return pending.reason(pending.WAITS, says)
    return pending.reason(diagnosis["code"], says, _texts(diagnosis.get("lacks")), _texts(diagnosis.get("details")))


def not_ready(says: object, code: object) -> Finding | None:
    """The reason from the two fields of ``/status`` or ``/ready``. None if the node is ready."""
    if not (says and isinstance(says, str)):
        return None
    return readiness.reason(str(code or ""), says)


def _texts(value: object) -> list[str]:
    return [item for item in value if isinstance(item, str)] if isinstance(value, list) else []
