"""Converts the options of a batch script to the flags of ``p2pctl submit`` and to Slurm's variables.

A variable is set only if Slurm would set it, because programs such as Lightning infer their role from its presence.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from config.email_address import is_address
from config.units import mib
from coordination.jobs.values import notify
from coordination.jobs.values.indexes import parse
from coordination.jobs.values.slurm import array_variables
from p2p.features.slurm.commands import exports
from p2p.features.slurm.commands.layout import MEMORY_OPTIONS, Machines, TaskLayout, layout_of
from p2p.features.slurm.commands.options import GivenOptions, JobOptions
from p2p.features.slurm.in_job import lists, values
from p2p.features.slurm.notation import CLUSTER, PARTITION

ANY_CODE = ["1-128", "129-255"]  # Slurm requeues a job after a node failure, never after a job failure
EXCLUSIVE = "exclusive"
USUAL_PRIORITY, TOP_PRIORITY, USUAL_NICE = 50, 100, 100
MOST_NICE_STEPS = 19  # less than the default `placement.preempt_gap`, so that --nice causes no preemption
# Option -> the variable that gets its value, or 1 for a switch.
_VARIABLES = {
    "account": "JOB_ACCOUNT", "comment": "JOB_COMMENT", "cpus-per-gpu": "CPUS_PER_GPU",
    "cpus-per-task": "CPUS_PER_TASK", "dependency": "JOB_DEPENDENCY", "gpu-bind": "GPU_BIND", "hint": "HINT",
    "kill-on-bad-exit": "KILL_BAD_EXIT", "label": "LABELIO", "ntasks-per-core": "NTASKS_PER_CORE",
    "ntasks-per-gpu": "NTASKS_PER_GPU", "ntasks-per-node": "NTASKS_PER_NODE", "ntasks-per-socket": "NTASKS_PER_SOCKET",
    "overcommit": "OVERCOMMIT", "qos": "JOB_QOS", "threads-per-core": "THREADS_PER_CORE", "unbuffered": "UNBUFFEREDIO",
    "wckey": "WCKEY",
}  # fmt: skip
_SWITCHES = ("kill-on-bad-exit", "label", "overcommit", "unbuffered")
_MAIL_EVENTS = {"BEGIN": ("begin",), "END": ("end",), "FAIL": ("fail",), "ALL": notify.EVENTS}


@dataclass(slots=True)
class SlurmJobRequest:
    """The job's flags, the Slurm variables that are known before placement, and warnings for the user."""

    flags: dict[str, Any] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    start_by: int = 0  # see `SubmittedScript`


def request_of(job: JobOptions, name: str, now: datetime, machines: Machines) -> SlurmJobRequest:
    """Convert the options. `name` is the default job name. Raises Usage, with the line number."""
    request = SlurmJobRequest()
    _add_place(request, job)
    _add_size(request, job, layout_of(job, machines, request.notes))
    _add_schedule(request, job, now)
    _add_priority(request, job)
    _add_array(request, job)
    _add_step_defaults(request, job)
    request.flags["name"] = request.variables["SLURM_JOB_NAME"] = job.text("job-name") or name
    request.flags["output"] = [_output_path(given, path, request.flags["name"]) for given, path in job.outputs()]
    request.flags["resume-with"] = [words] if (words := job.text("resume-with")) else None
    request.flags["notify"] = _notify(job, request.notes)
    request.flags["secret"] = [word for given in job.given for word in given.secrets]
    for option, variable in _VARIABLES.items():
        if value := job.text(option) or ("1" if option in _SWITCHES and job.has(option) else ""):
            request.variables[f"SLURM_{variable}"] = value
    return request


def _output_path(given: GivenOptions, pattern: str, job_name: str) -> str:
    """Fills in those of Slurm's file name patterns whose values are known at submission. Raises Usage."""
    known = {"%a": "{array_index}", "%x": job_name, "%%": "%"}

    def value(match: re.Match[str]) -> str:
        if match[0] not in known:
            raise given.wrong("outputs", f"{match[0]} is not supported", "use %a or %x, or name the parent directory")
        return known[match[0]]

    return re.sub(r"%[0-9]*[A-Za-z%]", value, pattern)


