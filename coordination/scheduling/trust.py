"""Which nodes may run which jobs, according to the access records. Pure.

A member's job needs a node that confines it, or one where an admin allows it to run unconfined. A trusted-only job
needs a node that has the cluster token. Both rules are features of needs and nodes, so every part of placement
follows them. Only the leader grants these two features: what a node advertises under their names is ignored.

The leader checks each job again after its claim is committed, and notes in the journal that the attempt is confined.
Adoption and ``exec`` go by that note, because the rules may have changed since.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from coordination.jobs.features import CONFINE, TAKES_MEMBERS, TRUSTED
from coordination.jobs.lane import lane_key, secrets_of

KIND, NAME = "confinement", "members"  # of the record that turns confinement on
GRANTED = frozenset({TAKES_MEMBERS, TRUSTED})
ALLOW = "p2pctl cluster confinement allow"


@dataclass(frozen=True, slots=True, kw_only=True)
class Trust:
    confined_users: frozenset[str] = frozenset()  # empty while confinement is off
    allowed: frozenset[str] = frozenset()  # nodes and pools that run their jobs even if they cannot confine them
    untrusted: frozenset[str] = frozenset()  # nodes
    confines_code: bool = False  # of untrusted nodes and of members, in any user's job; no job waits for that
    # Whether a secret is trusted-only, by (owner or "", name). It omits the names that no trusted-only secret has.
    secrets: Mapping[tuple[str, str], bool] = field(default_factory=dict)

    @property
    def restricts(self) -> bool:
        """Whether some node may lack what some job needs."""
        return bool(self.confined_users or self.untrusted)

    def of_lane(self, lane: str) -> frozenset[str]:
        """What the jobs of a lane need besides the features in its text."""
        if not (self.confined_users or self.secrets):
            return frozenset()
        return self._needs(lane_key(lane).user, secrets_of(lane) if self.secrets else ())

    def of_job(self, job: Mapping[str, Any]) -> frozenset[str]:
        """What a job needs. It is given as its record, or as it is sent to a worker."""
        needs = self._needs(job.get("user") or "", (job.get("secrets") or {}).values())
        return needs | {TRUSTED} if job.get("trusted_only") else needs

    def _needs(self, user: str, secrets: Iterable[str]) -> frozenset[str]:
        marks = self.secrets
        is_marked = any(marks.get((user, name), marks.get(("", name))) for name in secrets)
        return _features(frozenset(), user in self.confined_users, is_marked)

    def of_node(self, node: str, pool: str, advertised: frozenset[str]) -> frozenset[str]:
        """The features that a node has for placement."""
        takes_members = CONFINE in advertised or self.allows(node, pool)
        return _features(advertised, takes_members, node not in self.untrusted)

    def allows(self, node: str, pool: str) -> bool:
        return node in self.allowed or pool in self.allowed


NO_RULES = Trust()


@lru_cache(maxsize=256)
def _features(others: frozenset[str], takes_members: bool, is_trusted: bool) -> frozenset[str]:
    granted = {name for name, holds in ((TAKES_MEMBERS, takes_members), (TRUSTED, is_trusted)) if holds}
    return (others - GRANTED) | granted
