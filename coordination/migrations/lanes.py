"""Lanes of 0.6.0 and earlier, whose ``features`` have a name for most fields of their jobs. Every node has them all."""

from __future__ import annotations

import json

from coordination.jobs.features import NODE, TRAITS

_OF_FIELDS = frozenset({
    "cache", "components", "confine_any", "environments", "grids", "hang_restarts", "home_program", "image_modes",
    "images", "job_sources", "late_inputs", "links", "lock_files", "metrics", "not_nodes", "notify", "own_restores",
    "publish_if", "resume_with", "routes", "shared_services", "snapshots", "stop_early", "trusted_only",
})  # fmt: skip


def upgraded(old: str) -> str:
    """The text of a lane with `NODE` in place of those names."""
    if '"features"' not in old:
        return old
    lane = json.loads(old)
    names = set(lane.get("features", ()))
    if names.isdisjoint((*_OF_FIELDS, *TRAITS.values())):
        return old
    lane["features"] = sorted((names - _OF_FIELDS) | {NODE})
    return json.dumps(lane, sort_keys=True, separators=(",", ":"))
