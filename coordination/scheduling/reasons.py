"""Explains why a need does not fit: on how many nodes each requirement fails, and the nearest miss. Pure.

The requirements are those of `PlannedNode.admits` and `PlannedNode.fitting`, in the same order.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from coordination.findings import pending
from coordination.job_warnings import first_of
from coordination.jobs.features import (
    BASIC,
    CONFINE,
    CURRENT_NODE,
    NODE,
    OF_MACHINE,
    TAKES_MEMBERS,
    TAKES_UNTRUSTED_CODE,
    TRUSTED,
)
from coordination.jobs.names import shortened_list
from coordination.releases import PREVIOUS_RELEASE
from coordination.scheduling.fit import ARCH_LABEL, WHOLE, Need, PlannedGpu, PlannedNode, may_combine, need_of
from coordination.scheduling.secret_releases import Recipient
from coordination.scheduling.trust import ALLOW, SECRET, SHARED_SECRET, without_granted
from coordination.scheduling.wall_time import may_run
from coordination.wording import size, span


class Miss(NamedTuple):
    """One requirement that a node does not meet. `near` orders the misses of one requirement, the nearest last."""

    wants: str
    near: float
    has: str  # what the node has instead; "" if the requirement has no amounts
    lacking: str = ""  # the name of the node, if it lacks a feature; `has` then has {} for all such nodes
    code: str = ""  # for `Finding.lacks`, if the requirement has one


class Unmet(NamedTuple):
    """The requirements of a need that some of the examined nodes do not meet."""

    sentences: list[str]  # one for each requirement
    codes: frozenset[str]
    failed: int  # the number of nodes that miss any of them
    total: int


_NEEDS_HOLDING = {
    TAKES_MEMBERS: "needs a host that can hold a member's job",
    TAKES_UNTRUSTED_CODE: "needs an untrusted node or a host that can hold untrusted code, because it uses files or "
    "data of an untrusted node, which --trusted-only would have prevented",
}
_UNTRUSTED = Miss(
    "needs a trusted node, because it runs p2pctl, or it or one of its secrets is trusted-only", 0, "untrusted: {}"
)
_OUTDATED_NODE = Miss(
    f"needs an upgraded node, because those of {PREVIOUS_RELEASE} get no new jobs",
    0,
    "upgrade {}",
    code=pending.UPGRADE,
)
_OUTDATED_RUNNER = Miss(
    f"needs an upgraded runner, because those of {PREVIOUS_RELEASE} get no new jobs",
    0,
    "wait until the runner on {} has no job and is replaced, or run `p2pctl nodes drain NODE --deadline 0 --wait` and "
    "then `p2pctl nodes undrain NODE`, which restarts its jobs",
)


def misses(need: Need, node: PlannedNode, *, idle: bool) -> dict[str, Miss]:
    """The requirements that this node does not meet now, or with `idle` would not meet even if it were idle."""
    found: dict[str, Miss] = {}
    amounts = (
        (pending.CPUS, need.cpu_milli, node.cpu_milli, node.total_cpu_milli, _cores),
        (pending.MEMORY, need.memory_mb, node.memory_mb, node.total_memory_mb, lambda mb: (size(mb), "of memory")),
        (pending.DISK, need.disk_mb, node.disk_mb, node.total_disk_mb, lambda mb: (size(mb), "of disk")),
    )
    most = "largest node has" if idle else "most free is"
    for name, wanted, free, total, words in amounts:
        there = total if idle else min(free, total)  # measured separately, so free may exceed total
        if wanted > there:
            amount, of = words(wanted)
            has = f"the {most} {words(max(there, 0))[0]} on {node.name}"
            found[name] = Miss(f"needs {amount} {of}", there, has, code=name)
    if need.node is not None and need.node != node.name:
        found["node"] = Miss(f"asks for node {need.node}", 0, "")
    else:
        found |= _feature_misses(need, node)
    for label, value in need.labels:
        if node.labels.get(label) != value:
            there_is = node.labels.get(label)
            has = f"{node.name} has {label}={there_is or '(none)'}"
            found[f"label {label}"] = Miss(f"needs label {label}={value}", float(there_is is not None), has)
    for label, value in need.not_labels:
        if node.labels.get(label) == value:
            found[f"not {label}"] = Miss(f"must not have label {label}={value}", 0, "")
    if node.name in need.not_nodes:
        found["not_nodes"] = Miss(f"excludes {shortened_list(sorted(need.not_nodes))}", 0, "")
    if node.name in need.avoid:
        found["avoid"] = Miss("avoids nodes where it failed", 0, "")
    if not idle and need.anti_affinity is not None and node.tags.get(need.anti_affinity):
        found["anti_affinity"] = Miss(f"shares no node with another job of anti_affinity {need.anti_affinity}", 0, "")
    for port in () if idle else node.taken_ports(need)[:1]:
        found["ports"] = Miss(f"needs port {port}", 0, f"another job with components uses it on {node.name}")
    if not idle and node.lacks_unified_memory(need):
        wants = f"needs {size(need.all_memory_mb)} of RAM and GPU memory together"
        has = f"{node.name} has one memory for both, of which {size(node.unified_free_mb)} is free"
        found["unified memory"] = Miss(wants, node.unified_free_mb, has, code=pending.GPUS)
    if need.gpus:
        found |= {name: miss._replace(code=pending.GPUS) for name, miss in _gpu_misses(need, node, idle=idle).items()}
    if "gpu share" in found and (unhealthy := [gpu.why for gpu in node.gpus if gpu.why]):
        if (healthy := len(node.gpus) - len(unhealthy)) < need.gpus:
            del found["gpu share"]
        has = f"{node.name} does not offer {len(unhealthy)} of its GPUs: {first_of(list(dict.fromkeys(unhealthy)))}"
        found["gpu health"] = Miss("needs healthy GPUs", healthy, has, code=pending.GPUS)
    return found


def _feature_misses(need: Need, node: PlannedNode) -> dict[str, Miss]:
    found = {}
    for feature in sorted(need.features - node.features):
        if feature in _NEEDS_HOLDING:
            has = why_not_holding(node)
            name = f"feature {feature} {CONFINE in node.features}"
            found[name] = Miss(_NEEDS_HOLDING[feature], 0, has, node.name, pending.CONFINEMENT)
        elif feature == TRUSTED:
            found[f"feature {feature}"] = _UNTRUSTED._replace(lacking=node.name)
        elif feature.startswith(SECRET):
            if TRUSTED not in need.features:  # otherwise no release would help
                miss = _unreleased(node, shared=feature.startswith(SHARED_SECRET))
                found[miss.wants] = miss
        elif feature in OF_MACHINE:
            found[f"feature {feature}"] = Miss(f"needs {OF_MACHINE[feature]}", 0, "")
        elif feature in BASIC:
            wants = f"needs support for {BASIC[feature]}"
            found[f"feature {feature}"] = Miss(wants, 0, "not offered by the external worker {}", node.name)
        else:
            found[f"feature {NODE}"] = Miss("needs a node", 0, "the external worker {} cannot run it", node.name)
    return found


def why_not_holding(node: PlannedNode) -> str:
    """The `has` of a node that may not run a member's job or untrusted code."""
    accept = f"an admin can accept the risk with `{ALLOW} {node.pool or node.name}`"
    if CONFINE not in node.features:
        return f"{{}} cannot confine jobs (`p2pctl cluster confinement` says why), and {accept}"
    return f"a job could leave its confinement on {{}}: `p2pctl fleet up --apparmor` fixes Ubuntu hosts, or {accept}"


