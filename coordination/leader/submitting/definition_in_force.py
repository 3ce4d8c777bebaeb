"""Keeps `LeaderCore.kinds` equal to the applied definition in this node's queue, or else to its file."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kinds
from coordination.leader.core import LeaderCore
from coordination.leader.submitting.validator import Validator
from coordination.queue import commands as c
from coordination.queue.tables.definition import DEFINITION, NAME, Applied, changes_for, versions_in
from coordination.reads.reader import QueueReader

log = logging.getLogger(__name__)


class Definitions:
    """Used only on the event loop. A new leader calls `catch_up` before it submits anything."""

    def __init__(self, leader: LeaderCore, validator: Validator) -> None:
        self._leader = leader
        self._validator = validator
        self.from_file = leader.kinds
        self.file = leader.kinds.path
        self.applied: Applied | None = None
        self._applied_error = ""  # why this node cannot read the applied definition, which may be of a later release
        self.on_change: list[Callable[[], None]] = []
        self._body = ""  # of the record from which `applied` was read
        self._refreshing = asyncio.Lock()

    @property
    def unreadable(self) -> str:
        """Why this node cannot use the definition in force. It then has no kinds, and leaves the schedules alone."""
        if self.applied is None and self.from_file.is_placeholder:
            return f"{self.file} was invalid when the node started; correct it, and restart queue_populator"
        return self._applied_error

    @property
    def origin(self) -> str:
        """Where the definition in force comes from, for messages."""
        if self.applied is not None:
            return f"the applied jobs.yaml (version {self.applied.version})"
        return f"the leader's {self.file}" if self.file else "no jobs.yaml"

    async def kind_of_jobs(self, name: str) -> str:
        """Like `Kinds.canonical`, for a filter. Jobs outlive the definition of their kind."""
        try:
            return self._leader.kinds.canonical(name)
        except InvalidInput:
            if (name, "submitted") in await self._leader.ask(QueueReader.totals):
                return name
            raise

    def use_file(self, kinds: Kinds) -> None:
        """Takes a newly read file, which has no effect while a definition is applied."""
        self.from_file = kinds
        if self.applied is None:
            self._use(kinds)

    async def versions(self) -> list[Applied]:
        """The last applied definitions, newest first."""
        return await self._leader.ask(lambda reader: versions_in(reader.access.of_kind(DEFINITION)))

    async def kinds_of(self, applied: Applied) -> Kinds:
        """A stored definition as it was in force. Raises InvalidInput."""
        kinds = await self._validator.run(partial(Kinds.parse, applied.text, is_accepted=True))
        return kinds.with_folders(applied.folders).with_keeps(applied.raised_keeps)

    async def store(self, applied: Applied | None, kinds: Kinds) -> None:
        """Journals a definition, or with None the return to the files. Raises Refused and OutcomeUnknown."""
        body = self._body
        changes = await self._leader.ask(
            lambda reader: changes_for(applied, kinds.names, reader.access.of_kind(DEFINITION), replaced=body)
        )
        await self._leader.propose(c.ChangeAccess(self._leader.now_ms(), changes))
        await self.refresh()

    async def refresh_if_changed(self) -> None:
        """For periodic calls, by which a follower learns of a change, and a leader of one that was committed late."""
        await self.catch_up(await self._leader.ask_again(stored_definition))

    async def catch_up(self, stored: str) -> None:
        """Refreshes if this result of `stored_definition` is not the definition in force."""
        if stored != self._body:
            await self.refresh()

    async def refresh(self) -> None:
        async with self._refreshing:
            body = await self._leader.ask(stored_definition)
            if body == self._body:
                return
            applied = Applied.of(body) if body else None
            kinds, self._applied_error = await self._parse(applied) if applied else (self.from_file, "")
            self._body = body
            self.applied = applied
            self._use(kinds)

    async def _parse(self, applied: Applied) -> tuple[Kinds, str]:
        """A node that cannot read the definition must still be able to lead, but not with the kinds of its file."""
        try:
            return await self.kinds_of(applied), ""
        except InvalidInput as error:
            log.error("the applied definition cannot be read: %s", error)
            return Kinds({}, {}), str(error)

    def _use(self, kinds: Kinds) -> None:
        self._leader.kinds = kinds
        self._leader.definition_version = self.applied.version if self.applied else 0
        self._leader.rounds.planner.shares.floors = kinds.floors
        for callback in self.on_change:
            callback()


def stored_definition(reader: QueueReader) -> str:
    return reader.access.body(DEFINITION, NAME)
