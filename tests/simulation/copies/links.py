"""Transfers of trees. Each node has a fast link within its site, and each pair of sites shares a slow one."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from tests.simulation.copies.world import MB, Node, Signal, Tree, World

NEAR_RATE = 100 * MB  # bytes per second
TIMEOUT_SECONDS = 5.0  # until a transfer to or from an unreachable node fails


@dataclass(eq=False)
class Transfer:
    tree: Tree
    source: Node
    target: Node
    left_bytes: float
    on_finished: Callable[[Transfer], None] | None = None
    finished: Signal = field(default_factory=Signal)
    is_stored: bool = False


@dataclass
class _Link:
    rate: float
    transfers: list[Transfer] = field(default_factory=list)
    updated_at: float = 0.0
    version: int = 0  # invalidates the timers of earlier plans


class Links:
    def __init__(self, world: World, far_rate: float) -> None:
        self._world, self.far_rate = world, far_rate
        self._links: dict[tuple[str, ...], _Link] = {}
        self.most_sharing = 1  # the highest number of transfers that have shared a link between sites
        world.on_nodes.append(self._break_transfers)

    def send(
        self, tree: Tree, source: Node, target: Node, on_finished: Callable[[Transfer], None] | None = None
    ) -> Transfer:
        """Reserves the space on the target. The caller has checked that it is free."""
        transfer = Transfer(tree, source, target, tree.size_bytes, on_finished)
        target.used_bytes += tree.size_bytes
        if not source.reaches(target):
            self._world.after(TIMEOUT_SECONDS, self._finish, transfer)
            return transfer
        link = self._link_of(transfer)
        self._advance(link)
        link.transfers.append(transfer)
        if source.site != target.site:
            self.most_sharing = max(self.most_sharing, len(link.transfers))
        self._plan(link)
        return transfer

    def cancel(self, transfer: Transfer) -> None:
        if self._take_off(transfer):
            self._world.after(0.0, self._finish, transfer)

    def _break_transfers(self) -> None:
        for transfer in [transfer for link in self._links.values() for transfer in link.transfers]:
            if not transfer.source.reaches(transfer.target):
                self._take_off(transfer)
                self._world.after(TIMEOUT_SECONDS, self._finish, transfer)

    def _take_off(self, transfer: Transfer) -> bool:
        link = self._link_of(transfer)
        if transfer not in link.transfers:
            return False
        self._advance(link)
        link.transfers.remove(transfer)
        self._plan(link)
        return True

    def _link_of(self, transfer: Transfer) -> _Link:
        is_near = transfer.source.site == transfer.target.site
        key = (transfer.target.name,) if is_near else (transfer.source.site, transfer.target.site)
        if key not in self._links:
            self._links[key] = _Link(NEAR_RATE if is_near else self.far_rate)
        return self._links[key]

    def _advance(self, link: _Link) -> None:
        for transfer in link.transfers:
            transfer.left_bytes -= (self._world.now - link.updated_at) * link.rate / len(link.transfers)
        link.updated_at = self._world.now

    def _plan(self, link: _Link) -> None:
        link.version += 1
        if link.transfers:
            first = min(link.transfers, key=lambda transfer: transfer.left_bytes)
            seconds = max(first.left_bytes, 0.0) * len(link.transfers) / link.rate
            self._world.after(seconds, self._arrive, link, link.version, first)

    def _arrive(self, link: _Link, version: int, transfer: Transfer) -> None:
        if version == link.version:
            self._take_off(transfer)
            transfer.is_stored = not transfer.tree.is_dropped
            if transfer.source.site != transfer.target.site:
                self._world.seen["MB between sites"] += transfer.tree.size_bytes // MB
            self._finish(transfer)

    def _finish(self, transfer: Transfer) -> None:
        transfer.target.used_bytes -= transfer.tree.size_bytes
        if transfer.is_stored:
            self._world.store(transfer.tree, transfer.target)
        if transfer.on_finished is not None:
            transfer.on_finished(transfer)
        self._world.fire(transfer.finished)
