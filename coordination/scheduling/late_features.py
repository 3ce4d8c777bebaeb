"""Features that jobs turn out to need although their lane does not list them. Pure, and in the leader's memory only.

A lane lists the features that were known at submission. A stored lane may name neither those nor the job's user, and a
job may save snapshots later. When such a job is claimed for a worker that cannot run it, the leader releases the job
before the worker receives it, and records the feature here. Placement cannot tell the jobs of a lane apart, so the
feature applies to all pending jobs of the same group, kind and requirements.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from coordination.jobs.lane import lane_key, shown_requires, with_features

_Key = tuple[str, str, str]


class LateFeatures:
    """A job is given as its record, or as it is sent to a worker."""

    def __init__(self) -> None:
        self._features: dict[_Key, frozenset[str]] = {}

    def add(self, job: Mapping[str, Any], features: frozenset[str]) -> None:
        self._features[_key_of(job)] = self.of_job(job) | features

    def of_job(self, job: Mapping[str, Any]) -> frozenset[str]:
        return self._features.get(_key_of(job), frozenset()) if self._features else frozenset()

    def added_to(self, lane: str) -> str:
        """The text of a lane with the features that were recorded for its jobs."""
        if not self._features:
            return lane
        key = lane_key(lane)
        return with_features(lane, self._features.get(_key(key.group, key.kind, lane), ()))

    def clear(self) -> None:
        self._features.clear()


def _key_of(job: Mapping[str, Any]) -> _Key:
    return _key(job["group"], job["kind"], json.dumps(job["requires"]))


def _key(group: str, kind: str, requires: str) -> _Key:
    return group, kind, json.dumps(shown_requires(requires), sort_keys=True)
