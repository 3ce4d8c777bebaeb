"""Outages, reboots, departures, losses and full disks. Each is a process, which also ends its fault."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import count

from coordination.scheduling import copies
from coordination.scheduling.copies import CopyNeed, Gap, StorageNodes
from p2p.filestore.leaving.evacuation import LIMITS
from tests.simulation.copies.checker import Checker
from tests.simulation.copies.links import Links
from tests.simulation.copies.queue import Queue, next_target
from tests.simulation.copies.views import SETTINGS, Views
from tests.simulation.copies.votes import Votes
from tests.simulation.copies.world import POOL, Node, Process, Signal, Tree, World

FORGET_SECONDS = 3600.0  # a lost node remains a member for this long


class Faults:
    def __init__(self, world: World, links: Links, views: Views, votes: Votes, checker: Checker) -> None:
        self._world, self._links, self._views, self._votes, self._checker = world, links, views, votes, checker
        self._islands = count(1)

    def cut_off(self, nodes: list[Node], seconds: float, what: str = "outage") -> Process:
        """The nodes keep running, and reach only each other."""
        island = next(self._islands)
        self._world.change(what, nodes, island=island)
        yield seconds
        self._world.change("reconnected", [node for node in nodes if node.island == island], island=0)

    def reboot(self, nodes: list[Node], seconds: float) -> Process:
        self._world.change("reboot", nodes, is_up=False)
        yield seconds
        self._world.change("started", nodes, is_up=True, started_at=self._world.now)

    def fill_disks(self, nodes: list[Node], free_bytes: int, seconds: float) -> Process:
        for node in nodes:
            self._world.change("full disk", [node], foreign_bytes=node.capacity_bytes - node.used_bytes - free_bytes)
        yield seconds
        self._world.change("space freed", nodes, foreign_bytes=0)

    def lose(self, nodes: Iterable[Node], what: str = "lost machine") -> None:
        nodes = [node for node in nodes if not node.is_lost]
        self._checker.loses(nodes)
        self._world.change(what, nodes, is_up=False, is_lost=True)
        for node in nodes:
            self._world.after(FORGET_SECONDS, self._world.forget, node)

    def preempt(self, node: Node, notice_seconds: float) -> Process:
        self._world.spawn(self.depart(node, "preemption"))
        yield notice_seconds
        self.lose([node], "taken away")

    def depart(self, node: Node, what: str = "departure") -> Process:
        """A model of `p2p.filestore.leaving.evacuation`. The node stays for its jobs, its trees and its vote."""
        world = self._world
        queue = Queue(world, self._links, LIMITS.in_all, lambda transfer: world.fire(progress))
        progress = Signal()
        world.change(what, [node], leaving_since=world.now)
        while not node.is_lost:
            if self._votes.is_led(node):
                fleet = self._fleet_after_departure(node)
                short = self._short_trees(node, fleet)
                if not short and not node.jobs and node.name not in self._votes.voters:
                    self._checker.departs(node)
                    self.lose([node], "departed")
                    return
                for tree, (holders, need) in short.items():
                    queue.start(tree, [node.name, *holders], need, fleet, [node])
            yield progress if queue.under_way else world.views_changed

    def _fleet_after_departure(self, node: Node) -> StorageNodes:
        """The nodes of pools count only if no other node stays."""
        sites = self._views.sites
        nodes = {
            name: other._replace(site=sites.get(name, "")) for name, other in self._views.of_worker(node).nodes.items()
        }
        if any(other.risk < copies.POOL for other in nodes.values()):
            rented = [name for name in nodes if self._world.nodes[name].kind == POOL]
            nodes = {**nodes, **{name: nodes[name]._replace(risk=copies.LEAVING) for name in rented}}
        return StorageNodes(nodes)

    def _short_trees(self, node: Node, fleet: StorageNodes) -> dict[Tree, tuple[list[str], CopyNeed]]:
        """With their holders that stay, and what they need."""
        staying = [name for name, other in fleet.nodes.items() if other.risk != copies.LEAVING]
        held = (tree for tree in self._world.needed.values() if node.name in tree.holders)
        short = {}
        for tree in held:
            holders = [name for name in staying if name in tree.holders]
            need = copies.need_of_departure(node.name, holders, SETTINGS.copies, fleet)
            if need and (need.up_to is Gap.COPIES or next_target(self._world, node, tree, holders, need, fleet, [])):
                short[tree] = holders, need
        return short
