"""Explains that a job waits for nodes that take no work at the moment, but are expected back. Pure.

Such a node is unresponsive, cordoned or draining, or has not asked this leader for work yet. A job that could run there
must not be reported as fitting on no node, because that report advises the user to cancel it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from coordination.reads.reader import NodeMark
from coordination.scheduling.fit import Need, Node, Offer
from coordination.wording import span

ABSENT_MS = 3_600_000  # a node that has not responded for longer is not expected back
MOST_NAMED = 3


class AbsentNode(NamedTuple):
    """`total` is the node's last reported capacity, if any. `silent_ms` is the time since its last request, or 0 if
    that was within a lease period."""

    name: str
    total: Offer | None
    silent_ms: int
    mark: NodeMark | None

    def could_run(self, need: Need) -> bool:
        if self.silent_ms > ABSENT_MS:
            return False
        return need.node == self.name if self.total is None else Node.of(self.total).admits(need) is not None

    def describe(self) -> str:
        if self.silent_ms and self.total is not None:
            state = f"has not responded for {span(self.silent_ms / 1000)}"
        elif self.mark is not None:
            state = "is draining" if self.mark.draining else "is cordoned"
        else:
            state = "has not asked the leader for work yet"
        return f"{self.name}, which {state}"


def waits_for(need: Need, missing: int, absent: Iterable[AbsentNode]) -> str:
    """The reason of a job that lacks `missing` nodes, or "" if the absent nodes would not be enough either."""
    useful = [node for node in absent if node.could_run(need)]
    if len(useful) < missing:
        return ""
    if len(useful) == 1:
        return f"waits for node {useful[0].describe()}"
    named = "; ".join(node.describe() for node in useful[:MOST_NAMED])
    more = f"; and {len(useful) - MOST_NAMED} more" if len(useful) > MOST_NAMED else ""
    return f"waits for {missing} of these nodes: {named}{more}"
