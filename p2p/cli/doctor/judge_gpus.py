"""Turns the reports of `cuda_probe` into one finding for each GPU. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from coordination.findings import cuda_errors
from coordination.findings.finding import Finding, Level
from coordination.http.endpoint import JsonObject
from coordination.wording import plain
from p2p.cli.doctor.cuda_probe import LIBRARY, PROBE_SECONDS, CudaReport
from p2p.cli.doctor.findings import GPUS, problem, see, warning

CHECK = "cuda"
SIGALRM = 14  # on the node
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$")
_READ_LOGS = "read that job's output with `p2pctl logs`"
_MEMBERS = "members' jobs are affected"
_FIX_BY_STATE = {"unhealthy": see(GPUS, "An unhealthy GPU"), "unknown": "run `p2pctl cluster doctor`"}


class GpuProbe(NamedTuple):
    """One job of the check. It has the `report` about the GPU `uuid`, or else says `why` it has none."""

    node: str
    naming: str  # its `cuda_devices`
    uuid: str = ""
    report: CudaReport | None = None
    why: str = ""
    has_failed: bool = False
    was_unconfined: bool = False  # although it should have been confined


def findings(
    gpus: Sequence[JsonObject],
    unreachable: Sequence[str],
    probes: Sequence[GpuProbe],
    confined: Sequence[GpuProbe] = (),
    skipped: Sequence[Finding] = (),
) -> list[Finding]:
    """`gpus` and `unreachable` are from ``GET /gpus`` before the check. The worst finding is first."""
    found = [_of_gpu(gpu, [probe for probe in probes if probe.node == gpu["node"]]) for gpu in gpus]
    found = [_with_confined(finding, gpu, confined) for finding, gpu in zip(found, gpus, strict=True)]
    found += [*skipped, *_without_confined_report(confined)]
    says, fix = "its GPUs were not checked, because it does not respond", "run `p2pctl cluster doctor`"
    found += [warning(CHECK, says, fix, node) for node in unreachable if all(gpu["node"] != node for gpu in gpus)]
    if not any(probe.report for probe in probes):
        says = "no GPU was checked" if found else "the cluster has no GPU"
        found.append(problem(CHECK, says, "compare `p2pctl nodes gpus` with nvidia-smi on each host"))
    order = (Level.PROBLEM, Level.WARNING, Level.OK)
    return sorted(
        (replace(finding, says=plain(finding.says)) for finding in found),
        key=lambda finding: order.index(finding.level),
    )


def not_confined(why: str, node: str | None = None) -> Finding:
    return warning(CHECK, f"not checked for members' jobs, because {why}", "run `p2pctl cluster confinement`", node)


def _without_confined_report(confined: Sequence[GpuProbe]) -> Iterator[Finding]:
    """One finding for each node."""
    for node, job in {probe.node: probe for probe in confined if probe.report is None or probe.was_unconfined}.items():
        if job.has_failed:
            yield problem(CHECK, f"{_MEMBERS}: the confined {job.why}", _READ_LOGS, node)
        else:
            yield not_confined(job.why or "it ran the job unconfined", node)


def _with_confined(found: Finding, gpu: JsonObject, confined: Sequence[GpuProbe]) -> Finding:
    """Adds the result of the confined job to that of the others."""
    own = (
        probe
        for probe in confined
        if (probe.node, probe.uuid) == (gpu["node"], gpu["uuid"]) and not probe.was_unconfined
    )
    if (report := next((probe.report for probe in own), None)) is None:
        return found
    if (fault := _fault(gpu["uuid"], report)) is None:
        return replace(found, says=f"{found.says}; it works in a confined job")
    if found.level is Level.PROBLEM:
        return replace(found, says=f"{found.says}; {_MEMBERS} too")
    says = f"{_name(gpu)}: {_MEMBERS}, because in a confined job {fault[0]}"
    return problem(CHECK, says, see(GPUS, "CUDA fails only for members"), gpu["node"])


def _name(gpu: JsonObject) -> str:
    return f"GPU {gpu['index']} ({gpu['uuid']})"


def _of_gpu(gpu: JsonObject, of_node: Sequence[GpuProbe]) -> Finding:
    node, name = gpu["node"], _name(gpu)
    reports = {
        probe.naming: probe.report for probe in of_node if probe.uuid == gpu["uuid"] and probe.report is not None
    }
    for naming, report in reports.items():
        if fault := _fault(gpu["uuid"], report):
            return problem(CHECK, f"{name}, named by {naming}: {fault[0]}", fault[1], node)
    if missing := [naming for naming in ("uuid", "index") if naming not in reports]:
        says = f"{name} was not checked{f' by {missing[0]}' if reports else ''}"
        if not reports and gpu["state"] != "free":
            fix = _FIX_BY_STATE.get(gpu["state"], "run the check again when it is free")
            return warning(CHECK, f"{says}: {_why_not_free(gpu)}", fix, node)
        job = next((probe for probe in of_node if probe.naming == missing[0] and probe.why), None)
        if job is not None and job.has_failed:
            return problem(CHECK, f"{says}: {job.why}", _READ_LOGS, node)
        why = job.why if job is not None else "no job of the check was placed on it"
        return warning(CHECK, f"{says}: {why}", "run the check again when the node can take jobs", node)
    if not _UUID.search(gpu["uuid"].lower()):
        says = f"{name} works, but it has no real UUID with which to compare the GPU that CUDA saw"
        return warning(CHECK, says, "remove `gpus` from the node's resources file, or give each its `uuid`", node)
    how = "by UUID and by index" if reports["index"]["variable"].isdecimal() else "by UUID; jobs get no index for it"
    return Finding(CHECK, Level.OK, f"{name}: CUDA sees exactly this GPU, {how}", node=node)


def _why_not_free(gpu: JsonObject) -> str:
    reasons = {
        "allocated": f"it is allocated to {', '.join(job['id'] for job in gpu['jobs'])}",
        "stranger": "a process outside the queue uses it",
        "unhealthy": f"it is unhealthy ({gpu['why']})",
        "unknown": "its node does not respond",
    }
    return reasons.get(gpu["state"], f"it is {gpu['state']}")


def _fault(uuid: str, report: CudaReport) -> tuple[str, str] | None:
    """What is wrong, and the remedy."""
    if "unloadable" in report:
        fix = f"install the driver's {LIBRARY}; in a container, add `compute` to NVIDIA_DRIVER_CAPABILITIES"
        return f"CUDA cannot be loaded: {report['unloadable']}", fix
    if (number := report.get("signal")) is not None:
        what = f"did not respond within {PROBE_SECONDS} s" if number == SIGALRM else f"crashed with signal {number}"
        return f"CUDA {what}", cuda_errors.REBOOT
    seen, variable, own = report.get("seen"), report["variable"], _UUID.search(uuid.lower())
    if seen is not None and (len(seen) != 1 or (own and seen != [own[0]])):
        fix = "submit jobs with --cuda-devices uuid" if variable.isdecimal() else "drain the node"
        says = f"with CUDA_VISIBLE_DEVICES={variable}, CUDA sees {', '.join(seen) or 'no GPU'} instead"
        return says, f"{fix}, and report this as a bug with the output of `python -m p2p.worker.nvml` on that host"
    if (code := report.get("code")) is not None:
        return cuda_errors.explain(report["failed"], code)
    return None
