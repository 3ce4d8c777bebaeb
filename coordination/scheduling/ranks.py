"""Gives the hosts of a gang's next attempt the ranks whose files they have. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from coordination.scheduling.candidates import CandidateNode


def by_rank(members: list[CandidateNode], preferred: Sequence[str]) -> list[CandidateNode]:
    """`preferred` starts with a host for each rank. The other members get the remaining ranks, in their order."""
    others = {member.name: member for member in members}
    kept = {rank: others.pop(name) for rank, name in enumerate(preferred[: len(members)]) if name in others}
    rest = iter(others.values())
    return [kept[rank] if rank in kept else next(rest) for rank in range(len(members))]
