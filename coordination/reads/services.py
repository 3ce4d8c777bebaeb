"""Finds services by their names."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from coordination.jobs.values import services

MOST_ENDED = 10  # the newest services of one name
# The range of keys repeats the condition of the partial index, so that SQLite uses it.
_ENDED = (
    "SELECT id FROM jobs WHERE unique_key = ? AND unique_key >= 'service:' AND unique_key < 'service;' "
    "AND max_attempts = ? AND finished_ms IS NOT NULL ORDER BY finished_ms DESC, seq DESC LIMIT ?"
)
_NAMED = (
    "SELECT unique_key, id FROM jobs INDEXED BY jobs_unique WHERE unique_key IS NOT NULL "
    "AND state IN ('waiting', 'pending', 'claimed', 'running') AND max_attempts = ?2 "
    "AND unique_key >= ?1 AND unique_key < ?1 || char(1114111) AND substr(unique_key, -length(?3)) = ?3"
)


def named(execute: Callable[[str, Any], Any], name: str) -> dict[str | None, str]:
    """The ids of the unfinished services with this name, by user."""
    rows = execute(_NAMED, (services.KEY_PREFIX, services.UNLIMITED, f"/{name}"))
    return {key.removeprefix(services.KEY_PREFIX).removesuffix(f"/{name}") or None: id for key, id in rows}


def ended(execute: Callable[[str, Any], Any], key: str) -> list[str]:
    """The ids of the failed and cancelled services with this unique key, starting with the last to end."""
    return [id for (id,) in execute(_ENDED, (key, services.UNLIMITED, MOST_ENDED))]
