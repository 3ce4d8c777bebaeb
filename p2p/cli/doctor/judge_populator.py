"""The pure check of the populator. See `judge_cluster` for the conventions."""

from __future__ import annotations

from coordination.findings.finding import Finding, Level
from p2p.cli.doctor.facts import ClusterFacts
from p2p.cli.doctor.findings import warning

CHECK = "populator"
FIX = "p2pctl jobs populator shows every kind and loop; see docs/runbooks/WORK_QUEUE_STALLS.md"


def populator(c: ClusterFacts) -> list[Finding] | None:
    """Only warnings, because other jobs still run. Without a problem, it gives the reason for each kind."""
    if c.populator is None:
        return None
    if c.populator.problems:
        return [warning(CHECK, problem, FIX) for problem in c.populator.problems]
    by_reason: dict[str, list[str]] = {}
    for kind, reason in sorted(c.populator.reasons.items()):
        by_reason.setdefault(reason, []).append(kind)
    says = ". ".join(f"{', '.join(kinds)}: {reason}" for reason, kinds in by_reason.items())
    return [Finding(CHECK, Level.OK, says)] if says else []
