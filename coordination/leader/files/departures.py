"""What leaving nodes still have to hand over, as they report it to the leader.

The reports are kept in memory only, because a leaving node repeats its report about once a second. The node's own side
is `p2p.loops.departure`.
"""

from __future__ import annotations

from typing import Annotated, NamedTuple

from typing_extensions import TypedDict

from coordination.clock import Clock
from coordination.responses import says

FOR_REMOVAL = "leaves the cluster: "  # prefix of the reason of a drain for removal, which only `undrain` ends
FRESH_MS = 10_000
KEPT_MS = 3_600_000


class Departure(TypedDict):
    """The work that a leaving node still has to hand over."""

    safe_to_stop: Annotated[bool, says("whether the machine can be destroyed without loss")]
    remaining: Annotated[list[str], says("the reasons why it is not safe to stop")]
    blocked: Annotated[bool, says("whether an operator has to act, for example because no node has free space")]
    vote: Annotated[bool, says("whether the cluster still needs its vote")]
    jobs: int
    files: Annotated[int, says("files that lack copies on the nodes that stay")]
    bytes: Annotated[int, says("total size of those files")]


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

    def as_json(self) -> Departure:
        reasons, blocked, vote, jobs, files, size = self
        return Departure(
            safe_to_stop=not reasons,
            remaining=list(reasons),
            blocked=blocked,
            vote=vote,
            jobs=jobs,
            files=files,
            bytes=size,
        )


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
        self._reports = {name: report for name, report in self._reports.items() if now - report.at_ms < KEPT_MS}
        self._reports[node] = _Report(remaining, removal_ms, now)

    def of(self, node: str, removal_ms: int, *, fresh: bool = True) -> Remaining | None:
        """A report on an earlier drain does not count: the node may have run jobs since."""
        report = self._reports.get(node)
        if report is None or report.removal_ms != removal_ms:
            return None
        return None if fresh and self._clock.mono_ms() - report.at_ms > FRESH_MS else report.remaining

    def clear(self) -> None:
        self._reports.clear()
