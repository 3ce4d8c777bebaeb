"""The invariants, judged by which disks truly have a tree and where they truly are.

Whatever was acknowledged survives the loss of any one node, and shortly afterwards that of any one site. When the
cluster falls short of that, a warning or an alert says so, and otherwise there is none.

A deadline starts again at each fault, recovery and change of voters. The limits are stated here and not imported, so
that a change in the product cannot move them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from operator import attrgetter

from tests.simulation.copies.alerts import FEW_COPIES, IN_ONE_PLACE, Alert
from tests.simulation.copies.links import Links
from tests.simulation.copies.survey import Survey
from tests.simulation.copies.votes import Votes
from tests.simulation.copies.world import DEFINITION, GB, POOL, LongJob, Node, Tree, World
from tests.simulation.world import Violation

WAIT_SECONDS = 30.0  # how long a job waits for an absent node
LAG_SECONDS = 25.0  # until the leader acts on a fault
REPAIR_SECONDS = 60.0  # until a repair is under way
ALERT_SECONDS = 360.0
ROOMY_BYTES = 50 * GB  # a node with this much free space has no reason to reject a copy
NODE, VOTER, SITE, MACHINE = "on one node", "not on every voter", "at one site", "on one machine"
ALERTS = {NODE: FEW_COPIES, VOTER: FEW_COPIES, SITE: IN_ONE_PLACE, MACHINE: IN_ONE_PLACE}


class Checker:
    def __init__(self, world: World, links: Links, votes: Votes, survey: Survey) -> None:
        self._world, self._links, self._votes, self._survey = world, links, votes, survey
        self._short_since: dict[Tree, dict[str, float]] = {}  # by shortfall
        self._changes, self._changes_since = Counter[Tree](), 0.0
        self._is_auditing = False
        self._far_holders: dict[str, tuple[Node, set[Node], float]] = {}  # by job: its host, these nodes, since when
        world.on_tree.append(self._tree_changed)
        world.on_nodes.append(self._nodes_changed)
        survey.on_deleted, survey.alerts.on_raised = self._deleted, self._alert_raised

    # -- completions ---------------------------------------------------------------------------------------------------

    def completes(self, tree: Tree, worker: Node, began: float, *, has_warning: bool) -> None:
        """A pool's absent node is not expected back. A copy counts even if its node was lost just afterwards."""
        others = [node for node in self._world.nodes.values() if node is not worker and not node.is_leaving]
        if has_warning and not others and self._calm_for() > LAG_SECONDS:
            raise Violation("false alarm", f"{tree.root} has a warning in a cluster of one node")
        if len(tree.holders) > 1:
            return
        absent_for = {node: self._world.absent_for(worker, node) for node in others if not node.is_lost}
        expected = {node: age for node, age in absent_for.items() if age is not None and node.kind != POOL}
        present = [node for node, age in absent_for.items() if age is None and node.started_at < began]
        if (expected or present) and not has_warning:
            raise Violation("silent single copy", f"{tree.root} is only on {worker.name}, and its job has no warning")
        waited, ages = self._world.now - began, expected.values()
        if ages and waited <= min(ages) < WAIT_SECONDS:
            raise Violation("no wait", f"{tree.root} is only on {worker.name}, and an absent node may return")

    def waits(self, tree: Tree, began: float) -> None:
        if min(self._world.now - began, self._calm_for()) > WAIT_SECONDS + LAG_SECONDS:
            raise Violation("endless wait", f"the job of {tree.root} has waited for {self._world.now - began:.0f} s")

    # -- repairs and deletions -----------------------------------------------------------------------------------------

    def _tree_changed(self, tree: Tree) -> None:
        if self._changes_since != self._world.disturbed_at:
            self._changes, self._changes_since = Counter(), self._world.disturbed_at
        self._changes[tree] += 1
        if self._changes[tree] > 2 * len(self._world.nodes) + 4:
            raise Violation("no rest", f"{tree.root} is copied and deleted again and again")
        if tree.is_dropped:
            del self._changes[tree]
        self._watch(tree, self._available())

    def _deleted(self, tree: Tree, nodes: list[Node]) -> None:
        """A holder that has failed a moment ago counts, because it could as well have failed after the deletion."""
        leader, world = self._votes.leader, self._world
        left = [node for node in tree.holders.values() if (world.absent_for(leader, node) or 0.0) < LAG_SECONDS]
        if self._calm_for() > LAG_SECONDS or len(left) < 2:
            opened = self._shortfalls(tree, left, nodes).keys() - self._shortfalls(tree, left + nodes, nodes).keys()
            if opened:
                raise Violation("unsafe deletion", f"{tree.root} is now {min(opened)}: {_names(left)}")

    def departs(self, node: Node) -> None:
        """A node that leaves without a deadline has handed over all its trees."""
        staying = sum(other.kind != POOL for other in self._available())
        wanted = min(staying, 2 if self._calm_for() > LAG_SECONDS else 1)
        for tree in self._world.needed.values():
            if node.name in tree.holders and len(tree.holders) - 1 < wanted:
                raise Violation("unsafe departure", f"{node.name} leaves {tree.root} on too few nodes")
            others = [holder for holder in tree.holders.values() if holder is not node and holder.kind != POOL]
            if (
                node.name in tree.holders
                and len({holder.site for holder in others}) == 1
                and others[0].site != node.site
            ):
                neighbours = [other for other in self._available() if other.site == node.site and other.kind != POOL]
                if _any_roomy(neighbours) and self._calm_for() > LAG_SECONDS:
                    raise Violation("unsafe departure", f"{node.name} leaves {tree.root} at one site")

    def loses(self, nodes: list[Node]) -> None:
        """Losing a machine or a site destroys no tree that has had time to reach another, unless it is reported.

        Another alert, which is not modelled, names the trees whose nodes are all unreachable."""
        world, is_one_machine = self._world, len({node.machine for node in nodes}) == 1
        place = attrgetter("machine" if is_one_machine else "site")
        has_refuge = any(node.kind != POOL and place(node) not in map(place, nodes) for node in self._available())
        for tree in world.needed.values():
            left = [node for node in tree.holders.values() if not node.is_lost]
            if tree.job is None and left and all(node in nodes for node in left):
                world.note("lost trees", tree.root)
                is_reported = any((kind, tree.root) in self._survey.alerts.active for kind in ALERTS.values())
                had_time = min(self._calm_for(), world.now - tree.acknowledged_at) > ALERT_SECONDS
                if has_refuge and had_time and not is_reported and any(map(self._votes.is_led, left)):
                    raise Violation("silent loss", f"{tree.root} was only on {_names(left)}")

    def _nodes_changed(self) -> None:
        if not self._is_auditing:
            self._is_auditing = True
            self._audit_all()

    def _audit_all(self) -> None:
        """Examines all trees once the cluster has been calm for a while."""
        if (left := REPAIR_SECONDS - self._calm_for()) > 0:
            self._world.after(left + 1, self._audit_all)
            return
        self._is_auditing, self._short_since, available = False, {}, self._available()
        for tree in self._world.needed.values():
            self._watch(tree, available)

    def _watch(self, tree: Tree, available: list[Node]) -> None:
        before, now = self._short_since.pop(tree, {}), self._world.now
        if shortfalls := self._open(tree, available):
            self._short_since[tree] = {shortfall: before.get(shortfall, now) for shortfall in shortfalls}
        if shortfalls.keys() - before.keys():
            self._world.after(REPAIR_SECONDS, self._audit, tree, now, REPAIR_SECONDS)

    def _audit(self, tree: Tree, since: float, seconds: float) -> None:
        lasting = [shortfall for shortfall, at in self._short_since.get(tree, {}).items() if at == since]
        if not lasting or self._calm_for() < seconds:
            return
        for shortfall, nodes in self._open(tree, self._available()).items():
            if shortfall not in lasting:
                continue
            if _any_roomy(nodes) and not self._survey.is_copying:
                raise Violation(shortfall, f"{tree.root} stays on {_names(tree.holders.values())}, with no repair")
            if seconds >= ALERT_SECONDS and (ALERTS[shortfall], tree.root) not in self._survey.alerts.active:
                raise Violation("no alert", f"{tree.root} is {shortfall}: {_names(tree.holders.values())}")
        if seconds < ALERT_SECONDS:
            self._world.after(ALERT_SECONDS - seconds, self._audit, tree, since, ALERT_SECONDS)

    def _alert_raised(self, alert: Alert) -> None:
        kind, subject = alert
        if self._calm_for() < LAG_SECONDS or self._votes.leader is None or self._survey.is_due:
            return
        if subject in self._world.long_jobs:
            is_true = len({node.site for node in self._available()}) > 1
        else:
            is_true = kind in map(ALERTS.get, self._open(self._world.needed[subject], self._available()))
        if not is_true:
            raise Violation("false alarm", f"{subject} is reported as {kind}")

    def at_rest(self) -> None:
        """All faults are over, and nothing is left to happen."""
        for tree in self._world.needed.values():
            for shortfall, nodes in self._open(tree, self._available()).items():
                if _any_roomy(nodes) or (ALERTS[shortfall], tree.root) not in self._survey.alerts.active:
                    raise Violation(shortfall, f"{tree.root} remains on {_names(tree.holders.values())}")

    # -- snapshots -----------------------------------------------------------------------------------------------------

    def saved(self, job: LongJob) -> None:
        """A snapshot must follow to another site within the time of two transfers, however fast the job saves."""
        world, host, newest = self._world, job.host, job.snapshots[0]
        self._check_snapshot_stays_at_other_site(job)
        others = [node for node in world.nodes.values() if node is not host and node.kind != POOL]
        if len(newest.holders) < 2 and any(self._has_just_failed(host, node) for node in others):
            raise Violation("silent single copy", f"{newest.root} is only on {host.name}, and a node may return")
        far = [node for node in self._available() if node.site != host.site and node.kind != POOL]
        safe = [tree for tree in job.snapshots if any(node.site != host.site for node in tree.holders.values())]
        since = max(world.disturbed_at, job.placed_at, safe[0].acknowledged_at if safe else 0.0)
        crossing_seconds = job.size_bytes * self._links.most_sharing / self._links.far_rate
        late = world.now - since - 2 * (crossing_seconds + job.interval_seconds)
        has_alert = (IN_ONE_PLACE, job.name) in self._survey.alerts.active
        if far and late > (REPAIR_SECONDS if _any_roomy(far) else ALERT_SECONDS) and (_any_roomy(far) or not has_alert):
            raise Violation("snapshots at one site", f"none of {job.name} has crossed in {world.now - since:.0f} s")

    def _check_snapshot_stays_at_other_site(self, job: LongJob) -> None:
        """A newer snapshot never displaces the last one at another site, even while its node there is away."""
        holders = {tree: [node for node in tree.holders.values() if node.kind != POOL] for tree in job.snapshots}
        far = {node for nodes in holders.values() for node in nodes if node.site != job.host.site}
        host, before, since = self._far_holders.get(job.name, (None, set(), 0.0))
        self._far_holders[job.name] = job.host, far, since if far and before else self._world.now
        is_known = self._world.now - since > job.interval_seconds + LAG_SECONDS and job.host.kind != POOL
        if not far and host is job.host and is_known and any(not (node.is_lost or node.is_leaving) for node in before):
            raise Violation("snapshot dropped", f"{job.name} no longer has a snapshot at another site")

    def _has_just_failed(self, host: Node, node: Node) -> bool:
        absent_for = self._world.absent_for(host, node)
        return absent_for is not None and absent_for < WAIT_SECONDS and not node.is_leaving

    # -- the true state ------------------------------------------------------------------------------------------------

    def _calm_for(self) -> float:
        return self._world.now - self._world.disturbed_at

    def _available(self) -> list[Node]:
        leader = self._votes.leader
        return [node for node in self._world.nodes.values() if leader and leader.reaches(node) and not node.is_leaving]

    def _open(self, tree: Tree, available: list[Node]) -> dict[str, list[Node]]:
        """Nothing can be done for a tree without a reachable copy, and only a job's newest snapshot is repaired."""
        if not available or not any(map(available[0].reaches, tree.holders.values())):
            return {}
        if tree.job is not None and tree is not tree.job.snapshots[0]:
            return {}
        holders = [node for node in available if node.name in tree.holders]
        return self._shortfalls(tree, holders, [node for node in available if node.name not in tree.holders])

    def _shortfalls(self, tree: Tree, holders: list[Node], others: list[Node]) -> dict[str, list[Node]]:
        """Each way in which the tree is unsafe on its `holders`, with those of the `others` that would correct it."""
        found = {NODE: others if len(holders) < 2 else []}
        if tree.kind == DEFINITION:
            found[VOTER] = [node for node in others if node.name in self._votes.voters and node not in holders]
        if tree.job is None:
            own = [node for node in others if node.kind != POOL]  # a rented node is no place for the cluster's files
            lasting = [node for node in holders if node.kind != POOL]
            sites, machines = {node.site for node in lasting}, {node.machine for node in lasting}
            found[SITE] = [node for node in own if node.site not in sites] if len(sites) == 1 else []
            found[MACHINE] = [node for node in own if node.machine not in machines] if len(machines) == 1 else []
        return {shortfall: nodes for shortfall, nodes in found.items() if nodes}


def _any_roomy(nodes: Collection[Node]) -> bool:
    return any(node.free_bytes >= ROOMY_BYTES for node in nodes)


def _names(nodes: Collection[Node]) -> str:
    return ", ".join(f"{node.name} at {node.site}" for node in nodes)
