"""The record of confinement, as 0.6.0 and earlier releases have left it.

A cluster that 0.2.0 or an earlier release founded has none, or one that says "off" only because an admin has allowed a
node. Untrusted code and open hosts had switches of their own, which were off until an admin turned them on.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

# The queue's state machine reads the first of these, and a leader of 0.6.0 reads both.
_SWITCHES = {"untrusted_code": True, "avoid_open_hosts": True}


def upgraded(old: Mapping[str, Any] | None) -> dict[str, Any]:
    """Confinement is on, unless the record shows that an admin has turned it off."""
    old = old or {}
    may_be_default = not old or (old.get("allowed") and "untrusted_code" not in old)
    return {**old, **_SWITCHES, "enabled": bool(may_be_default or old.get("enabled"))}
