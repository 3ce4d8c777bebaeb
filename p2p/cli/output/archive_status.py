"""The state of the cluster's archive in words, for ``status`` and ``doctor``."""

from __future__ import annotations

from typing import Any

from coordination.wording import span
from p2p.cli.output.shapes import plain


def describe(page: dict[str, Any]) -> str:
    """Describe a response of ``/admin/archive``. Returns "" if the cluster has no archive."""
    if not page.get("url"):
        return ""
    behind = page.get("behind_seconds")
    if isinstance(behind, int | float):
        state = f"{span(behind)} behind" if behind else "up to date"
    else:
        state = "no backup found yet"
    missing = f"; file sets missing: {page['missing']}" if page.get("missing") else ""
    return plain(f"archive {page['url']}: {state}{missing}{'; it cannot be written' if page.get('error') else ''}")
