"""Describes a needed tree that no live node has. Pure. `p2p.loops.file_copies` decides which state applies."""

from __future__ import annotations

from typing import Final, NamedTuple

from coordination.jobs.names import shortened_list
from coordination.responses import AbsenceState

# UNKNOWN: the leader has not heard from every node. AWAY: a holder may be restarting. LOST: none is expected back.
UNKNOWN: Final = "unknown"
AWAY: Final = "away"
LOST: Final = "lost"
_ARE_LOST = "are lost"


class Absence(NamedTuple):
    """Why a tree cannot be read. `nodes` held it. `is_certain` is false if they left before reporting to this
    leader."""

    state: AbsenceState
    nodes: tuple[str, ...] = ()
    is_certain: bool = True

    def __str__(self) -> str:
        """A predicate, such as ``lost with node n2``."""
        nodes = f"node{'s' * (len(self.nodes) > 1)} {shortened_list(self.nodes)}"
        if self.state == UNKNOWN:
            return "not located yet, because the leader has not heard from every node"
        if self.state == AWAY:
            where = "only" if self.is_certain else "probably"
            return f"unavailable: {where} on {nodes}, which {'are' if len(self.nodes) > 1 else 'is'} away"
        if not self.nodes:
            return "lost: no node has a copy"
        return f"lost with {nodes}" + ("" if self.is_certain else " (presumably)")

    def about(self, root: str) -> str:
        return f"the files {root[:12]} are {self}"


def reports_loss(message: str) -> bool:
    """Whether an error message contains `Absence.about` for a lost tree."""
    return f" {_ARE_LOST} with node" in message or f" {_ARE_LOST}: " in message
