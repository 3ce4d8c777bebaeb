"""Chooses the trees that a survey of copies (`p2p.loops.file_copies`) examines, and reads them in pages.

A partial survey covers the trees whose holders or references have changed. It also covers the next few of all needed
trees, in a cycle, so that a change which nothing has announced is still found.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Set
from functools import partial

from coordination.leader.core import LeaderCore
from coordination.reads.reader import QueueReader

PAGE = 1_000
AUDITED = 200  # unchanged trees per partial survey


class SurveyScope:
    """For one term. A page holds (root, copies), as in `FileReads.wanted_copies`."""

    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self._audited_up_to = ""
        self._archived: Set[str] = frozenset()

    def take_changes(self) -> set[str] | None:
        """The roots that have changed since the previous call, or None if any may have."""
        holders = self._leader.files
        moved, referenced = holders.take_changes(), self._leader.state.changed_roots.take()
        if holders.archived is not self._archived:
            moved.update(holders.archived ^ self._archived)
            self._archived = holders.archived
        return None if referenced is None else moved | referenced

    async def all_pages(self) -> AsyncIterator[list[tuple[str, int]]]:
        after = ""
        while True:
            page, after = await self._leader.ask(partial(_page, after, PAGE))
            yield page
            if not after:
                return

    async def pages_of(self, roots: Iterable[str]) -> AsyncIterator[list[tuple[str, int]]]:
        """The needed trees among `roots`, and the next trees of the cycle."""
        if self._audited_up_to:
            audited, self._audited_up_to = await self._leader.ask(partial(_page, self._audited_up_to, AUDITED))
        else:
            audited, self._audited_up_to = await self._leader.ask_again(_start_of_cycle)
        yield audited
        others = list(set(roots).difference(root for root, _ in audited))
        for at in range(0, len(others), PAGE):
            yield await self._leader.ask(partial(_among, others[at : at + PAGE]))


def _page(after: str, limit: int, reader: QueueReader) -> tuple[list[tuple[str, int]], str]:
    return reader.files.wanted_page(after, limit)


def _start_of_cycle(reader: QueueReader) -> tuple[list[tuple[str, int]], str]:
    return _page("", AUDITED, reader)


def _among(roots: list[str], reader: QueueReader) -> list[tuple[str, int]]:
    return reader.files.wanted_among(roots)
