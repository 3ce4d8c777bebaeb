"""The *instances* of a kind that is a service: the jobs that the populator keeps running for it. Pure.

Each of the kind's `pending` instances has a *place*, such as the second of the series ``rollout run=a``. An instance's
unique key is its place and a digest of its program. A deploy therefore changes the keys that are wanted, and an old
instance and its successor may exist together. A change of `pending` or `keep` leaves the other instances running.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from coordination.jobs import definition_digests
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.series import KEY_PREFIX as AFTER
from coordination.jobs.values import services
from coordination.jobs.values.output_paths import is_on_host

KEY: Final = "instance"  # in the body of the populator's submission: the instance's unique key
OUTDATED: Final = "the definition of its kind has changed"  # the reason with which a deploy cancels one
PREFIX = f"{services.KEY_PREFIX}#"  # of those keys. They do not end with a name, so no search by name finds them


@lru_cache(maxsize=4)
def wanted(kinds: Kinds) -> Mapping[str, Mapping[str, Mapping[str, Any]]]:
    """By kind and unique key, the params of each instance that a definition asks for."""
    return {name: _of_kind(kinds, name) for name, kind in kinds.by_name.items() if kind.instances}


def _of_kind(kinds: Kinds, name: str) -> dict[str, Mapping[str, Any]]:
    kind, counts = kinds.by_name[name], Counter[str]()
    found: dict[str, Mapping[str, Any]] = {}
    for params in kind.instances:
        series = kind.series(name, params).unique_key.removeprefix(AFTER)
        counts[series] += 1
        found[f"{PREFIX}{series}#{counts[series]}#{definition_digests.of_instance(kinds, name, params)}"] = params
    return found


def place_of(key: str) -> str:
    return key.rpartition("#")[0] + "#"


def series_of(key: str) -> str:
    """Any other service is a series of its own."""
    return key.rsplit("#", 2)[0] if key.startswith(PREFIX) else key


def may_overlap(kind: Kind) -> bool:
    """Whether a new instance may start while its predecessor runs."""
    return not (kind.outputs or is_on_host(kind.cwd or "") or kind.fence == "strict" or kind.nodes > 1)


def inherits_files(kind: Kind) -> bool:
    """Whether a new instance starts with the outputs of its predecessor. Published outputs are versions instead."""
    return bool(kind.outputs) and kind.publish is None and not is_on_host(kind.cwd or "")
