"""The lists of fetched files in a user's cache (`p2p.transfer.fetching.fetch_log`). Up to 0.6.0, each unfinished job
had a list of its own, with version 1."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any


def key_suffix(owner: str) -> bytes:
    """What follows the folder's path in the key of such a list."""
    return b"\0" + owner.encode()


def rows_of(unpacked: Sequence[Any]) -> Any:
    return unpacked[1]