def _unreleased(node: PlannedNode, *, shared: bool) -> Miss:
    secret, owner = ("a shared secret", "an admin") if shared else ("a secret", "its owner")
    command = Recipient.of(node.name, node.pool).command(shared=shared)
    has = f"it is not released to {{}}, which {owner} can change with `{command}`"
    return Miss(f"needs a trusted node for {secret}", 0, has, node.name, pending.SECRETS)


def _release_misses(node: PlannedNode, *, idle: bool) -> dict[str, Miss]:
    """Why an outdated node gets no new job. Its runner is replaced when it is idle."""
    if CURRENT_NODE not in node.features:
        return {"release": _OUTDATED_NODE._replace(lacking=node.name)}
    return {} if idle else {"runner": _OUTDATED_RUNNER._replace(lacking=node.name)}


def _cores(milli: int) -> tuple[str, str]:
    return f"{milli / WHOLE:g}", "core" if milli == WHOLE else "cores"


def _gpu_misses(need: Need, node: PlannedNode, *, idle: bool) -> dict[str, Miss]:
    count = f"{need.gpus} GPU{'s' if need.gpus > 1 else ''}"
    right = [
        gpu
        for gpu in node.gpus
        if (need.model is None or need.model.search(gpu.model)) and gpu.capability >= need.capability
    ]
    if len(right) < need.gpus:
        kind = f" of model {need.shape.get('gpu_model')}" if need.model is not None else ""
        least = f" of compute capability {need.shape.get('min_compute_capability')}" if need.capability else ""
        return {"gpus": Miss(f"needs {count}{kind}{least}", len(right), f"the most on one node is {len(right)}")}
    together = [gpu for gpu in right if need.gpus == 1 or not gpu.alone]
    if len(together) < need.gpus:
        return {"gpus": Miss(f"needs {count}", len(together), f"a process on {node.name} can use only one (MIG)")}
    right = [gpu for gpu in together if may_combine(need, gpu)]
    if len(right) < need.gpus:
        has = f"{node.name} has MIG instances, which NCCL cannot combine; to get several anyway, use --gpu-model MIG"
        return {"mig": Miss(f"needs {count} without MIG", len(right), has)}
    which_gpus = "one GPU" if need.gpus == 1 else f"each of {count}"
    wanted = max(need.gpu_memory_mb, need.gpu_memory_above_mb + 1 if need.gpu_memory_above_mb else 0)
    large = [gpu for gpu in right if gpu.total_mb >= wanted]
    if len(large) < need.gpus:
        near, most = _nearest_memory([gpu.total_mb for gpu in right], len(large), need.gpus)
        has = f"the largest GPU has {most} MB on {node.name}" if need.gpus == 1 else f"the most on one node is {most}"
        return {"gpu memory": Miss(f"needs {wanted} MB on {which_gpus}", near, has)}
    if idle:
        return {}
    occupied = [gpu.occupied for gpu in large if gpu.occupied] if need.share == WHOLE else []
    if not occupied:
        return _busy_gpus(need, node, large)
    others = [gpu for gpu in large if not gpu.occupied]
    busy = _busy_gpus(need, node, others) if len(others) >= need.gpus else None
    if busy == {}:
        return {}
    has = f"on {node.name}, {first_of(occupied)} (to ignore that, set work.avoid_occupied_gpus to false on that node)"
    return {**(busy or {}), "gpu occupied": Miss(f"needs {count} that nothing else uses", len(others), has)}


