"""Tells a follower which trees are the newest, and keeps those until its next call. Lasts for one term.

A snapshot is deleted when it has been replaced twice. Without this, a download that is slower would never finish.
"""

from __future__ import annotations

from typing import NamedTuple

from coordination.leader.core import LeaderCore


class Source(NamedTuple):
    """The folder in the newest snapshot of a copy, or of a gang's member."""

    job: str
    rank: int
    attempt: int
    number: int
    root: str

    @property
    def name(self) -> str:
        return f"copy{self.job.partition('.')[2] or 0}" + (f"rank{self.rank}" if self.rank else "")


class Following:
    def __init__(self, leader: LeaderCore) -> None:
        self._leader, self._told = leader, dict[tuple[str, str, int, str], list[Source]]()

    async def sources(self, worker: str, job: str, attempt: int, path: str) -> list[Source]:
        """Leaves out the trees that are known to be missing."""
        (leader := self._leader).check_leads()
        is_held = leader.leases.of_attempt(worker, job, attempt)
        rows = await leader.ask(lambda reader: reader.followed(job, path)) if is_held else []
        missing = {id for id, *_, root in rows if leader.files.absence(root)}
        if sources := [Source(*row) for row in rows if row[0] not in missing]:
            self._told[worker, job, attempt, path] = sources
        return sources

    def roots(self, node: str | None = None) -> set[str]:
        """The trees that this node, or any, may be downloading."""
        self._told = {key: told for key, told in self._told.items() if self._leader.leases.of_attempt(*key[:3])}
        return {one.root for key, told in self._told.items() if node in (None, key[0]) for one in told}
