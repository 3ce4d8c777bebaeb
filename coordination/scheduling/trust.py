"""Which nodes may run which jobs, according to the access records. Pure.

A member's code needs a closed host that confines it, or one for which an admin has accepted the risk. So does code that
may come from an untrusted node, but that may also run on any untrusted node. A job with secrets needs a trusted node,
or one to which they are released (`secret_releases`). A trusted-only job or secret always needs a trusted node.

The rules are features of needs and nodes, so every part of placement follows them. Only the leader grants these
features: what a node advertises under their names is ignored.

The leader checks each job again after its claim is committed, and notes in the journal that the attempt is confined.
Adoption and ``exec`` go by that note, because the rules may have changed since.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from typing import Any

from config.secret_names import CREDENTIALS
from coordination.jobs.features import CLOSED_HOST, CONFINE, TAKES_MEMBERS, TAKES_UNTRUSTED_CODE, TRUSTED
from coordination.jobs.lane import OF_MEMBER, UNTRUSTED_CODE, lane_key, secrets_of, untrusted_code_of
from coordination.scheduling.secret_releases import Recipient, all_of_owner, covers, path_of

KIND, NAME = "confinement", "members"  # of the record that turns confinement on
ALLOW = "p2pctl cluster confinement allow"

# A feature with this prefix stands for the secrets of a path. Two more stand for all that are released nowhere.
SECRET = "secret:"  # noqa: S105
SHARED_SECRET = SECRET + path_of(None)
_UNRELEASED_OWN, _UNRELEASED_SHARED = f"{SECRET}unreleased", f"{SHARED_SECRET}(unreleased)"
_NAMED = frozenset({TAKES_MEMBERS, TAKES_UNTRUSTED_CODE, TRUSTED})


@dataclass(frozen=True, kw_only=True)
class Trust:
    confines: bool = False
    confined_users: frozenset[str] = frozenset()  # empty while confinement is off
    allowed: frozenset[str] = frozenset()  # nodes and pools that run any code, even if they cannot hold it
    untrusted: frozenset[str] = frozenset()  # nodes
    # Whether a secret is trusted-only, by path. It omits the names that no shared or trusted-only secret has.
    secrets: Mapping[str, bool] = field(default_factory=dict)
    released: Mapping[Recipient, frozenset[str]] = field(default_factory=dict)  # paths

    @property
    def restricts(self) -> bool:
        """Whether some node may lack what some job needs."""
        return bool(self.confined_users or self.untrusted)

    def has_same_needs(self, other: Trust) -> bool:
        """Whether the rules differ at most in what they grant to nodes."""
        return replace(other, allowed=self.allowed, untrusted=self.untrusted) == self

    def has_same_grants(self, other: Trust) -> bool:
        """Whether the rules grant the same to each node that is trusted in both, or untrusted in both."""
        return (self.confines, self.allowed, self.released) == (other.confines, other.allowed, other.released)

    def of_lane(self, lane: str) -> frozenset[str]:
        """What the jobs of a lane need besides the features in its text."""
        return self._needs(lane_key(lane).user, secrets_of(lane), untrusted_code_of(lane))

    def of_job(self, job: Mapping[str, Any]) -> frozenset[str]:
        """What a job needs. It is given as its record, or as it is sent to a worker."""
        origin = job.get("placement_hints", {}).get(UNTRUSTED_CODE, False)
        needs = self._needs(job.get("user") or "", (job.get("secrets") or {}).values(), origin)
        return needs | {TRUSTED} if job.get("trusted_only") else needs

    def _needs(self, user: str, secrets: Iterable[str], untrusted_code: bool | str) -> frozenset[str]:
        needs = {self._of_secret(user, name) for name in secrets}
        if self.confines and (user in self.confined_users or untrusted_code == OF_MEMBER):
            needs.add(TAKES_MEMBERS)
        elif self.confines and untrusted_code:
            needs.add(TAKES_UNTRUSTED_CODE)
        return frozenset(needs)

    def _of_secret(self, user: str, name: str) -> str:
        """A job gets its user's secret of a name, or else the shared one. The credentials in a job that the cluster
        submits count as shared, because its user cannot release them."""
        own, shared = path_of(user, name), path_of(None, name)
        is_of_cluster = name == CREDENTIALS and (user == "populator" or user.startswith(("loop ", "schedule ")))
        path = shared if is_of_cluster or (own not in self.secrets and shared in self.secrets) else own
        if self.secrets.get(path):
            return TRUSTED
        for released in (path, all_of_owner(path)):
            if released in self._released_anywhere:
                return SECRET + released
        return _UNRELEASED_SHARED if path == shared else _UNRELEASED_OWN

    def of_node(self, node: str, pool: str, advertised: frozenset[str], *, is_trusted: bool = True) -> frozenset[str]:
        """The features that a node has for placement. `is_trusted` is for one that a pool has yet to add."""
        holds = not self.confines or {CONFINE, CLOSED_HOST} <= advertised or self.allows(node, pool)
        if is_trusted and node not in self.untrusted:
            return _features(advertised, self._of_trusted, holds)
        return _features(advertised, self._of_recipients.get(Recipient.of(node, pool), _OF_UNTRUSTED), holds)

    def unreleased(self, job: Mapping[str, Any], recipient: Recipient) -> list[str]:
        """The names of a job's secrets that an untrusted machine may not have."""
        granted = self._of_recipients.get(recipient, _OF_UNTRUSTED)
        return [name for name in job["secrets"].values() if self._of_secret(job["user"] or "", name) not in granted]

    def allows(self, node: str, pool: str) -> bool:
        return node in self.allowed or pool in self.allowed

    @cached_property
    def _released_anywhere(self) -> frozenset[str]:
        return frozenset().union(*self.released.values())

    @cached_property
    def _of_trusted(self) -> frozenset[str]:
        released = (SECRET + path for path in self._released_anywhere)
        return frozenset({TRUSTED, _UNRELEASED_OWN, _UNRELEASED_SHARED, *released})

    @cached_property
    def _of_recipients(self) -> dict[Recipient, frozenset[str]]:
        return {
            recipient: _OF_UNTRUSTED | {SECRET + path for path in self._released_anywhere if covers(paths, path)}
            for recipient, paths in self.released.items()
        }


NO_RULES = Trust()
_OF_UNTRUSTED = frozenset({TAKES_UNTRUSTED_CODE})


@lru_cache(maxsize=256)
def _features(advertised: frozenset[str], granted: frozenset[str], holds_code: bool) -> frozenset[str]:
    return without_granted(advertised) | granted | ({TAKES_MEMBERS, TAKES_UNTRUSTED_CODE} if holds_code else set())


def without_granted(features: Iterable[str]) -> frozenset[str]:
    return frozenset(name for name in features if name not in _NAMED and not name.startswith(SECRET))


def gang_sides(features: Mapping[str, Collection[str]]) -> list[list[str]]:
    """The groups of these nodes within which a gang may choose. Its members load what the others send, so an untrusted
    node shares no gang with a trusted one that cannot hold untrusted code."""
    trusted = [name for name, its in features.items() if TRUSTED in its]
    holding = [name for name, its in features.items() if TAKES_UNTRUSTED_CODE in its]
    is_split = not (set(trusted) <= set(holding) or set(holding) <= set(trusted))
    return [trusted, holding] if is_split else [list(features)]
