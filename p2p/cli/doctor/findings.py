"""The results of the checks. `see` refers to a runbook section, and a test verifies that each section exists."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Any

OPERATIONS, FAILOVER = "P2P_ORCHESTRATOR_OPERATIONS.md", "P2P_LEADER_FAILOVER.md"
STALLS, GPUS, DAEMONS = "WORK_QUEUE_STALLS.md", "CLUSTER_GPU_STUCK.md", "DAEMON_FAILURE_RECOVERY.md"


class Level(StrEnum):
    """Severity. A warning marks a risk or a deliberate state, and does not affect the exit code."""

    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True)
class Finding:
    """One result. `node` is None if it concerns the cluster, or this machine."""

    check: str
    level: Level
    says: str
    fix: str = ""
    node: str | None = None

    def as_json(self) -> dict[str, Any]:
        return {"check": self.check, "level": str(self.level), "node": self.node, "says": self.says, "fix": self.fix}


def problem(check: str, says: str, fix: str, node: str | None = None) -> Finding:
    return Finding(check, Level.PROBLEM, says, fix, node)


def warning(check: str, says: str, fix: str, node: str | None = None) -> Finding:
    return Finding(check, Level.WARNING, says, fix, node)


def see(page: str, section: str) -> str:
    """A reference to a runbook: the file and the heading."""
    return f"docs/runbooks/{page}, {section!r}"
