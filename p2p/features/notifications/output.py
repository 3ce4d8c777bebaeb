"""Formats the delivery of a job's notification."""

from __future__ import annotations

from typing import Any

_STATES = {"sent": "sent", "pending": "not delivered yet", "failed": "not delivered"}


def delivery(notification: dict[str, Any]) -> str:
    """``sent (e-mail to ann@example.org); not delivered yet (webhook 1 (example.org)): it responded with 503``."""
    parts = [
        _STATES[one["state"]] + f" ({one['to']})" * (one["to"] != "-") + (f": {one['error']}" if one["error"] else "")
        for one in notification["deliveries"]
    ]
    return "; ".join(parts) or _STATES[notification["state"]]
