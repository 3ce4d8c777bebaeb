"""The codes of the reasons why a node is not ready. `NodeStatus.not_ready` in `p2p.monitoring.status` finds them."""

from __future__ import annotations

from coordination.findings.finding import Finding, Level

# The node belongs to no cluster yet.
JOINING = "joining"  # it is querying its peers, or one of them is about to found the cluster
WRONG_TOKEN = "wrong_token"  # noqa: S105 - not a secret
WRONG_CLOCK = "wrong_clock"
WRONG_CLUSTER = "wrong_cluster"  # its peers belong to several clusters
NO_CLUSTER = "no_cluster"  # for any other reason, such as a peer that does not run
OUTSIDE_CLUSTER = frozenset({JOINING, WRONG_TOKEN, WRONG_CLOCK, WRONG_CLUSTER, NO_CLUSTER})

STOPPING = "stopping"
REJECTED = "rejected"  # its peers no longer accept its credentials, or run a release that is too old
NO_LEADER = "no_leader"
CATCHING_UP = "catching_up"
DISK = "disk"  # its disk is full, or fails
DRAINING = "draining"

PASSING = frozenset({JOINING, NO_LEADER, CATCHING_UP})  # these usually end within seconds of a start

WAITING = "waiting: "  # the API promises that the message of a node outside a cluster begins with this


def reason(code: str, says: str) -> Finding:
    return Finding(code, Level.PROBLEM if code == DISK or code in OUTSIDE_CLUSTER else Level.WARNING, says)
