"""The work that the cluster acknowledges: outputs, snapshots and the definition's folder.

A model of `p2p.filestore.copying.awaited` and `completions`, and of `p2p.worker.snapshots.snapshot_copies`.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from coordination.queue.tables.files import KEPT
from coordination.retries import STEADY
from coordination.scheduling import copies
from coordination.scheduling.copies import Completion, CopyNeed, Gap, StorageNodes
from tests.simulation.copies.checker import Checker
from tests.simulation.copies.links import Links
from tests.simulation.copies.queue import next_target
from tests.simulation.copies.survey import Survey
from tests.simulation.copies.views import SETTINGS, Views
from tests.simulation.copies.votes import Votes
from tests.simulation.copies.world import DEFINITION, MB, OUTPUTS, SNAPSHOT, LongJob, Node, Process, Tree, World

AWAITED = CopyNeed(SETTINGS.copies, Gap.COPIES)
LEASE_SECONDS = 30.0  # a long job moves once its host has been unreachable for this long


class _Copies(NamedTuple):
    is_refused: bool
    silent: list[str]


class Jobs:
    def __init__(
        self, world: World, links: Links, views: Views, votes: Votes, survey: Survey, checker: Checker
    ) -> None:
        self._world, self._links, self._views, self._votes = world, links, views, votes
        self._survey, self._checker, self._rng = survey, checker, world.stream("jobs")
        self.definition: Tree | None = None

    def complete(self, worker: Node, size_bytes: int, keep_seconds: float = math.inf) -> Tree | None:
        """A job exits on this node. Returns its outputs, unless the node cannot store them."""
        if not worker.is_up or worker.free_bytes < size_bytes:
            return None
        tree = self._world.new_tree(OUTPUTS, size_bytes, worker)
        self._world.spawn(self._occupy(worker, self._complete(tree, worker, keep_seconds)))
        return tree

    def _occupy(self, worker: Node, job: Process) -> Process:
        worker.jobs += 1
        yield from job
        worker.jobs -= 1
        if worker.is_leaving:
            self._world.fire(self._world.views_changed)

    def _complete(self, tree: Tree, worker: Node, keep_seconds: float) -> Process:
        world, began, no_leader_at = self._world, self._world.now, -math.inf
        while not worker.is_lost:
            made = yield from self._replicate(tree, worker)
            no_leader_at = no_leader_at if self._votes.is_led(worker) else world.now
            decision = self._decide(tree, worker, made, world.now - began, world.now - no_leader_at)
            if decision is not Completion.WAITS:
                world.note(decision.value, tree.root)
                self._checker.completes(tree, worker, began, has_warning=decision is Completion.WARNS)
                if (yield from self._report(tree, worker)) and keep_seconds < math.inf:
                    world.after(keep_seconds, world.drop, tree)
                return
            if self._votes.is_led(worker):
                self._checker.waits(tree, began)
                yield STEADY.pause_seconds()
            else:
                yield world.views_changed  # stands for the retries, none of which could succeed
                no_leader_at = world.now - STEADY.pause_seconds()
        world.drop(tree)

    def _replicate(self, tree: Tree, worker: Node) -> Process:
        """Returns `_Copies`."""
        refusing, silent = list[str](), list[str]()
        fleet = self._views.of_worker(worker)
        holders = [name for name in tree.holders if name in fleet.nodes]
        while worker.is_up and (target := next_target(self._world, worker, tree, holders, AWAITED, fleet, refusing)):
            transfer = self._links.send(tree, worker, target)
            yield transfer.finished
            for names in [holders] if transfer.is_stored else [refusing, silent]:
                names.append(target.name)
            fleet = StorageNodes({name: node for name, node in fleet.nodes.items() if name in self._world.nodes})
        staying = {name for name, node in fleet.nodes.items() if node.risk != copies.LEAVING}
        is_short = len(staying.intersection(holders)) < min(AWAITED.copies, len(staying))
        return _Copies(bool(refusing) and is_short, silent)

    def _decide(self, tree: Tree, worker: Node, made: _Copies, waited: float, since_no_leader: float) -> Completion:
        return copies.completion(
            len(tree.holders),
            SETTINGS.copies,
            is_refused=made.is_refused,
            absent_for=self._views.absent(worker, made.silent) if len(tree.holders) < 2 else [],
            waited=waited,
            since_no_leader=since_no_leader,
            patience=copies.LOST_AFTER * SETTINGS.replace_after_seconds,
        )

    def _report(self, tree: Tree, node: Node) -> Process:
        """Returns whether the leader has recorded the tree."""
        while not self._votes.is_led(node):
            if node.is_lost:
                self._world.drop(tree)
                return False
            yield self._world.views_changed
        self._world.acknowledge(tree)
        return True

    # -- the definition ------------------------------------------------------------------------------------------------

    def apply_definition(self, node: Node) -> None:
        if self._votes.is_led(node) and node.free_bytes >= MB:
            self._world.spawn(self._apply(self._world.new_tree(DEFINITION, MB, node), node))

    def _apply(self, tree: Tree, node: Node) -> Process:
        yield from self._replicate(tree, node)
        if (yield from self._report(tree, node)):
            if self.definition is not None:
                self._world.drop(self.definition)
            self.definition = tree

    # -- long jobs -----------------------------------------------------------------------------------------------------

    def start_long_job(self, job: LongJob, seconds: float) -> None:
        self._world.long_jobs[job.name], job.placed_at = job, self._world.now
        self._world.spawn(self._run(job, self._world.now + seconds))

    def _run(self, job: LongJob, until: float) -> Process:
        world = self._world
        while world.now < until:
            yield job.interval_seconds
            if job.host is None or self._must_move(job.host):
                yield from self._move(job)
            elif job.host.is_up and job.host.free_bytes >= job.size_bytes:
                yield from self._save(job, job.host)
        del world.long_jobs[job.name]
        self._survey.forget(job)
        for tree in job.snapshots:
            world.drop(tree)

    def _must_move(self, host: Node) -> bool:
        if (leader := self._votes.leader) is None:
            return False
        return host.is_lost or host.is_leaving or (self._world.absent_for(leader, host) or 0.0) >= LEASE_SECONDS

    def _move(self, job: LongJob) -> Process:
        """The next host downloads the newest snapshot that it can reach."""
        job.host = None
        nodes = [node for node in self._world.nodes.values() if self._votes.is_led(node) and not node.is_leaving]
        if not (nodes := [node for node in nodes if node.free_bytes >= job.size_bytes]):
            return
        host = self._rng.choice(nodes)
        sources = [(tree, node) for tree in job.snapshots for node in tree.holders.values() if node.reaches(host)]
        if sources and host.name not in sources[0][0].holders:
            yield self._links.send(*sources[0], host).finished
        job.host, job.placed_at = host, self._world.now
        self._world.note("long job placed", job.name, host.name)
        self._survey.request()

    def _save(self, job: LongJob, host: Node) -> Process:
        tree = self._world.new_tree(SNAPSHOT, job.size_bytes, host, job)
        made = yield from self._replicate(tree, host)
        is_refused = len(tree.holders) < 2 and len(self._views.of_worker(host).nodes) > 1
        if (
            is_refused
            or not self._votes.is_led(host)
            or self._decide(tree, host, made, 0, math.inf) is Completion.WAITS
        ):
            self._world.drop(tree)
            return
        also_kept = {root for roots in self._survey.site_copies.get(job.name, ()) for root in roots}
        before, job.snapshots = job.snapshots, [tree]
        for age, old in enumerate(before, 1):
            if age < KEPT or old.root in also_kept:
                job.snapshots.append(old)
            else:
                self._world.drop(old)
        self._world.acknowledge(tree)
        self._checker.saved(job)