def _busy_gpus(need: Need, node: PlannedNode, large: Sequence[PlannedGpu]) -> dict[str, Miss]:
    """Why these GPUs, which would serve the need on an idle node, do not serve it now."""
    count = f"{need.gpus} GPU{'s' if need.gpus > 1 else ''}"
    which_gpus = "one GPU" if need.gpus == 1 else f"each of {count}"
    free = [gpu for gpu in large if gpu.share >= need.share]
    if len(free) < need.gpus:
        wants = f"needs {count}, whole" if need.share == WHOLE else f"needs {need.share / WHOLE:g} of a GPU"
        top = max(large, key=lambda gpu: gpu.share)
        has = f"the most free on one node is {len(free)}"
        if need.gpus == 1:
            has = f"the most free of one is {max(top.share, 0) / WHOLE:g} on {node.name}"
        return {"gpu share": Miss(wants, len(free) + top.share / 1e6, has)}
    enough = sum(gpu.memory_mb >= need.gpu_memory_mb for gpu in free)
    if enough < need.gpus:
        near, most = _nearest_memory([gpu.memory_mb for gpu in free], enough, need.gpus)
        for_single, many = f"the largest free is {most} MB on {node.name}", f"the most free on one node is {most}"
        has = for_single if need.gpus == 1 else many
        return {"gpu memory": Miss(f"needs {need.gpu_memory_mb} MB on {which_gpus}", near, has)}
    return {}


