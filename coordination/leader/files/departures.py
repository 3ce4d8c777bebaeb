"""What leaving nodes still have to hand over, as they report it to the leader.

The reports are kept in memory only, because a leaving node repeats its report about once a second. The node's own side
is `p2p.loops.departure`.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from coordination.clock import Clock

FOR_REMOVAL = "leaves the cluster: "  # prefix of the reason of a drain for removal, which only `undrain` ends
FRESH_MS = 10_000
KEPT_MS = 3_600_000


class Remaining(NamedTuple):
    """The reasons why a leaving node is not safe to stop yet. It is safe if there are none."""

    reasons: tuple[str, ...] = ()
    blocked: bool = False  # waiting does not help: an operator has to act
    vote: bool = False
    jobs: int = 0
    files: int = 0
    bytes: int = 0

    def __str__(self) -> str:
        return f"not safe to stop: {'; '.join(self.reasons)}" if self.reasons else "safe to stop"

    def as_json(self) -> dict[str, Any]:
        fields = self._asdict()
        return {"safe_to_stop": not self.reasons, "remaining": list(fields.pop("reasons")), **fields}


class DepartureOrder(NamedTuple):
    """The leader's response to a node that asks whether it is to leave."""

    removal_ms: int = 0  # when the node was drained for removal; 0 if it was not
    jobs: int = 0  # attempts that are assigned to the node
    leaving: tuple[str, ...] = ()  # all nodes that are marked as leaving; gossip may not show them yet


class _Report(NamedTuple):
    remaining: Remaining
    removal_ms: int
    at_ms: int  # monotonic


class DepartureReports:
    """The newest report of each leaving node."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._reports: dict[str, _Report] = {}

    def note(self, node: str, remaining: Remaining, removal_ms: int) -> None:
        """`removal_ms` identifies the drain that the report responds to."""
        now = self._clock.mono_ms()
        self._reports = {name: one for name, one in self._reports.items() if now - one.at_ms < KEPT_MS}
        self._reports[node] = _Report(remaining, removal_ms, now)

    def of(self, node: str, removal_ms: int, *, fresh: bool = True) -> Remaining | None:
        """A report on an earlier drain does not count: the node may have run jobs since."""
        report = self._reports.get(node)
        if report is None or report.removal_ms != removal_ms:
            return None
        return None if fresh and self._clock.mono_ms() - report.at_ms > FRESH_MS else report.remaining

    def clear(self) -> None:
        self._reports.clear()
