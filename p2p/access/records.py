"""A node's copy of the access records (`coordination.queue.tables.access`).

Every node authenticates its own clients, including nodes without a copy of the queue and nodes that have lost the
leader. Each therefore keeps the records in memory and in ``access.json``, and long-polls the leader for changes
(`p2p.loops.access`). The kinds in `LEADER_ONLY` are not copied.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from config.atomic_files import write_private
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c
from coordination.queue.tables.definition import DEFINITION
from coordination.reads.reader import QueueReader
from p2p.cluster.leader_tracker import Deposed, LeaderTracker
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.system.tasks import wait_for_event

log = logging.getLogger(__name__)

LEADER_ONLY = frozenset(
    {"secret", "secret_key", "invite", "pool", "machine", "past_machine", "machine_counter", "space", DEFINITION}
)
FILE = "access.json"
REQUEST_SECONDS = 2.0
MOST_DELETED = 1_024
UNREACHED = (PeerUnreachable, PeerRefused, Deposed)

Record = Mapping[str, Any]
ANYTHING: Final[Record] = {}  # as `RecordChange.expected`: replace whatever is stored


class RecordChange(NamedTuple):
    """Sets a record, or deletes it if `body` is None. It fails unless the stored record equals `expected`, where None
    means that there is no such record."""

    kind: str
    name: str
    body: Record | None
    expected: Record | None = ANYTHING

    def for_journal(self) -> c.AccessChange:
        expected = None if self.expected is ANYTHING else _text(self.expected)
        return c.AccessChange(self.kind, self.name, _text(self.body), expected)


def _text(record: Record | None) -> str:
    return "" if record is None else json.dumps(record, sort_keys=True, separators=(",", ":"))


class AccessRecordsCopy(NamedTuple):
    """The records by kind and name, after `version` changes in that cluster."""

    cluster: str
    version: int
    records: Mapping[str, Mapping[str, Record]]

    @property
    def tag(self) -> str:
        """Identifies the content. A recovered or restored cluster has a new id, and perhaps a lower version."""
        return f"{self.cluster}.{self.version}"


class AccessRecords:
    """Use it only on the event loop, except for `load`, `all` and `get`. `cluster` returns the id of the cluster."""

    def __init__(
        self,
        folder: Path,
        dispatcher: Dispatcher,
        leadership: LeaderTracker,
        peers: PeerClient,
        cluster: Callable[[], str],
    ) -> None:
        self._file, self._cluster = folder / FILE, cluster
        self._dispatcher, self._leadership, self._peers = dispatcher, leadership, peers
        self.copy = AccessRecordsCopy("", 0, {})
        self._subscribers: list[Callable[[], None]] = []
        self._changed = asyncio.Event()
        self._saving, self._refreshing = asyncio.Lock(), asyncio.Lock()
        self._refreshes = 0  # the number that have begun
        self._is_refreshed = False  # whether the last one has succeeded
        self.deleted = deque[tuple[str, str]](maxlen=MOST_DELETED)  # the kinds and names of recently deleted records

    def load(self) -> None:
        """Reads the copy of the previous run, if there is one. Blocks."""
        try:
            self.copy = AccessRecordsCopy(**json.loads(self._file.read_bytes()))
        except FileNotFoundError:
            pass
        except (OSError, ValueError, TypeError) as error:
            log.warning("%s is unreadable (%s); users' tokens work once the leader responds", self._file, error)

    def all(self, kind: str) -> Mapping[str, Record]:
        return self.copy.records.get(kind, {})

    def get(self, kind: str, name: str) -> Record | None:
        return self.all(kind).get(name)

    def subscribe(self, callback: Callable[[], None]) -> None:
        """Calls `callback` after each change of the copy."""
        self._subscribers.append(callback)

    async def changed(self, seconds: float) -> None:
        """Waits for the next change or `wake`, for at most `seconds`."""
        await wait_for_event(self._changed, seconds)

    def wake(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def refresh(self) -> bool:
        """Updates the copy, and returns whether the leader responded in time. Concurrent calls share a request."""
        begun = self._refreshes
        async with self._refreshing:
            if self._refreshes == begun:
                self._refreshes, self._is_refreshed = self._refreshes + 1, False
                with suppress(*UNREACHED):
                    self._is_refreshed = await self.sync()
            return self._is_refreshed

    async def sync(self, wait_seconds: int = 0) -> bool:
        """Takes the leader's records, and returns whether there is a leader. A remote leader holds the request for
        up to `wait_seconds` if nothing has changed. Raises UNREACHED."""
        if self._dispatcher.leads:
            await self.read_queue()
            return True
        if (address := self._leadership.leader.address) is None:
            return False
        path = f"/peer/access?version={self.copy.tag}&wait={wait_seconds}"
        request = self._peers.call(
            "GET", address, path, seconds=wait_seconds + REQUEST_SECONDS, patient=wait_seconds > 0
        )
        if answer := await self._leadership.unless_deposed(request):
            await self.take(AccessRecordsCopy(**answer))
        return True

    async def read_queue(self) -> None:
        """Takes the records from this node's queue. Placement follows a change before any node accepts a credential
        that the change has created."""
        if (found := await self._dispatcher.ask(self._read_if_changed)) is not None:
            await self._dispatcher.placement.read_trust()
            await self.take(found)

    async def change(self, *changes: RecordChange) -> None:
        """On the leader: journals the changes as one entry. Raises Refused and OutcomeUnknown."""
        dispatcher = self._dispatcher
        await dispatcher.propose(c.ChangeAccess(dispatcher.now_ms(), tuple(change.for_journal() for change in changes)))
        with suppress(*UNREACHED):  # leadership may have moved on
            await self.sync()

    async def stored(self, kind: str, name: str | None = None) -> dict[str, Record]:
        """On the leader: the records of any kind, by name, or only the one called `name`. Raises Refused (503)."""
        self._dispatcher.check_leads()
        bodies = await self._dispatcher.ask(
            lambda reader: reader.access.of_kind(kind) if name is None else {name: reader.access.body(kind, name)}
        )
        return {key: json.loads(body) for key, body in bodies.items() if body}

    async def stored_kinds(self, kinds: Iterable[str]) -> dict[str, dict[str, Record]]:
        """Like `stored`, for several kinds in one read."""
        self._dispatcher.check_leads()
        found = await self._dispatcher.ask(lambda reader: {kind: reader.access.of_kind(kind) for kind in kinds})
        return {kind: {name: json.loads(body) for name, body in bodies.items()} for kind, bodies in found.items()}

    def _read_if_changed(self, reader: QueueReader) -> AccessRecordsCopy | None:
        version = reader.access.version()
        if (self._cluster(), version) == (self.copy.cluster, self.copy.version):
            return None
        records = {
            kind: {name: json.loads(body) for name, body in reader.access.of_kind(kind).items()}
            for kind in reader.access.kinds(but=LEADER_ONLY)
        }
        return AccessRecordsCopy(self._cluster(), version, records)

    async def take(self, found: AccessRecordsCopy) -> None:
        """Replaces the copy with another node's, if that is newer."""
        before = self.copy
        if found.cluster == before.cluster and found.version <= before.version:
            return  # a late response, or a deposed leader's
        self.copy = found
        for kind, records in before.records.items():
            self.deleted.extend((kind, name) for name in records.keys() - self.all(kind).keys())
        self.wake()
        for callback in self._subscribers:
            callback()
        if found.version or before.version:
            async with self._saving:
                try:
                    await asyncio.to_thread(write_private, self._file, json.dumps(self.copy._asdict()).encode())
                except OSError as error:
                    log.warning("cannot write %s: %s", self._file, error.strerror)
