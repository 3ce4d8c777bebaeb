"""The ``meta`` table of ``raft.db``: the store's identity, term, vote and log base."""

from __future__ import annotations

from typing import Any
from zlib import crc32

from coordination.migrations import journal_store
from p2p.raft.effects import Config, HardState
from p2p.raft.storage import CHAIN_BYTES, Identity, adopted_config
from p2p.raft.storage.identity import FileLocation, new_disk_id
from p2p.system.ids import ClusterId, DiskId, NodeId, Term, VoterId, voter_id

FORMAT = 2
SCHEMA = """
CREATE TABLE meta (key TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE log (idx INTEGER PRIMARY KEY, term INTEGER NOT NULL, crc INTEGER NOT NULL, chain BLOB NOT NULL,
                  body BLOB NOT NULL, kind INTEGER NOT NULL DEFAULT 0);
"""
Meta = dict[str, Any]


def blank(node: NodeId, place: FileLocation) -> Meta:
    """The rows of a new store, which belongs to no cluster."""
    return {
        "format": FORMAT, "cluster": "", "node": node, "disk": new_disk_id(), "term": 0, "voted_for": None,
        "acked_floor": 0, "base": 0, "base_term": 0, "base_chain": bytes(CHAIN_BYTES),
        "base_config": Config().encode(), **place._asdict(),
    }  # fmt: skip


def upgraded(meta: Meta, place: FileLocation) -> Meta:
    """The rows that change when a store of format 1 is opened."""
    alone = _voter(meta)
    return journal_store.upgraded(meta, alone, Config(voters=(alone,)).encode()) | place._asdict()


def adopted(meta: Meta, place: FileLocation, *, configs_in_log: bool) -> Meta:
    """The rows that change when a copy is adopted. Configurations in the replicated log must stay unchanged."""
    old, disk = _voter(meta), new_disk_id()
    config = Config.decode(meta["base_config"])
    if not configs_in_log:
        config = adopted_config(config, old, voter_id(meta["node"], disk))
    return {"disk": disk, "base_config": config.encode(), **place._asdict()}


def made_at(meta: Meta) -> FileLocation | None:
    """The file's location when its identity was created. Format 1 lacks it, and the boot id is optional."""
    return (
        FileLocation(meta["machine"], meta["device"], meta["inode"], meta.get("boot", "")) if "inode" in meta else None
    )


def identity(meta: Meta) -> Identity:
    return Identity(ClusterId(meta["cluster"]), NodeId(meta["node"]), DiskId(meta["disk"]))


def hard_state(meta: Meta) -> HardState:
    voted = meta["voted_for"]
    return HardState(Term(meta["term"]), VoterId(voted) if voted is not None else None)


def seal(meta: Meta) -> int:
    """A checksum of all rows, so that damage to any of them is noticed."""
    return crc32(repr(sorted(meta.items())).encode())


def _voter(meta: Meta) -> VoterId:
    return identity(meta).voter
