"""The check of the nodes' configurations, which the leader compares. See `judge_cluster` for the conventions."""

from __future__ import annotations

from coordination.findings.finding import Finding, Level
from coordination.wording import few
from p2p.cli.doctor.facts import ClusterFacts
from p2p.cli.doctor.findings import warning

CHECK = "configuration"


def configuration(c: ClusterFacts) -> list[Finding] | None:
    """Reports no problems, because a cluster whose nodes differ still works. Information counts as passed."""
    if c.drift is None:
        return None
    found = []
    for difference in c.drift.differences:
        if difference.alert:
            found.append(warning(CHECK, difference.says, difference.fix))
        else:
            found.append(Finding(CHECK, Level.OK, difference.says, difference.fix))
    if c.drift.not_compared:
        says = f"not compared, because they have just started: {few(c.drift.not_compared)}"
        found.append(Finding(CHECK, Level.OK, says))
    return found
