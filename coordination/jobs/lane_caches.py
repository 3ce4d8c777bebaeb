"""Caches of what is derived from the text of a lane.

That text names a job's large inputs and the nodes on which it has failed, so a fleet that publishes models creates new
lanes for ever. A limit that suits a long queue would take months to reach, so these caches are also emptied regularly.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

MOST_LANES = 32_768
_CLEARS: list[Callable[[], None]] = []


def lane_cache(function: F) -> F:
    cached = lru_cache(maxsize=MOST_LANES)(function)
    _CLEARS.append(cached.cache_clear)
    return cast(F, cached)


def clear_lane_caches() -> None:
    for clear in _CLEARS:
        clear()
