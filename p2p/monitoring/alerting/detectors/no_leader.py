"""The message of the ``no_leader`` alert, with cause and remedy. `p2p.monitoring.alerting.alert_watch` raises the
alert."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.member import Member, State
from p2p.monitoring.alerting.detectors.repair_lines import RepairLines

SHOWN = 5
MEANS = "Nothing can be submitted; running jobs continue."
LOOK = f"{MEANS} Run p2pctl cluster doctor"


def no_leader_text(cluster: Cluster, repair: RepairLines) -> str:
    """The message, or "" while it is unknown which voters are reachable."""
    voters, unreached = cluster.voting(), cluster.unreached_voters()
    silent = {str(node) for node in unreached or ()} | _gone(cluster.members(), voters)
    if unreached is None and not silent:
        return ""
    needed = len(voters) // 2 + 1 - (len(voters) - len(silent))
    if needed <= 0:
        return f"there is no leader, although enough voters are reachable. {LOOK}"
    names = sorted(silent)
    named = " and ".join(names) if len(names) < 3 else ", ".join(names[:SHOWN]) + (", …" if len(names) > SHOWN else "")
    gone = f"there is no leader: {named} {'do' if len(names) > 1 else 'does'} not respond, and a majority needs "
    gone += f"{needed} of them" if len(names) > 1 else "it"
    line = next(filter(None, map(repair.start, names)), "")
    start = f"Start {'one' if needed == 1 and len(names) > 1 else 'them' if len(names) > 1 else 'it'} again"
    return f"{gone}. {MEANS} {start}{f': {line}' if line else ''}"


def _gone(members: Iterable[Member], voters: Collection[str]) -> set[str]:
    return {str(member.node) for member in members if member.state is State.DEAD and member.node in voters}
