"""Builds the doctor's findings, whose code is the name of their check. `see` refers to a runbook section, and a test
verifies that each section exists."""

from __future__ import annotations

from typing import Any

from coordination.findings.finding import Finding, Level

OPERATIONS, FAILOVER = "P2P_ORCHESTRATOR_OPERATIONS.md", "P2P_LEADER_FAILOVER.md"
STALLS, GPUS, DAEMONS = "WORK_QUEUE_STALLS.md", "CLUSTER_GPU_STUCK.md", "DAEMON_FAILURE_RECOVERY.md"


def as_json(finding: Finding) -> dict[str, Any]:
    level = str(finding.level)
    return {"check": finding.code, "level": level, "node": finding.node, "says": finding.says, "fix": finding.fix}


def problem(check: str, says: str, fix: str, node: str | None = None) -> Finding:
    return Finding(check, Level.PROBLEM, says, fix, node)


def warning(check: str, says: str, fix: str, node: str | None = None) -> Finding:
    return Finding(check, Level.WARNING, says, fix, node)


def see(page: str, section: str) -> str:
    """A reference to a runbook: the file and the heading."""
    return f"docs/runbooks/{page}, {section!r}"
