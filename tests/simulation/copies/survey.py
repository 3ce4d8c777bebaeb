"""A model of `p2p.loops.file_copies`, and of the deletion of surplus copies.

Nodes report their trees without delay. A survey runs only after a change, at the loop's next iteration.
"""

from __future__ import annotations

from collections.abc import Callable

from coordination.leader.snapshots import site_copies
from coordination.leader.snapshots.site_copies import SiteCopies
from coordination.scheduling import copies
from coordination.scheduling.copies import CopyNeed, CopyNode, Gap, StorageNodes
from coordination.scheduling.space import shortage
from p2p.loops.file_copies import CROSSING, INTERVAL_SECONDS, SPREADING, URGENT
from tests.simulation.copies.alerts import FEW_COPIES, IN_ONE_PLACE, Alerts
from tests.simulation.copies.links import Links, Transfer
from tests.simulation.copies.queue import Queue
from tests.simulation.copies.views import SETTINGS, Views
from tests.simulation.copies.votes import Votes
from tests.simulation.copies.world import DEFINITION, OUTPUTS, LongJob, Node, Tree, World

SURPLUS_SECONDS = (1.0, 60.0, 3600.0)  # a node deletes a surplus copy early if it needs the space
AT_TWO_SITES = CopyNeed(2, Gap.SITE)


