"""The indexes and caches of placement give the same results as `brute_force`, for every requirement of a job.

Each seed is a history of nodes that come, change and go, and of jobs that arrive, end and are cancelled. Two planners
receive the same history and must make the same decisions. To replay one, select its seed with ``-k``.
"""

from __future__ import annotations

import json
import random
from collections import defaultdict
from collections.abc import Callable
from dataclasses import fields, replace
from typing import Any

import pytest

from coordination.jobs import lane as lanes
from coordination.jobs.lane import Head
from coordination.jobs.requirements import Requires
from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fair_share import FairShares
from coordination.scheduling.fit import Need, PlannedNode, need_of, take, with_defaults
from coordination.scheduling.planner import Lane, PlannedAssignment, Planner, PlanPolicy
from coordination.scheduling.reasons import misses
from coordination.scheduling.running_usage import NEVER, StartedAttempt
from tests.unit.coordination.scheduling import brute_force
from tests.unit.coordination.scheduling.brute_force import FIELDS, NAMES, random_offer, random_requires
from tests.unit.coordination.scheduling.virtual_cluster import SECOND, Packed

SEEDS, STEPS = 2 * len(FIELDS), 200
PLACES = 5
# With these limits a few lanes are enough to split blocks, merge shelves and evict cache entries.
SMALL_LIMITS = {
    "shelves.BLOCK": 2,
    "shelves.MANY": 4,
    "candidates.MAX_RANKS": 2,
    "fit.MAX_ADMITTED": 3,
    "planner.MOST_LIMITS": 1,
}


