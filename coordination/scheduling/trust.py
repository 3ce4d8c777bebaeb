"""Which nodes may run which jobs, according to the access records. Pure.

A member's job needs a node that confines it, or one where an admin allows it to run unconfined. A trusted-only job
needs a node that has the cluster token. If the cluster avoids open hosts, members' jobs and untrusted code also need a
node that reports a closed host, or an allowed one. The rules are features of needs and nodes, so every part of
placement follows them. Only the leader grants these features: what a node advertises under their names is ignored.

The leader checks each job again after its claim is committed, and notes in the journal that the attempt is confined.
Adoption and ``exec`` go by that note, because the rules may have changed since.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any

from coordination.jobs.features import CLOSED_HOST, CONFINE, NO_WAY_OUT, TAKES_MEMBERS, TRUSTED
from coordination.jobs.lane import UNTRUSTED_CODE, lane_key, runs_untrusted_code, secrets_of

KIND, NAME = "confinement", "members"  # of the record that turns confinement on
GRANTED = frozenset({TAKES_MEMBERS, TRUSTED, NO_WAY_OUT})
ALLOW = "p2pctl cluster confinement allow"


@dataclass(frozen=True, slots=True, kw_only=True)
class Trust:
    confined_users: frozenset[str] = frozenset()  # empty while confinement is off
    allowed: frozenset[str] = frozenset()  # nodes and pools that run their jobs even if they cannot confine them
    untrusted: frozenset[str] = frozenset()  # nodes
    confines_code: bool = False  # of untrusted nodes and of members, in any user's job
    avoids_open_hosts: bool = False
    # Whether a secret is trusted-only, by (owner or "", name). It omits the names that no trusted-only secret has.
    secrets: Mapping[tuple[str, str], bool] = field(default_factory=dict)

    @property
    def restricts(self) -> bool:
        """Whether some node may lack what some job needs."""
        return bool(self.confined_users or self.untrusted or self.avoids_open_hosts)

    @property
    def restricts_untrusted_code(self) -> bool:
        return self.confines_code and self.avoids_open_hosts

    def has_same_needs(self, other: Trust) -> bool:
        """Whether the rules differ at most in what they grant to nodes."""
        return replace(other, allowed=self.allowed, untrusted=self.untrusted) == self

    def of_lane(self, lane: str) -> frozenset[str]:
        """What the jobs of a lane need besides the features in its text."""
        if not (self.confined_users or self.secrets or self.avoids_open_hosts):
            return frozenset()
        return self._needs(lane_key(lane).user, secrets_of(lane) if self.secrets else (), runs_untrusted_code(lane))

    def of_job(self, job: Mapping[str, Any]) -> frozenset[str]:
        """What a job needs. It is given as its record, or as it is sent to a worker."""
        is_untrusted = UNTRUSTED_CODE in job.get("placement_hints", ())
        needs = self._needs(job.get("user") or "", (job.get("secrets") or {}).values(), is_untrusted)
        return needs | {TRUSTED} if job.get("trusted_only") else needs

    def _needs(self, user: str, secrets: Iterable[str], is_untrusted: bool) -> frozenset[str]:
        marks = self.secrets
        is_marked = any(marks.get((user, name), marks.get(("", name))) for name in secrets)
        is_member = user in self.confined_users
        no_way_out = (is_member and self.avoids_open_hosts) or (is_untrusted and self.restricts_untrusted_code)
        return _features(frozenset(), is_member, is_marked, no_way_out)

    def of_node(self, node: str, pool: str, advertised: frozenset[str]) -> frozenset[str]:
        """The features that a node has for placement."""
        takes_members = CONFINE in advertised or self.allows(node, pool)
        no_way_out = CLOSED_HOST in advertised or self.allows(node, pool)
        return _features(advertised, takes_members, node not in self.untrusted, no_way_out)

    def allows(self, node: str, pool: str) -> bool:
        return node in self.allowed or pool in self.allowed


NO_RULES = Trust()


@lru_cache(maxsize=256)
def _features(others: frozenset[str], takes_members: bool, is_trusted: bool, no_way_out: bool) -> frozenset[str]:
    rules = {TAKES_MEMBERS: takes_members, TRUSTED: is_trusted, NO_WAY_OUT: no_way_out}
    granted = {name for name, holds in rules.items() if holds}
    return (others - GRANTED) | granted