def _nearest_memory(memories: Iterable[int], enough: int, wanted: int) -> tuple[float, int]:
    """Returns (nearness, the number to report). For one GPU, both are the largest memory. For several, the number is
    how many GPUs have `enough` memory, because the largest one alone explains nothing."""
    top = max(memories)
    return (top, top) if wanted == 1 else (enough + top / 1e9, enough)


def _time_miss(bound_ms: int, node: PlannedNode, now_ms: int) -> Miss:
    left_ms = max(node.leaves_ms - now_ms, 0)
    wants = f"needs {span(bound_ms / 1000)} for its time limit and grace period" if bound_ms else "needs time to run"
    return Miss(wants, left_ms, f"{node.name} leaves in {span(left_ms / 1000)}, before its wall time ends")


def barred_by_trust(need: Need, nodes: Iterable[PlannedNode]) -> list[PlannedNode]:
    """The nodes that the need would fit when they are idle, if the rules of `trust` did not apply."""
    features = without_granted(need.features)
    if features == need.features:
        return []
    plain = need_of(json.dumps({**need.shape, "features": sorted(features)}))
    return [node for node in nodes if node.admits(need) is None and node.admits(plain) is not None]


def tally(need: Need, nodes: Iterable[PlannedNode], *, idle: bool) -> tuple[str, int, int]:
    """Returns (the reasons as one message, the number of nodes that fail, the number of all nodes)."""
    found = unmet(need, nodes, idle=idle)
    return "; ".join(found.sentences), found.failed, found.total


def unmet(
    need: Need,
    nodes: Iterable[PlannedNode],
    more: Mapping[str, Miss] = {},
    *,
    idle: bool,
    bound_ms: int = 0,
    now_ms: int = 0,
    outdated: Sequence[PlannedNode] = (),
) -> Unmet:
    """For `bound_ms` and `now_ms`, see `wall_time`. `more` has what else keeps the job off a node that fits now.
    `outdated` are further nodes, which get no new jobs."""
    failing: dict[str, list[Miss]] = {}
    failed = total = 0
    models: set[str] = set()
    architectures: set[str] = set()
    barred = set(outdated)
    model = need.model if need.gpus else None  # the model is irrelevant without GPUs
    for node in (*nodes, *outdated):
        if model is not None:
            models.update(gpu.model for gpu in node.gpus)
        if ARCH_LABEL in node.labels:
            architectures.add(node.labels[ARCH_LABEL])
        total += 1
        found = misses(need, node, idle=idle)
        if not may_run(bound_ms, node, now_ms):
            found["time"] = _time_miss(bound_ms, node, now_ms)
        if node in barred and node.admits(need) is not None:
            found |= _release_misses(node, idle=idle)
        if not (found or idle) and (other := more.get(node.name)):
            found[other.wants] = other
        failed += bool(found)
        for name, miss in found.items():
            failing.setdefault(name, []).append(miss)
    sentences = []
    for missed in sorted(failing.values(), key=lambda missed: not missed[0].lacking):
        nearest = max(missed, key=lambda miss: miss.near)
        has = f"; {nearest.has}" if nearest.has else ""
        if nearest.lacking:
            has = has.format(shortened_list(miss.lacking for miss in missed))
        times = f" (fails on {len(missed)} of {total} nodes)" if len(missed) < total else ""
        sentences.append(f"{nearest.wants}{has}{times}")
    wanted_arch = dict(need.labels).get(ARCH_LABEL)
    if wanted_arch is not None and wanted_arch not in architectures and len(architectures) > 1:
        sentences.append(f"the available values of {ARCH_LABEL} are {shortened_list(architectures)}")
    if models and model is not None and not any(map(model.search, models)):
        sentences.append(f"the available models are {shortened_list(models)}")
    codes = frozenset(missed[0].code for missed in failing.values() if missed[0].code)
    return Unmet(sentences, codes, failed, total)