class History:
    """Applies random events to the real planner and to the brute-force one."""

    def __init__(self, seed: int) -> None:
        self.dice, self.now, self.scoring = random.Random(seed), 0, Packed()
        policy = PlanPolicy(preempt_after_ms=2 * SECOND, reservations=self.dice.choice([0, 2, 8]))
        self.real = Planner(Candidates(self.scoring), FairShares({"b": 2.0}), policy)
        candidates = brute_force.BruteForceCandidates(self.scoring)
        self.reference = brute_force.BruteForcePlanner(candidates, FairShares({"b": 2.0}), policy)
        self.planners = (self.real, self.reference)
        self.with_files: set[str] = set()
        for planner in self.planners:
            planner.candidates.has_files = lambda node, root: node in self.with_files
        self.offers = {name: random_offer(self.dice, name) for name in NAMES}
        # A history with few fields exercises their combinations much more often than one with all of them.
        # Every field has its seeds, in which it is combined with a hint, because hints depend on all other fields.
        own = sorted(FIELDS)[seed // 2 % len(FIELDS)]
        self.fields = [own, own, "avoid", *self.dice.sample(sorted(FIELDS), self.dice.choice([1, 3, 8]))]
        self.users = self.dice.choice([["ann"], ["ann", "bob"], ["ann", "ann", "bob", "cy", ""]])
        self.has_quotas = self.dice.random() < 0.5
        self.quotas: dict[str, dict[str, Any]] = {}
        self.lanes = [self._random_lane(number) for number in range(self.dice.choice([1, 6, 12, 24]))]
        self.pending: defaultdict[int, list[Head]] = defaultdict(list)
        self.running: dict[int, PlannedAssignment] = {}
        self.submitted = 0

    def _random_lane(self, number: int) -> Lane:
        dice = self.dice
        return Lane(
            number=number,
            need=need_of(json.dumps(random_requires(dice, self.fields), sort_keys=True)),
            group=dice.choice("aabc"),
            user=dice.choice(self.users),
            kind=dice.choice("xxy"),
            bound_ms=dice.choice([0, 10, 60]) * SECOND,
        )

    def step(self) -> None:
        events: dict[Callable[[], None], int] = {
            self.submit: 8,
            self.cancel: 2,
            self.finish: 6,
            self.claim: 6,
            self.hang_up: 1,
            self.remove_node: 1,
            self.change_node: 2,
            self.move_files: 1,
            self.change_quota: 2 * self.has_quotas,
        }
        for event in self.dice.choices(list(events), list(events.values()), k=self.dice.randint(1, 3)):
            event()
        thorough = self.dice.random() < 0.5
        if thorough:  # time-dependent decisions are made only in thorough rounds
            self.now += self.dice.choice([0, 1, 3, 20]) * SECOND
            self.scoring.epoch += self.dice.random() < 0.2
        self.plan(thorough)

    # -- jobs ---------------------------------------------------------------------------------------------------------

    def _set_lane(self, number: int) -> None:
        heads = sorted(self.pending[number], key=lambda head: (-head.priority, head.seq))
        for planner in self.planners:
            planner.set_lane(replace(self.lanes[number], heads=heads[:4], count=len(heads)))

    def submit(self) -> None:
        number, priority = self.dice.randrange(len(self.lanes)), self.dice.choice([0, 50, 50, 90])
        for _ in range(self.dice.randint(1, 3)):
            self.submitted += 1
            self.pending[number].append(Head(self.submitted, priority, number))
        self._set_lane(number)

    def cancel(self) -> None:
        """Cancels the jobs of a lane, often one with a reservation. Its number is then reused."""
        number = self.dice.choice([self.dice.randrange(len(self.lanes)), *sorted(self.real.reservations)[:2]])
        if all(decision.lane != number for decision in self.running.values()):
            self.lanes[number] = self._random_lane(number)
        self.pending[number].clear()
        self._set_lane(number)

    def finish(self) -> None:
        if self.running:
            decision = self.running.pop(self.dice.choice(sorted(self.running)))
            for name, _ in decision.members:
                for planner in self.planners:
                    planner.ended(str(decision.seq), name, self.now)
                self._report(name)

    def change_quota(self) -> None:
        user = self.dice.choice(["ann", "bob", "*"])
        self.quotas = {name: quota for name, quota in self.quotas.items() if name != user}
        if quota := brute_force.random_quota(self.dice):
            self.quotas[user] = quota
        for planner in self.planners:
            planner.set_quotas(self.quotas)

    def _is_within_quota(self, lane: Lane) -> bool:
        others = [self.lanes[decision.lane] for decision in self.running.values()]
        running = [other.need.shape for other in others if other.user == lane.user]
        return brute_force.is_within_quota(self.quotas, lane.user, lane.need.shape, running)

    # -- nodes --------------------------------------------------------------------------------------------------------

    def _report(self, name: str) -> None:
        free, places = self.offers[name], PLACES
        for decision in self.running.values():
            if (gpus := dict(decision.members).get(name)) is not None:
                free, places = take(free, self.lanes[decision.lane].need.shape, gpus), places - 1
        if free.gpus and self.dice.random() < 0.15:  # a GPU fails, or a foreign process holds its memory
            fault: Any = self.dice.choice([{"healthy": False}, {"memory_free_mb": 0}])
            free = replace(free, gpus=(replace(free.gpus[0], **fault), *free.gpus[1:]))
        for planner in self.planners:
            planner.set_node(free, self.offers[name], places)

    def claim(self) -> None:
        self._report(self.dice.choice(NAMES))

    def hang_up(self) -> None:
        name = self.dice.choice(NAMES)
        for planner in self.planners:
            planner.close(name)

    def remove_node(self) -> None:
        name = self.dice.choice(NAMES)
        for planner in self.planners:
            planner.remove_node(name)

    def change_node(self) -> None:
        """Changes one field of what a node offers; most often its disk, which other programs fill and free."""
        name = self.dice.choice(NAMES)
        field = self.dice.choice(["disk_mb", self.dice.choice(fields(self.offers[name])).name])
        self.offers[name] = replace(self.offers[name], **{field: getattr(random_offer(self.dice, name), field)})
        self._report(name)

    def move_files(self) -> None:
        name = self.dice.choice(NAMES)
        self.with_files ^= {name}
        for planner in self.planners:
            planner.candidates.note_change(name)

    # -- decisions ----------------------------------------------------------------------------------------------------

    def plan(self, thorough: bool) -> None:
        real, reference = (planner.plan(self.now, thorough=thorough) for planner in self.planners)
        assert real.assignments == reference.assignments
        assert not any(decision.slow for decision in real.assignments), "the safety net has raised a false alarm"
        assert _stopped(real.preemptions) == _stopped(reference.preemptions)
        assert _reserved(self.real) == _reserved(self.reference)
        for decision in real.assignments:
            assert self._is_within_quota(self.lanes[decision.lane])
            self._commit(decision)
        assert all(self._is_within_quota(self.lanes[number]) for number in self.real.reservations)
        for lane in self.real.lanes.values():
            assert self.real.is_over_quota(lane) != self._is_within_quota(lane)

    def _commit(self, decision: PlannedAssignment) -> None:
        began = []
        if self.dice.random() < 0.95:  # otherwise the journal has rejected it
            bound = self.lanes[decision.lane].bound_ms
            ends = self.now + bound if bound else NEVER
            began = [StartedAttempt(name, str(decision.seq), 1, ends, SECOND, True) for name, _ in decision.members]
            self.running[decision.seq] = decision
            self.pending[decision.lane] = [head for head in self.pending[decision.lane] if head.seq != decision.seq]
        for planner in self.planners:
            planner.settled(decision, began, self.now)
        self._set_lane(decision.lane)
        for name, _ in decision.members:
            self._report(name)

    def check_lookups(self) -> None:
        """Compare the lookups for one need. Only one is checked, because a lookup refreshes the caches."""
        need = self.dice.choice(self.lanes).need
        real, reference = self.real.candidates, self.reference.candidates
        assert real.could(need) is reference.could(need), need.shape
        assert _ranking(real, need) == _ranking(reference, need), need.shape
        for name, node in real.nodes.items():
            expected = brute_force.fitting(need.shape, reference.nodes[name])
            assert node.fitting(need) == expected, need.shape
            assert (not misses(need, node, idle=False)) == (expected is not None), need.shape


def _stopped(preemptions: Any) -> list[Any]:
    return [
        (preemption.seq, [(victim.job, victim.node) for victim in preemption.victims]) for preemption in preemptions
    ]


def _reserved(planner: Planner) -> dict[int, Any]:
    return {lane: (kept.members, kept.until_ms, kept.preempts) for lane, kept in planner.reservations.items()}


def _ranking(candidates: Candidates, need: Need) -> list[tuple[str, tuple[int, ...]]]:
    return [(candidate.name, candidate.gpus) for candidate in candidates.candidates(need)]


@pytest.mark.parametrize("seed", [pytest.param(n, marks=[pytest.mark.system] if n % 5 else []) for n in range(SEEDS)])
def test_planner_decides_like_brute_force(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed % 2:
        for name, value in SMALL_LIMITS.items():
            monkeypatch.setattr(f"coordination.scheduling.{name}", value)
    history = History(seed)
    for _ in range(STEPS):
        history.step()
        history.check_lookups()


def test_every_requirement_has_a_brute_force_rule() -> None:
    """If this fails, add the new field to `brute_force.FIELDS`, and what nodes offer of it to `random_offer`."""
    others = {"lane", "user", "secrets", "untrusted_code", "instance_of"}
    assert set(FIELDS) == {*Requires.model_fields, *lanes._OWN} - others


def test_examples_vary_every_field_of_a_compiled_need() -> None:
    dice = random.Random(0)
    needs = [need_of(json.dumps(random_requires(dice))) for _ in range(200)]
    constant = [field.name for field in fields(Need) if len({repr(getattr(n, field.name)) for n in needs}) == 1]
    assert not constant


@pytest.mark.parametrize("name", sorted(FIELDS.keys() - {"nodes", "routes", "prefer", "last_resort", "files"}))
def test_examples_of_each_requirement_fit_some_nodes_and_not_others(name: str) -> None:
    dice = random.Random(0)
    nodes = [PlannedNode.of(random_offer(dice, node)) for node in NAMES * 10]
    for node in nodes[::2]:  # half of them are busy
        busy = {"anti_affinity": "db", "part_of": ["b", "learner", [9000]], "gpus": 1, "gpu_share": 0.5}
        node.take(need_of(json.dumps(busy)), range(len(node.gpus)))
    base = with_defaults({"cpus": 0, "gpus": int("gpu" in name or "capability" in name), "gpu_share": 0.1})
    nodes = [node for node in nodes if brute_force.fitting(base, node) is not None]
    fits = {brute_force.fitting(base | {name: v}, node) is not None for v in FIELDS[name].values for node in nodes}
    assert fits == {True, False}
