"""Computes how many voters may fail before the queue stops, and the warning for users when none may. Pure."""

from __future__ import annotations

from collections.abc import Set
from typing import Annotated

from typing_extensions import TypedDict

from coordination.responses import says
from p2p.raft.quorum import majority

FEWEST_VOTERS = 3  # the smallest number of voters that survives a failure


class FaultTolerance(TypedDict):
    """Whether the cluster survives the failure of a voter."""

    failures: Annotated[int, says("how many more voters may fail before the queue stops")]
    pending: Annotated[bool, says("true: failures is 0 only until the nodes that are joining become voters")]
    warning: Annotated[str | None, says("why the cluster cannot survive a failure; null if it can")]


def assess(*, voters: Set[str], healthy: Set[str], joining: Set[str], wanted: int) -> FaultTolerance:
    """`healthy` are the voters that are in contact with the leader and have stored the current configuration. `joining`
    are the live nodes that may become healthy voters, and `wanted` is the number of voters the autopilot aims for."""
    failures = max(len(healthy) - majority(len(voters)), 0)
    if failures:
        return {"failures": failures, "pending": False, "warning": None}
    if len(voters) >= FEWEST_VOTERS:
        counts = f"{len(healthy)} of {len(voters)} voters are healthy"
        missing = f"down or behind: {_names(voters - healthy)}"
        pending = len(healthy | (joining & voters)) > majority(len(voters))
        warning = f"the cluster cannot survive another failure: {counts} ({missing})"
        return {"failures": 0, "pending": pending, "warning": warning}
    only = f"only {_names(voters)} {'votes' if len(voters) == 1 else 'vote'}"
    if wanted < FEWEST_VOTERS:
        why = f"{only}, because cluster.voter_target is {wanted}"
    elif len(voters | joining) < FEWEST_VOTERS:
        why = f"{only}, and fault tolerance needs three nodes that can vote"
    else:
        warning = f"the cluster cannot survive a failure yet: {only}; more voters are being added"
        return {"failures": 0, "pending": True, "warning": warning}
    return {"failures": 0, "pending": False, "warning": f"the cluster cannot survive a failure: {why}"}


def _names(nodes: Set[str]) -> str:
    return ", ".join(sorted(nodes))
