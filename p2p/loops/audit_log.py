"""Delivers the audit records of this node's clients to the leader, which journals them.

The node that receives a write records it, because only that node knows the outcome of every request, including those
that never reach the leader. Records wait in memory while there is no leader, and go to ``p2p.log`` if they cannot be
delivered.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Sequence
from itertools import islice

from coordination.errors import Refused
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.loops.base import Loop

log = logging.getLogger(__name__)

MAX_WAITING, MAX_BATCH = 10_000, 500
GATHER_SECONDS = 0.25  # records that no request waits for share a journal entry
DELIVER_SECONDS, RETRY_SECONDS, IDLE_SECONDS = 2.0, 1.0, 60.0
_UNDELIVERED = (*TRANSIENT_ERRORS, PeerRefused, PeerUnreachable, TimeoutError)


async def journal(dispatcher: Dispatcher, records: Sequence[c.AuditRecord]) -> None:
    """On the leader: stores records. Repeating it is harmless. Raises Refused and OutcomeUnknown."""
    await dispatcher.propose(c.Audit(dispatcher.now_ms(), tuple(records)))


class AuditLogLoop(Loop):
    name = "AuditLogLoop"

    def __init__(self, dispatcher: Dispatcher, leadership: LeaderTracker, peers: PeerClient) -> None:
        super().__init__(IDLE_SECONDS)
        self._dispatcher, self._leadership, self._peers = dispatcher, leadership, peers
        self._waiting: deque[c.AuditRecord] = deque()
        self._delivering = asyncio.Lock()
        self._has_failed = False

    def add(self, record: c.AuditRecord) -> None:
        """Queues a record for the next batch."""
        if len(self._waiting) < MAX_WAITING:
            self._waiting.append(record)
            self.poke()
        else:
            _log(record)

    async def flush(self) -> None:
        """Delivers the queued records now, unless the previous delivery failed. Takes at most `DELIVER_SECONDS`."""
        if not self._has_failed:
            await self._deliver()

    def close(self) -> None:
        """Call it when the loop and the API have stopped."""
        for record in self._waiting:
            _log(record)

    async def turn(self) -> None:
        while self._waiting:
            await asyncio.sleep(RETRY_SECONDS if self._has_failed else GATHER_SECONDS)
            await self._deliver()

    async def _deliver(self) -> None:
        try:
            async with asyncio.timeout(DELIVER_SECONDS), self._delivering:
                for _ in range(0, len(self._waiting), MAX_BATCH):
                    batch = list(islice(self._waiting, MAX_BATCH))
                    await self._send(batch)
                    for _ in batch:
                        self._waiting.popleft()
                    self.stats["delivered"] += len(batch)
            self._has_failed = False
        except _UNDELIVERED:
            self._has_failed = True
            self.stats["failed"] += 1

    async def _send(self, records: list[c.AuditRecord]) -> None:
        if self._dispatcher.leads:
            await journal(self._dispatcher, records)
        elif (address := self._leadership.leader.address) is not None:
            await self._peers.call("POST", address, "/peer/audit", {"records": records}, seconds=DELIVER_SECONDS)
        else:
            raise Refused(503, "there is no leader now")


def _log(record: c.AuditRecord) -> None:
    log.warning("not in the audit log, which could not be written: %s", record._asdict())