def _add_size(request: SlurmJobRequest, job: JobOptions, layout: TaskLayout) -> None:
    request.flags |= {
        "nodes": layout.nodes if layout.nodes > 1 else None,
        "cpus": layout.cpus[0],
        "gpus": layout.gpus or None,
        "gpu-model": layout.gpu_model,
        "memory": str(layout.memory_mb) if layout.memory_mb else None,
        "disk": str(job.read("tmp", mib)) if job.text("tmp") else None,
    }
    request.variables |= {
        "SLURM_JOB_CPUS_PER_NODE": lists.counts_text(layout.cpus),
        "SLURM_TASKS_PER_NODE": lists.counts_text(layout.tasks),
        "SLURM_NNODES": str(layout.nodes),
        "SLURM_JOB_NUM_NODES": str(layout.nodes),
    }
    if layout.total_tasks:
        request.variables |= dict.fromkeys(("SLURM_NTASKS", "SLURM_NPROCS"), str(layout.total_tasks))
    for name in job.among("gpus-per-node", "gres", "gpus", "gpus-per-task"):
        if name != "gres":
            request.variables[_variable(name)] = job.text(name) or ""
    for name in job.among(*MEMORY_OPTIONS)[-1:]:
        if size := job.read(name, mib):
            request.variables[_variable("mem-per-node" if name == "mem" else name)] = str(size)


def _variable(option: str) -> str:
    return f"SLURM_{option.upper().replace('-', '_')}"


def labels_of(job: JobOptions) -> list[str]:
    """The labels that ``--constraint`` requires. Raises Usage."""
    features = job.text("constraint") or ""
    if set(features) & set("|[]*"):
        raise job.wrong("constraint", "only a list of required labels is supported: a&b")
    return [feature.strip() for feature in features.replace(",", "&").split("&") if features]


def _add_place(request: SlurmJobRequest, job: JobOptions) -> None:
    if job.has("clusters") and not {CLUSTER, "all"} & set((job.text("clusters") or "").split(",")):
        job.ignore("clusters", f"the job runs on this cluster, which is named {CLUSTER}; --context selects another")
    partition = (job.text("partition") or "").partition(",")[0]  # any node is in every partition
    request.flags["group"] = partition or None
    request.variables["SLURM_JOB_PARTITION"] = partition or PARTITION
    named, excluded = job.read("nodelist", lists.hosts) or [], job.read("exclude", lists.hosts) or []
    if len(named) > 1:
        raise job.wrong("nodelist", "a job can name only one node", "use --exclude or --constraint")
    if set(named) & set(excluded):
        raise job.wrong("exclude", f"{named[0]} is also in --nodelist")
    request.flags |= {"node": named[0] if named else None, "not-node": excluded}
    if labels := [f"{name}=true" for name in labels_of(job)]:
        request.flags["label"] = labels
        request.notes.append(f"--constraint asks for a node that carries the label {' and '.join(labels)}")
    if job.has("exclusive"):
        request.flags["anti-affinity"] = EXCLUSIVE


def _add_schedule(request: SlurmJobRequest, job: JobOptions, now: datetime) -> None:
    limit = job.read("time", values.seconds)
    request.flags["time-limit"] = str(limit) if limit is not None else None
    begin = job.read("begin", lambda text: values.moment(text, now))
    request.flags["not-before"] = str(int(begin)) if begin is not None else None
    if (deadline := job.read_or_ignore("deadline", lambda text: values.moment(text, now))) is not None:
        if limit is None:
            job.source_of("deadline").warn("--deadline limits only the job's start, because it has no --time")
        request.start_by = int(deadline - (limit or 0))
        if request.start_by < max(begin or 0, now.timestamp()):
            raise job.wrong("deadline", "is earlier than the job's earliest start plus its time limit")
    if job.among("requeue", "no-requeue")[-1:] == ["no-requeue"]:
        request.flags["max-attempts"] = 1
    request.flags["no-retry-on"] = ANY_CODE


