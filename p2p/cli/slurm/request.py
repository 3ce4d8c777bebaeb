"""Converts the options of a batch script to the flags of ``p2pctl submit`` and to Slurm's variables.

The command line overrides the script, option by option. Among equivalent options (``--gres``, ``--gpus-per-node``),
those on the command line take precedence, and then the largest request wins.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, TypeVar

from config.units import InvalidValue, mib
from p2p.cli.slurm.options import Given
from p2p.errors import Usage
from p2p.slurm import lists, values

Value = TypeVar("Value")
ANY_CODE = ["1-128", "129-255"]  # Slurm requeues a job after a node failure, never after a job failure
EXCLUSIVE = "exclusive"
GPU_OPTIONS = ("gpus-per-node", "gres", "gpus", "gpus-per-task")
MEMORY_OPTIONS = ("mem", "mem-per-cpu", "mem-per-gpu")


@dataclass(slots=True)
class Request:
    """The job's flags, the Slurm variables that are known before placement, and warnings for the user."""

    flags: dict[str, Any] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Layout:
    """The number of nodes, of tasks (the processes that ``srun`` starts) and of CPUs per task."""

    nodes: int
    tasks: int
    cpus_per_task: int

    @property
    def tasks_per_node(self) -> int:
        return values.share(self.tasks, self.nodes)


class Options:
    """All options of a job, by name. The last of `given` is the command line."""

    def __init__(self, given: Sequence[Given]) -> None:
        self._given = given

    def text(self, name: str) -> str | None:
        """The effective value: empty for a switch, None if the option was not given."""
        return next((one.values[name] for one in reversed(self._given) if name in one.values), None)

    def read(self, name: str, parse: Callable[[str], Value]) -> Value | None:
        """The parsed value. Raises Usage, with the line number."""
        for one in reversed(self._given):
            if name in one.values:
                try:
                    return parse(one.values[name])
                except (InvalidValue, ValueError) as error:
                    raise one.wrong(name, str(error)) from None
        return None

    def among(self, names: Sequence[str]) -> list[str]:
        """The options among `names` that apply: those on the command line if there are any, else the script's."""
        *script, line = self._given
        here = [name for name in names if name in line.values]
        return here or [name for name in names if any(name in one.values for one in script)]

    def outputs(self) -> list[tuple[Given, str]]:
        """Every path of ``--outputs``, from the script and the command line, with the line that has it."""
        return [(one, path) for one in self._given for path in one.outputs]

    def wrong(self, name: str, sentence: str) -> Usage:
        one = next(one for one in reversed(self._given) if name in one.values)
        return one.wrong(name, sentence)


def request_of(given: Sequence[Given], name: str, now: datetime) -> Request:
    """Convert the options. `name` is the default job name. Raises Usage, with the line number."""
    options, request = Options(given), Request()
    layout = _layout(options)
    gpus, model = _gpus(options, layout, request.notes)
    cpus = layout.tasks_per_node * layout.cpus_per_task
    if gpus and (each := options.read("cpus-per-gpu", values.whole)):
        cpus = each * gpus
    _say_size(request, layout, cpus, gpus, model)
    _say_memory(request, options, cpus, gpus)
    _say_place(request, options)
    _say_life(request, options, now)
    _say_array(request, options)
    request.flags["name"] = request.variables["SLURM_JOB_NAME"] = options.text("job-name") or name
    request.flags["output"] = [_output_path(one, path, request.flags["name"]) for one, path in options.outputs()]
    request.flags["secret"] = [word for one in given for word in one.secrets]
    if comment := options.text("comment"):
        request.variables["SLURM_JOB_COMMENT"] = comment
    return request


def _output_path(given: Given, pattern: str, job_name: str) -> str:
    """Fills in those of Slurm's file name patterns whose values are known at submission. Raises Usage."""
    known = {"%a": "{array_index}", "%x": job_name, "%%": "%"}

    def value(match: re.Match[str]) -> str:
        if match[0] not in known:
            raise given.wrong("outputs", f"{match[0]} is not supported", "use %a or %x, or name the parent directory")
        return known[match[0]]

    return re.sub(r"%[0-9]*[A-Za-z%]", value, pattern)


def _layout(options: Options) -> Layout:
    nodes, tasks = options.read("nodes", values.whole), options.read("ntasks", values.whole)
    each = options.read("ntasks-per-node", values.whole)
    nodes = nodes or (values.share(tasks, each) if tasks and each else 1)
    return Layout(nodes, tasks or nodes * (each or 1), options.read("cpus-per-task", values.whole) or 1)


