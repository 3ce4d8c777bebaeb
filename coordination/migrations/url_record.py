"""A node's copy of an input from a URL. Before the cache of trees, each had a record in the store's ``remote``."""

from __future__ import annotations

import json
from pathlib import Path


def upgraded(store: Path, url_digest: bytes) -> tuple[str, str, float] | None:
    """The fields of a `p2p.worker.inputs.remote.CachedUrl`, or None if there is no record. Blocks."""
    try:
        record = json.loads((store / "remote" / url_digest.hex()[:32] / "record.json").read_bytes())
        return record["root"], record["mark"], record["checked_at"]
    except (OSError, ValueError, TypeError, KeyError):
        return None