def _add_priority(request: SlurmJobRequest, job: JobOptions) -> None:
    """Slurm's nice values have 31 bits and our priorities end at 100, so each doubling is one step."""
    priority, nice = job.read_or_ignore("priority", _priority), job.read_or_ignore("nice", _nice)
    if priority is None and nice is None:
        return
    if priority is not None and priority > TOP_PRIORITY:
        request.notes.append(f"--priority is reduced to the highest priority, {TOP_PRIORITY}")
    nice = nice or 0
    steps = min(nice.bit_length(), MOST_NICE_STEPS) * (1 if nice < 0 else -1)
    start = USUAL_PRIORITY if priority is None else min(priority, TOP_PRIORITY)
    request.flags["priority"] = max(0, min(start + steps, TOP_PRIORITY))


def _priority(text: str) -> int:
    return TOP_PRIORITY if text.upper() == "TOP" else values.whole(text, 0)


def _nice(text: str) -> int:
    if not re.fullmatch(r"([+-]?[0-9]{1,10})?", text):
        raise ValueError(f"must be a whole number, not {text[:40]!r}")
    return int(text or USUAL_NICE)


def _add_array(request: SlurmJobRequest, job: JobOptions) -> None:
    indexes = job.read("array", parse)
    if indexes is None:
        return
    request.flags["array"] = job.text("array")
    request.variables |= array_variables(indexes)


def _add_step_defaults(request: SlurmJobRequest, job: JobOptions) -> None:
    """The variables from which ``srun`` takes its defaults, where they differ from the text of the option."""
    if distribution := job.text("distribution"):
        if re.split("[:,]", distribution)[0] in ("block", "cyclic", "*"):
            request.variables["SLURM_DISTRIBUTION"] = distribution
        else:
            job.ignore("distribution", f"must be block or cyclic, not {distribution[:40]!r}")
    if mode := job.text("open-mode"):
        request.variables["SLURM_OPEN_MODE"] = mode[0].lower()
    names = [word.partition("=")[0] for word in exports.words_of(job.text("export"))]
    if names != ["ALL"]:
        request.variables["SLURM_EXPORT_ENV"] = ",".join(names)  # without values, because job records show it


def _notify(job: JobOptions, notes: list[str]) -> list[str]:
    """The field `notify`, from ``--mail-type`` and ``--mail-user``. Scripts often have placeholders in these options,
    so a value that cannot be used adds a warning to `notes`, and is never an error."""
    # As in Slurm, repeated --mail-type options add up.
    types: list[str] = []
    for given in job.given:
        words = _words(given.values.get("mail-type", "").upper())
        types = [] if "NONE" in words else types + words
    if unsent := [word for word in dict.fromkeys(types) if word not in _MAIL_EVENTS]:
        notes.append(f"--mail-type: {', '.join(unsent)} is not sent; the supported types are BEGIN, END, FAIL and ALL")
    events = [event for event in notify.EVENTS if any(event in _MAIL_EVENTS.get(word, ()) for word in types)]
    if not events:
        return []
    users = list(dict.fromkeys(_words(job.text("mail-user") or "")))
    addresses = [user for user in users if is_address(user)][: notify.MAX_ADDRESSES]
    if unused := [user for user in users if user not in addresses]:
        why = f"only {notify.MAX_ADDRESSES} addresses are used" if is_address(unused[0]) else "it is not an address"
        instead = "" if addresses else "; your own address is used (p2pctl jobs notify)"
        notes.append(f"--mail-user: {unused[0][:80]!r} is ignored, because {why}{instead}")
    return events + addresses


def _words(text: str) -> list[str]:
    return [word.strip() for word in text.split(",") if word.strip()]
