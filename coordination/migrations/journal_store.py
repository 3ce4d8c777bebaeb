"""Format 1 of ``raft.db``, which only builds before 0.1.0 wrote.

Format 2 added the kinds of entries, the term and the configuration at the log's base, and the file's location. These
can be derived, because a cluster of format 1 always had one voter.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

FORMAT_1 = 1
KIND_OF_ENTRIES = "0"  # in place of the column
ADD_KINDS = "ALTER TABLE log ADD COLUMN kind INTEGER NOT NULL DEFAULT 0"


def upgraded(meta: Mapping[str, Any], voter: str, config_of_voter: bytes) -> dict[str, Any]:
    """The rows of the table ``meta`` that change, besides the location. A `base_term` of 0 means unknown."""
    voted_for = voter if meta["voted_for"] is not None else None
    return {"format": 2, "voted_for": voted_for, "base_term": 0, "base_config": config_of_voter}
