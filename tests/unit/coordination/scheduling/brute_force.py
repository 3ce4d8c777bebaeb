"""Placement without any index or cache, as the reference for `test_brute_force`.

`FIELDS` has one entry for everything that a job can require: example values, and the rule that decides whether a node
meets it. The rules read the requirements as their author wrote them, not the compiled `Need`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import fields
from typing import Any, NamedTuple

from coordination.jobs.features import BASIC, NODE, OF_MACHINE
from coordination.jobs.lane import HINTS
from coordination.scheduling.candidates import CandidateNode, Candidates
from coordination.scheduling.fit import GpuOffer, Need, Offer, PlannedGpu, PlannedNode, without_hints
from coordination.scheduling.planner import Key, Lane, LaneTurn, Planner, TurnKind, _Round
from coordination.scheduling.running_usage import NEVER, RunningAttempt, RunningUsage

FEATURES = (*BASIC, *OF_MACHINE, NODE)
NAMES = ("n0", "n1", "n2", "n3")
A100, A100_80, RTX, T4 = "NVIDIA A100-SXM4-40GB", "NVIDIA A100 80GB PCIe", "NVIDIA GeForce RTX 4090", "Tesla T4"
CARDS = {A100: ("8.0", 40_000), A100_80: ("8.0", 80_000), RTX: ("8.9", 24_000), T4: ("7.5", 16_000)}
# What a user may type for `gpu_model`, and the cards that it means.
MODELS = {
    "a100": {A100, A100_80},
    "A100-80GB": {A100_80},
    "rtx4090|t4": {RTX, T4},
    "^nvidia.*": {A100, A100_80, RTX},
    "Tesla": {T4},
}


class Field(NamedTuple):
    """Example values of a requirement, and whether a node, or one of its GPUs, meets it now."""

    values: Sequence[Any]
    node: Callable[[Any, PlannedNode], bool] = lambda value, node: True
    gpu: Callable[[Any, PlannedGpu], bool] = lambda value, gpu: True


FIELDS = {
    "cpus": Field([0, 0.5, 2, 3, 6], node=lambda cpus, node: cpus * 1000 <= node.cpu_milli),
    "memory_mb": Field([1_000, 5_000, 7_000, 12_000], node=lambda mb, node: mb <= node.memory_mb),
    "disk_mb": Field([100, 400, 700], node=lambda mb, node: mb <= min(node.disk_mb, node.total_disk_mb)),
    "labels": Field(
        [{"zone": "a"}, {"zone": "b"}, {"zone": "a", "spot": "yes"}],
        node=lambda labels, node: labels.items() <= node.labels.items(),
    ),
    "not_labels": Field(
        [{"disk": "hdd"}, {"disk": "ssd", "spot": "no"}],
        node=lambda labels, node: not labels.items() & node.labels.items(),
    ),
    "node": Field([*NAMES, "unknown"], node=lambda name, node: name == node.name),
    "not_nodes": Field([["n0"], ["n1", "n3"]], node=lambda names, node: node.name not in names),
    "anti_affinity": Field(["db", "web"], node=lambda word, node: not node.tags.get(word)),
    "part_of": Field(
        [["a", "learner", [9000]], ["a", "players", [9000, 9001]], ["b", "learner", [9000]], ["b", "judge", []]],
        node=lambda part, node: (
            not any(
                n and tag.startswith(f"port {port} of ") and not tag.endswith(f" of {part[0]}")
                for tag, n in node.tags.items()
                for port in part[2]
            )
        ),
    ),
    "features": Field(
        [[name] for name in FEATURES] + [list(FEATURES)], node=lambda names, node: node.features.issuperset(names)
    ),
    "gpus": Field([1, 1, 1, 2, 3], gpu=lambda gpus, gpu: gpus == 1 or not gpu.alone),
    "gpu_share": Field([0.25, 0.3, 0.6], gpu=lambda share, gpu: round(share * 1000) <= gpu.share),
    "gpu_memory_mb": Field([9_000, 15_000, 30_000], gpu=lambda mb, gpu: mb <= min(gpu.memory_mb, gpu.total_mb)),
    "gpu_model": Field(list(MODELS), gpu=lambda model, gpu: gpu.model in MODELS[model]),
    "min_compute_capability": Field(
        ["8.0", "8.6", "10.0"], gpu=lambda least, gpu: tuple(map(int, least.split("."))) <= gpu.capability
    ),
    "lacks_room": Field([["n0"], ["n1", "n3"]], node=lambda names, node: node.name not in names),
    "avoid": Field([["n0"], ["n1", "n2"], ["n0", "n2", "n3"]], node=lambda names, node: node.name not in names),
    "gpu_memory_above_mb": Field([16_000, 40_000], gpu=lambda mb, gpu: mb < gpu.total_mb),
    # These exclude no node. They specify how many nodes are needed and which are preferred.
    "nodes": Field([2, 3]),
    "routes": Field(["require", "ignore"]),  # these nodes do not measure routes; see test_gangs.py
    "prefer": Field(["gpus", "memory"]),
    "last_resort": Field([["n0"], ["n1", "n2"]]),
    "files": Field([["tree"]]),
}


def random_requires(dice: random.Random, among: Sequence[str] = tuple(FIELDS)) -> dict[str, Any]:
    """Requirements with a few of these fields. With many, hardly any job would fit."""
    names = dice.sample(among, dice.randint(0, 3))
    requires = {name: dice.choice(FIELDS[name].values) for name in names}
    if requires.get("node") in requires.get("not_nodes", ()):  # rejected at submission
        del requires["not_nodes"]
    if "avoid" in requires and "features" in among and dice.random() < 0.25:
        requires["features"] = ["services", NODE]
    if "gpu_share" in requires:
        requires["gpus"] = 1
    elif any("gpu" in name or "capability" in name for name in names):
        requires.setdefault("gpus", dice.choice([0, 1, 1, 1, 2]))
    return requires


def random_offer(dice: random.Random, name: str) -> Offer:
    """An idle node."""
    alone = dice.random() < 0.15
    models = dice.choices(dice.sample(sorted(CARDS), 2), k=dice.choice([0, 1, 2, 4]))
    gpus = tuple(
        GpuOffer(
            uuid=f"{name}-{n}",
            model=model,
            compute_capability=CARDS[model][0],
            memory_mb=CARDS[model][1],
            memory_free_mb=CARDS[model][1],
            alone=alone,
        )
        for n, model in enumerate(models)
    )
    return Offer(
        node=name,
        cpus=dice.choice([2, 4, 8]),
        memory_mb=dice.choice([8_000, 16_000]),
        disk_mb=dice.choice([300, 500, 1_000]),
        gpus=gpus,
        labels={"zone": dice.choice("ab"), "spot": dice.choice(["yes", "no"]), "disk": dice.choice(["ssd", "hdd"])},
        features=frozenset(name for name in (*FEATURES, "services") if dice.random() < 0.7),
    )


def random_quota(dice: random.Random) -> dict[str, Any]:
    limits: dict[str, list[Any]] = {"gpus": [0, 0.5, 1, 2, 3], "cpus": [1, 2.5, 6], "jobs": [1, 2, 4]}
    return {name: dice.choice([*values, "unlimited"]) for name, values in limits.items() if dice.random() < 0.4}


def is_within_quota(
    quotas: Mapping[str, Mapping[str, Any]], user: str, wanted: Mapping[str, Any], running: Sequence[Mapping[str, Any]]
) -> bool:
    """Whether a user may start a job beside the running ones. Each is given by its complete requirements."""

    def takes(job: Mapping[str, Any], name: str) -> float:
        on_each = {"gpus": job["gpus"] * job["gpu_share"], "cpus": job["cpus"]}
        return float(on_each[name] * job.get("nodes", 1)) if name in on_each else 1

    return not user or all(
        limit == "unlimited"
        or not takes(wanted, name)
        or sum(takes(job, name) for job in (*running, wanted)) <= limit + 1e-9
        for name, limit in {**quotas.get("*", {}), **quotas.get(user, {})}.items()
    )


def requires_of(need: Need) -> dict[str, Any]:
    """The requirements as they were written, without the hints that this variant of the need has dropped."""
    return {name: value for name, value in need.shape.items() if name not in HINTS or getattr(need, name)}


def fitting(requires: Mapping[str, Any], node: PlannedNode) -> list[int] | None:
    """What `PlannedNode.fitting` must return."""
    if "part_of" in requires or "services" in requires.get("features", ()):  # its `avoid` only ranks the nodes
        requires = {name: value for name, value in requires.items() if name != "avoid"}
    if not all(FIELDS[name].node(value, node) for name, value in requires.items()):
        return None
    if not requires["gpus"]:
        return []
    gpus = [n for n, gpu in enumerate(node.gpus) if all(FIELDS[name].gpu(v, gpu) for name, v in requires.items())]
    return gpus if len(gpus) >= requires["gpus"] else None


def idle(node: PlannedNode) -> PlannedNode:
    """The node with nothing running on it."""
    made = node.copy()
    made.cpu_milli, made.memory_mb, made.disk_mb = node.total_cpu_milli, node.total_memory_mb, node.total_disk_mb
    made.tags = {}
    for gpu in made.gpus:
        gpu.share, gpu.memory_mb, gpu.occupied, gpu.why = 1000, gpu.total_mb, "", ""
    return made


class _NoCache(dict[Any, Any]):
    def __setitem__(self, key: Any, value: Any) -> None:
        pass


def _hardware(node: PlannedNode) -> list[Any]:
    """All fields of a node except those that change while it runs."""
    made = idle(node)
    made.disk_mb = made.total_disk_mb = made.version = 0
    return [getattr(made, field.name) for field in fields(PlannedNode) if not field.name.startswith("_")]


class BruteForceCandidates(Candidates):
    """Checks every node for every lookup."""

    def put(self, node: PlannedNode) -> PlannedNode:
        node._admitted = _NoCache()
        known = self.nodes.get(node.name)
        if known is None or _hardware(known) != _hardware(node):
            self.nodes[node.name] = node
            return node
        for field in fields(PlannedNode):
            setattr(known, field.name, getattr(node, field.name))
        return known

    def could(self, need: Need) -> Need | None:
        nodes = list(map(idle, self.nodes.values()))
        for variant in without_hints(need):
            if sum(fitting(requires_of(variant), node) is not None for node in nodes) >= need.nodes:
                return variant
        return None

    def candidates(self, need: Need) -> Generator[CandidateNode, None, None]:
        need, found = self.could(need) or need, []
        for name in self.open:
            node = self.nodes[name]
            if (free := fitting(requires_of(need), node)) is not None:
                cost, gpus = self.score(need, node, free)
                detour = not need.gpus and bool(node.gpus) != (need.prefer == "gpus")
                is_soft = "part_of" in need.shape or "services" in need.shape.get("features", ())
                avoided = need.shape.get("avoid", ()) if is_soft else ()
                if name in (*avoided, *need.shape.get("last_resort", ())):
                    detour = 2
                lacks = sum(not self.has_files(name, root) for root in need.files)
                cost = -node.total_memory_mb if need.prefer == "memory" else cost
                found.append(CandidateNode(detour, 0, lacks, cost, name, node.version, gpus))
        yield from sorted(found)

    def best(self, need: Need) -> CandidateNode | None:
        return next(self.candidates(need), None)


class _UncachedUsage(RunningUsage):
    def ending(self, node: str) -> list[RunningAttempt]:
        self._ending.clear()
        return super().ending(node)

    def least_priority(self) -> int:
        attempts = [attempt for node in self.running for attempt in self.attempts(node)]
        return min((attempt.priority for attempt in attempts if attempt.preemptible), default=NEVER)

    def limit(self, node: PlannedNode, total: Offer | None) -> None:
        self._left.clear()
        super().limit(node, total)


class BruteForcePlanner(Planner):
    """Applies the same rules as `Planner`, but gives every lane a turn in every round, one job at a time."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.usage = self.reserved._usage = _UncachedUsage()
        self.reserved._enough_at = lambda *_: True  # type: ignore[method-assign]

    def _add_all_turns(self, turns: list[LaneTurn], this: _Round) -> None:
        self._add_turns(turns, self.lanes, TurnKind.ANY_NODE, this)

    def _add_again(self, *_: Any) -> None:
        """Every lane has a turn already."""

    def _add_next_lane(self, *_: Any) -> None:
        """Every lane has a turn already."""

    def _fill(self, lane: Lane, name: str, this: _Round) -> None:
        """Every job is decided separately."""

    def _earlier_lanes(self, key: Key, nodes: list[PlannedNode], this: _Round) -> Iterator[int]:
        turns: list[LaneTurn] = []
        self._add_all_turns(turns, this)
        return (turn.lane for turn in sorted(turns) if turn.key < key)
