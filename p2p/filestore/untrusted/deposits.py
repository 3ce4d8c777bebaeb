"""The trees that untrusted nodes are depositing on this node, and the parts that each has proved to have.

A node sends each part once, also if several of its trees contain it. This memory is lost in a restart, and the node
then sends those parts again.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from p2p.filestore.storing.store import BadPart, IncomingTree, Missing, Store
from p2p.transfer.content import digest_of
from p2p.transfer.parts import Parts
from p2p.transfer.tree import Tree

MOST_OPEN = 16  # unfinished deposits of one node
MOST_DIGESTS = 200_000  # a node's proofs are forgotten after at least this many newer ones
IDLE_SECONDS = 3_600.0


class Proofs:
    """The digests of the parts that one node has sent."""

    def __init__(self) -> None:
        self._new: set[bytes] = set()
        self._old: set[bytes] = set()

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._new or digest in self._old

    def add(self, digests: Iterable[bytes]) -> None:
        if len(self._new) >= MOST_DIGESTS:
            self._old, self._new = self._new, set()
        self._new.update(digests)


class Deposit:
    """One tree of one node. All methods block."""

    def __init__(self, store: Store, tree: Tree, proofs: Proofs, data_bytes: int | None = None) -> None:
        self._store, self._root, self._proofs = store, tree.root, proofs
        store.touch(tree.root)
        self.arrival: IncomingTree | None = None if store.check(tree.root) else store.receive(tree)
        self.parts = self.arrival.parts if self.arrival is not None else Parts(tree)
        if self.arrival is not None and data_bytes is not None:
            self.arrival.data_bytes = data_bytes
        digests = {number: self.parts[number].digest for number in self.parts.to_copy()}
        self._unproved = {number for number, digest in digests.items() if digest not in proofs}
        proofs.add([digest for number, digest in digests.items() if number not in self._unproved])
        self.keeping: asyncio.Task[list[str]] | None = None

    def missing(self) -> list[int]:
        """The parts to send. They do not show what the store has from other jobs."""
        return sorted(self._unproved.union(self.arrival.missing() if self.arrival is not None else ()))

    def write(self, numbers: Sequence[int], data: bytes) -> None:
        """Raises BadPart."""
        parts, at = [self.parts[number] for number in numbers], 0
        if self.arrival is not None:
            self.arrival.write_all(numbers, data)  # which verifies every part
        for part in parts if self.arrival is None else ():
            if digest_of(memoryview(data)[at : at + part.length]) != part.digest:
                raise BadPart(f"a part of {self._root[:12]} arrived damaged")
            at += part.length
        self._proofs.add([part.digest for part in parts])
        self._unproved.difference_update(numbers)

    def finish(self) -> None:
        """Raises Missing unless the node has sent every part, and the store has the tree."""
        if self._unproved:
            raise Missing(f"{len(self._unproved)} parts of {self._root[:12]} have not arrived")
        if self.arrival is not None:
            self.arrival.finish()
        if not self._store.has(self._root):
            raise Missing(f"the files {self._root[:12]} were deleted meanwhile")


@dataclass
class _Sender:
    proofs: Proofs = field(default_factory=Proofs)
    deposits: dict[str, Deposit] = field(default_factory=dict)  # by root, the oldest first
    used_at: float = 0.0


class Deposits:
    """Use on the event loop."""

    def __init__(self) -> None:
        self._senders: dict[str, _Sender] = {}

    def _of(self, node: str) -> _Sender:
        now = time.monotonic()
        if node not in self._senders:
            self._senders = {
                name: sender for name, sender in self._senders.items() if now - sender.used_at < IDLE_SECONDS
            }
        sender = self._senders.setdefault(node, _Sender())
        sender.used_at = now
        return sender

    def proofs(self, node: str) -> Proofs:
        return self._of(node).proofs

    def open(self, node: str, root: str, deposit: Deposit) -> None:
        deposits = self._of(node).deposits
        deposits.pop(root, None)
        deposits[root] = deposit
        if len(deposits) > MOST_OPEN:
            del deposits[next(iter(deposits))]

    def find(self, node: str, root: str) -> Deposit | None:
        return self._of(node).deposits.get(root)

    def close(self, node: str, root: str) -> None:
        self._of(node).deposits.pop(root, None)