def _gpus(options: Options, layout: Layout, notes: list[str]) -> tuple[int, str | None]:
    """How many GPUs each node must have, and their model."""
    found: list[tuple[int, str | None]] = []
    for name in options.among(GPU_OPTIONS):
        if name == "gres":
            asked, others = options.read(name, values.gres) or (None, [])
            notes += [f"--gres={other} is ignored" for other in others]
        else:
            asked = options.read(name, values.gpus)
        if asked is not None:
            count = asked.many * (layout.tasks_per_node if name == "gpus-per-task" else 1)
            found.append((values.share(count, layout.nodes) if name == "gpus" else count, asked.model))
    return max((count for count, _ in found), default=0), next((model for _, model in found if model), None)


def _say_size(request: Request, layout: Layout, cpus: int, gpus: int, model: str | None) -> None:
    each = layout.tasks_per_node
    request.flags |= {"cpus": cpus, "nodes": layout.nodes if layout.nodes > 1 else None}
    request.flags |= {"gpus": gpus or None, "gpu-model": model if gpus else None}
    request.variables |= {
        "SLURM_CPUS_PER_TASK": str(layout.cpus_per_task),
        "SLURM_CPUS_ON_NODE": str(cpus),
        "SLURM_JOB_CPUS_PER_NODE": str(cpus) + (f"(x{layout.nodes})" if layout.nodes > 1 else ""),
        "SLURM_NTASKS": str(layout.tasks),
        "SLURM_NPROCS": str(layout.tasks),
        "SLURM_NTASKS_PER_NODE": str(each),
        "SLURM_TASKS_PER_NODE": lists.counts_text(
            layout.tasks // layout.nodes + (at < layout.tasks % layout.nodes) for at in range(layout.nodes)
        ),
        "SLURM_NNODES": str(layout.nodes),
        "SLURM_JOB_NUM_NODES": str(layout.nodes),
    }
    if gpus:
        request.variables |= {"SLURM_GPUS": str(gpus * layout.nodes), "SLURM_GPUS_PER_NODE": str(gpus)}


def _say_memory(request: Request, options: Options, cpus: int, gpus: int) -> None:
    for name in options.among(MEMORY_OPTIONS)[-1:]:
        asked = options.read(name, mib) or 0
        per = {"mem": 1, "mem-per-cpu": cpus, "mem-per-gpu": gpus}[name]
        if asked * per:
            request.flags["memory"] = str(asked * per)
            request.variables["SLURM_MEM_PER_NODE"] = str(asked * per)
            if name == "mem-per-cpu":
                request.variables["SLURM_MEM_PER_CPU"] = str(asked)
    if options.text("tmp"):
        request.flags["disk"] = str(options.read("tmp", mib))
    if (each := options.read("gpus-per-task", values.gpus)) is not None:
        request.variables["SLURM_GPUS_PER_TASK"] = str(each.many)


def _say_place(request: Request, options: Options) -> None:
    partition = (options.text("partition") or "").partition(",")[0]
    request.flags["group"] = partition or None
    request.variables["SLURM_JOB_PARTITION"] = partition or "default"
    node = options.text("nodelist")
    if node and ("," in node or "[" in node):
        raise options.wrong("nodelist", "a job can name only one node")
    request.flags["node"] = node or None
    if features := options.text("constraint"):
        if set(features) & set("|[]*"):
            raise options.wrong("constraint", "only a list of required labels is supported: a&b")
        labels = [f"{one.strip()}=true" for one in features.replace(",", "&").split("&")]
        request.flags["label"] = labels
        request.notes.append(f"--constraint asks for a node that carries the label {' and '.join(labels)}")
    if options.text("exclusive") is not None:
        request.flags["anti-affinity"] = EXCLUSIVE
        request.notes.append(
            "--exclusive only keeps other exclusive jobs off the node; for a whole node, request all its CPUs"
        )


def _say_life(request: Request, options: Options, now: datetime) -> None:
    limit = options.read("time", values.seconds)
    request.flags["time-limit"] = str(limit) if limit is not None else None
    begin = options.read("begin", lambda text: values.moment(text, now))
    request.flags["not-before"] = str(int(begin)) if begin is not None else None
    if _last(options, "requeue", "no-requeue") == "no-requeue":
        request.flags["max-attempts"] = 1
    request.flags["no-retry-on"] = ANY_CODE


def _last(options: Options, *names: str) -> str | None:
    """The switch that takes effect."""
    found = options.among(names)
    return found[-1] if found else None


def _say_array(request: Request, options: Options) -> None:
    from coordination.jobs.indexes import parse

    indexes = options.read("array", parse)
    if indexes is None:
        return
    request.flags["array"] = options.text("array")
    ends = [end for span in indexes.spans for end in (span[0], span[-1])]
    request.variables |= {
        "SLURM_ARRAY_TASK_COUNT": str(indexes.size),
        "SLURM_ARRAY_TASK_MIN": str(min(ends)),
        "SLURM_ARRAY_TASK_MAX": str(max(ends)),
        "SLURM_ARRAY_TASK_STEP": str(indexes.spans[0].step),
    }