class Survey:
    def __init__(self, world: World, links: Links, views: Views, votes: Votes) -> None:
        self._world, self._views, self._votes, self._rng = world, views, votes, world.stream("survey")
        self.alerts = Alerts(world)
        self.site_copies: dict[str, SiteCopies] = {}  # by job
        self.on_deleted: Callable[[Tree, list[Node]], None] = lambda tree, nodes: None
        self._queues = self._urgent, self._spreading, self._crossing = [
            Queue(world, links, limits.in_all, self._after_copy) for limits in (URGENT, SPREADING, CROSSING)
        ]
        self._leader: Node | None = None
        self._nodes: dict[str, CopyNode] = {}
        self._alive: set[str] = set()
        self._fleet = StorageNodes({})
        self._gaps: dict[tuple[frozenset[str], CopyNeed], tuple[Gap, ...]] = {}
        self._unsettled: dict[Tree, None] = {}
        self._surplus: set[Tree] = set()
        self.is_due = False
        self._copied_at = 0.0
        world.on_tree.append(self._note_change)

    @property
    def is_copying(self) -> bool:
        """Includes the moment between the end of a copy and the survey that starts the next one."""
        return any(queue.under_way for queue in self._queues) or self._world.now - self._copied_at <= INTERVAL_SECONDS

    def look_at_nodes(self) -> None:
        """All trees are surveyed when the nodes have changed."""
        leader = self._votes.leader
        if leader is not self._leader:
            self._leader, self._nodes = leader, {}
            self.alerts.restart()
            for queue in self._queues:
                queue.keep_only(())
        if leader is None:
            return
        nodes, voters = self._views.of_leader(leader), frozenset(self._votes.voters)
        alive = {name for name, node in self._world.nodes.items() if self._views.seems_alive(leader, node)}
        if (nodes, alive, voters) != (self._nodes, self._alive, self._fleet.voters):
            self._nodes, self._alive, self._fleet = nodes, alive, StorageNodes({}, voters)
            self._unsettled = dict.fromkeys(self._world.needed.values())
        self.request()

    def request(self) -> None:
        if not self.is_due:
            self.is_due = True
            self._world.after(INTERVAL_SECONDS - self._world.now % INTERVAL_SECONDS, self._survey)

    def _note_change(self, tree: Tree) -> None:
        self._unsettled[tree] = None
        if tree.is_dropped:
            self._note_gaps(tree, ())
        self.request()

    def _after_copy(self, transfer: Transfer) -> None:
        self._world.seen["repairs"] += transfer.is_stored
        self._copied_at = self._world.now
        self.request()

    def _survey(self) -> None:
        self.is_due = False
        if self._leader is None or self._leader is not self._votes.leader:
            return
        self._look_at_space()
        plans: dict[Queue, dict[Tree, CopyNeed]] = {queue: {} for queue in self._queues}
        trees, self._unsettled = self._unsettled, {}
        for tree in trees:
            if not tree.is_dropped:
                self._look_at(tree, plans)
        self._plan_site_copies(plans[self._crossing])
        for queue, needs in plans.items():
            queue.keep_only(needs)
            for tree, need in needs.items():
                if not queue.is_full and tree not in queue.under_way:
                    holders = self._counted(tree, with_host=queue is self._crossing)
                    queue.start(tree, holders, need, self._fleet, self._sources(tree))

    def _look_at_space(self) -> None:
        shortages = {name: shortage(self._world.nodes[name].free_bytes) for name in self._nodes}
        if shortages != {name: node.shortage for name, node in self._fleet.nodes.items()}:
            nodes = {name: node._replace(shortage=shortages[name]) for name, node in self._nodes.items()}
            self._fleet, self._gaps = StorageNodes(nodes, self._fleet.voters), {}

    def _look_at(self, tree: Tree, plans: dict[Queue, dict[Tree, CopyNeed]]) -> None:
        need, has = self._need_of(tree), self._counted(tree)
        if tree.kind == OUTPUTS and need.copies < len(has) and tree not in self._surplus:  # as in `surplus_on`
            self._surplus.add(tree)
            self._world.after(self._rng.choice(SURPLUS_SECONDS), self._delete_surplus, tree)
        if not self._sources(tree) or (tree.job is not None and tree is not tree.job.snapshots[0]):
            self._note_gaps(tree, ())
            return
        need = need._replace(up_to=Gap.LASTING) if tree.job else need
        gaps = self._gaps_of(has, need)
        self._note_gaps(tree, gaps)
        if gaps:
            self._unsettled[tree] = None
            queue = self._urgent if gaps[0] <= Gap.LASTING else self._spreading
            plans[queue][tree] = need._replace(up_to=Gap.LASTING) if gaps[0] is Gap.COPIES else need

    def _note_gaps(self, tree: Tree, gaps: tuple[Gap, ...]) -> None:
        self.alerts.note(FEW_COPIES, tree.root, is_short=bool(gaps) and gaps[0] <= Gap.VOTERS)
        self.alerts.note(IN_ONE_PLACE, tree.root, is_short=bool(gaps) and gaps[-1] >= Gap.SITE)

    def _need_of(self, tree: Tree) -> CopyNeed:
        return copies.need_of(0, SETTINGS.copies, is_part_of_queue=tree.kind == DEFINITION)

    def _gaps_of(self, holders: frozenset[str], need: CopyNeed) -> tuple[Gap, ...]:
        if (holders, need) not in self._gaps:
            self._gaps[holders, need] = copies.gaps_of(holders, need, self._fleet)
        return self._gaps[holders, need]

    def _sources(self, tree: Tree) -> list[Node]:
        return [node for node in tree.holders.values() if node.name in self._alive]

    def _counted(self, tree: Tree, *, with_host: bool = False) -> frozenset[str]:
        names = [*tree.holders, tree.job.host.name] if with_host and tree.job.host else tree.holders
        return frozenset(name for name in names if name in self._nodes and self._nodes[name].risk != copies.LEAVING)

    # -- snapshots -----------------------------------------------------------------------------------------------------

    def _plan_site_copies(self, needs: dict[Tree, CopyNeed]) -> None:
        def has_arrived(root: str) -> bool:
            return copies.is_at_two_sites(self._counted(needed[root], with_host=True), self._fleet)

        needed, jobs = self._world.needed, self._world.long_jobs
        rankings = {name: [(tree.root,) for tree in job.snapshots if tree.holders] for name, job in jobs.items()}
        has_sites = len(set(self._views.sites.values())) > 1
        moving = {(tree.root,) for tree in self._crossing.under_way}
        begun = {
            job: item if item.crossing in moving else item._replace(crossing=())
            for job, item in self.site_copies.items()
        }
        self.site_copies = site_copies.next_site_copies(begun, rankings if has_sites else {}, has_arrived)
        for name in begun.keys() - self.site_copies.keys():
            self.alerts.note(IN_ONE_PLACE, name, is_short=False)
        for name, (arrived, crossing) in self.site_copies.items():
            holders = {needed[root]: self._counted(needed[root], with_host=True) for root in crossing}
            due = [tree for tree, has in holders.items() if self._gaps_of(has, AT_TWO_SITES)[:1] == (Gap.SITE,)]
            needs.update(dict.fromkeys(due, AT_TWO_SITES))
            can_move = any(copies.assess(holders[tree], AT_TWO_SITES, self._fleet).targets for tree in due)
            self.alerts.note(IN_ONE_PLACE, name, is_short=bool(due) and not (arrived and can_move))

    def forget(self, job: LongJob) -> None:
        self.site_copies.pop(job.name, None)
        self.alerts.note(IN_ONE_PLACE, job.name, is_short=False)

    # -- surplus copies ------------------------------------------------------------------------------------------------

    def _delete_surplus(self, tree: Tree) -> None:
        """As `FileHolders.is_surplus`. All holders ask at the same time, before any of them has reported a deletion."""
        self._surplus.remove(tree)
        if self._leader is None or self._leader is not self._votes.leader:
            return
        safe = {name: node for name in tree.holders if (node := self._nodes.get(name)) and node.accepts_copies}
        kept = copies.keepers(tree.root, safe, self._need_of(tree).copies)
        nodes = [tree.holders[name] for name in safe if name not in kept and tree.holders[name].reaches(self._leader)]
        for node in nodes:
            self._world.delete(tree, node)
        if nodes:
            self.on_deleted(tree, nodes)
