"""The manifest of a snapshot (`p2p.snapshots.manifest`). Releases before 0.7.0 wrote only its first items."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

REQUIRED_ITEMS, ITEMS = 3, 12


def upgraded(old: Sequence[Any]) -> list[Any]:
    """Adds the missing items, which are all empty lists. A manifest that lacks a required item stays too short."""
    return [*old, *[()] * (ITEMS - len(old))] if len(old) >= REQUIRED_ITEMS else [*old]
