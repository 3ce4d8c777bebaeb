"""One run: a fleet works under random faults, comes to rest, and is checked once more."""

from __future__ import annotations

from collections import Counter
from itertools import count

from p2p.cluster.autopilot_facts import AutopilotPolicy
from p2p.filestore.copying.targets import ESTABLISHED_SECONDS
from p2p.raft.effects import Config
from tests.simulation.copies.checker import Checker
from tests.simulation.copies.faults import Faults
from tests.simulation.copies.jobs import Jobs
from tests.simulation.copies.links import Links
from tests.simulation.copies.scenario import DAY, HOUR, Place, Scenario
from tests.simulation.copies.survey import Survey
from tests.simulation.copies.views import NOTICE_SECONDS, SETTINGS, Views
from tests.simulation.copies.votes import Votes, id_of
from tests.simulation.copies.world import GB, MB, LongJob, Node, Process, World
from tests.simulation.world import Violation

FAULT_SECONDS = (2.0, 10.0, 24.0, 60.0, 600.0, 2000.0)
OUTPUT_BYTES = (MB, MB, 10 * MB, 200 * MB)
KEEP_SECONDS = 12 * HOUR  # of outputs; this limits the number of trees in a long run
REST_SECONDS = DAY  # all timers of a run expire within this time


class Simulation:
    """The nodes are n1, n2 and so on. The cluster has chosen its voters when the constructor returns."""

    def __init__(self, scenario: Scenario, story: list[str] | None = None) -> None:
        self.scenario, self.world = scenario, World(scenario.seed, story)
        world, policy = self.world, AutopilotPolicy(target=scenario.voters, standbys=scenario.standbys)
        self.links, self.views = Links(world, scenario.far_rate), Views(world)
        self.votes = Votes(world, self.views, policy)
        self.survey = Survey(world, self.links, self.views, self.votes)
        self.checker = Checker(world, self.links, self.votes, self.survey)
        self.jobs = Jobs(world, self.links, self.views, self.votes, self.survey, self.checker)
        self.faults = Faults(world, self.links, self.views, self.votes, self.checker)
        self._rng, self._numbers = world.stream("workload"), count(1)
        self._places: dict[str, Place] = {}
        # The views depend on time only through these delays, so they are updated after each instead of being polled.
        delays = {NOTICE_SECONDS, policy.steady, policy.replace_dead_after, SETTINGS.replace_after_seconds}
        self._delays = [seconds + 0.01 for seconds in sorted(delays | {policy.move_after})]
        self._updates: set[float] = set()
        world.on_nodes.append(self._plan_updates)
        first, *_ = [self.add(place) for place in scenario.places]
        self.votes.adopt(Config((id_of(first.name),)))
        world.run(120.0)

    def add(self, place: Place) -> Node:
        name = f"n{next(self._numbers)}"
        node = Node(name, **place._replace(machine=place.machine or name)._asdict(), started_at=self.world.now)
        self._places[name] = place
        self.world.change("joined", [node])
        self.world.after(ESTABLISHED_SECONDS + 1, self._update_views)
        return node

    def run(self) -> Counter[str]:
        """Returns how often each event occurred. Raises Violation."""
        scenario, world = self.scenario, self.world
        until = world.now + scenario.seconds
        self.jobs.apply_definition(self._any_node())
        for mean_seconds, act in (
            (scenario.job_seconds, self._complete_job),
            (scenario.long_job_seconds, self._start_long_job),
            (6 * HOUR, lambda: self.jobs.apply_definition(self._any_node())),
            (scenario.fault_seconds if scenario.faults else 0.0, self._start_fault),
        ):
            if mean_seconds:
                world.spawn(self._repeat(act, mean_seconds, until))
        world.run(scenario.seconds + 3 * HOUR)
        self.checker.at_rest()
        world.run(REST_SECONDS)
        if not world.is_idle:
            raise Violation("no rest", "the cluster is still busy a day after the last job and fault")
        return world.seen

    # -- views ---------------------------------------------------------------------------------------------------------

    def _plan_updates(self) -> None:
        for seconds in (0.0, *self._delays):
            if (at := self.world.now + seconds) not in self._updates:
                self._updates.add(at)
                self.world.after(seconds, self._update_views)

    def _update_views(self) -> None:
        self._updates.discard(self.world.now)
        self.views.measure()
        self.votes.update()
        self.survey.look_at_nodes()
        self.world.fire(self.world.views_changed)

    # -- the workload --------------------------------------------------------------------------------------------------

    def _repeat(self, act, mean_seconds: float, until: float) -> Process:
        while self.world.now + (seconds := self._rng.expovariate(1 / mean_seconds)) < until:
            yield seconds
            act()

    def _existing(self) -> list[Node]:
        return [node for node in self.world.nodes.values() if not node.is_lost]

    def _any_node(self) -> Node:
        return self._rng.choice(self._existing())

    def _complete_job(self, worker: Node | None = None) -> None:
        self.jobs.complete(worker or self._any_node(), self._rng.choice(OUTPUT_BYTES), KEEP_SECONDS)

    def _start_long_job(self) -> None:
        interval_seconds, size_bytes = self._rng.choice((30.0, 300.0)), self._rng.choice((10 * MB, 100 * MB))
        job = LongJob(f"job-{next(self._numbers)}", interval_seconds, size_bytes)
        self.jobs.start_long_job(job, self._rng.uniform(0.2, 1.0) * HOUR)

    # -- faults --------------------------------------------------------------------------------------------------------

    def _start_fault(self) -> None:
        """Jobs exit around each fault, on its victim and elsewhere, because they would seldom meet it by chance."""
        rng, node = self._rng, self._any_node()
        for worker in (node, None):
            self.world.after(rng.uniform(0.0, 10.0), self._complete_job, worker)
        self.world.after(rng.uniform(0.0, 5.0), self._hit, rng.choice(self.scenario.faults), node)

    def _hit(self, fault: str, node: Node) -> None:
        rng, faults, spawn = self._rng, self.faults, self.world.spawn
        seconds = rng.choice(FAULT_SECONDS)
        machine = [other for other in self._existing() if other.machine == node.machine]
        site = [other for other in self._existing() if other.site == node.site]
        if node.is_lost:
            return
        if fault in ("outage", "site outage"):
            spawn(faults.cut_off(machine if fault == "outage" else site, seconds, fault))
        elif fault == "reboot":
            spawn(faults.reboot(machine, seconds))
        elif fault == "full disk":
            spawn(faults.fill_disks(rng.choice((machine, site)), rng.choice((0, 50 * MB, GB)), seconds))
        else:
            self._remove(fault, {"lost machine": machine, "lost site": site}.get(fault, [node]))

    def _remove(self, fault: str, nodes: list[Node]) -> None:
        """Each node is replaced later, so that a long run keeps its fleet."""
        staying = [node for node in self._existing() if not node.is_leaving]
        if all(node in nodes for node in staying) or not all(node in staying for node in nodes):
            return
        if fault == "departure":
            self.world.spawn(self.faults.depart(nodes[0]))
        elif fault == "preemption":
            self.world.spawn(self.faults.preempt(nodes[0], self._rng.choice((5.0, 30.0, 120.0))))
        else:
            self.faults.lose(nodes, fault)
        for node in nodes:
            self.world.after(self._rng.choice(FAULT_SECONDS), self.add, self._places.pop(node.name))
