"""Reads a node's jobs.yaml at its start. An invalid file stops the start, unless an applied definition replaces it."""

from __future__ import annotations

import asyncio
import json
from contextlib import closing, suppress
from pathlib import Path

import apsw

from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kinds
from coordination.leader.submitting.definition_in_force import stored_definition
from coordination.queue.tables.definition import KIND_NAMES
from coordination.reads.reader import QueueReader
from p2p.access import records
from p2p.cluster.address_book import AddressBook
from p2p.cluster.peer_client import PeerRefused, PeerUnreachable
from p2p.node.parts import NodeParts, log
from p2p.raft.recovery import state_path

ASKED_MEMBERS = 10  # besides the --peers
REQUEST_SECONDS = 5.0


async def read(node: NodeParts) -> Kinds:
    """Needs the peer client. Runs before the journal is opened, so that a failed first start leaves none. Raises
    InvalidInput."""
    path = node.settings.jobs_file
    try:
        return await asyncio.to_thread(Kinds.load, path)
    except InvalidInput as error:
        if not await asyncio.to_thread(_is_applied_here, node.settings.data_dir) and not await _is_applied_there(node):
            raise
        log.warning("starting without jobs.yaml, which an applied definition replaces: %s", error)
    kinds = Kinds({}, {})
    kinds.path, kinds.is_placeholder = path, True
    return kinds


def _is_applied_here(data_dir: Path) -> bool:
    """Every node has the access records, but a voter's queue can be newer. Blocks."""
    with suppress(OSError, ValueError, TypeError):
        if _has_definition(records.AccessRecordsCopy(**json.loads((data_dir / records.FILE).read_bytes()))):
            return True
    with suppress(OSError, apsw.Error), closing(QueueReader(str(state_path(data_dir)))) as reader:
        return bool(stored_definition(reader))
    return False


async def _is_applied_there(node: NodeParts) -> bool:
    """Asks the other nodes, because this one may be new, or may have been down when the definition was applied."""

    async def has_definition(address: str) -> bool:
        with suppress(PeerUnreachable, PeerRefused, TypeError):
            response = await node.peers.call("GET", address, "/peer/access?own=1", seconds=REQUEST_SECONDS)
            return _has_definition(records.AccessRecordsCopy(**response))
        return False

    book = await asyncio.to_thread(AddressBook, node.settings.data_dir / "members.json")
    members = [address for name, address in book.addresses.items() if name != node.settings.node_id]
    return any(await asyncio.gather(*map(has_definition, {*node.settings.peers, *members[:ASKED_MEMBERS]})))


def _has_definition(copy: records.AccessRecordsCopy) -> bool:
    return bool(copy.records.get(KIND_NAMES))
