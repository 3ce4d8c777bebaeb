"""Reads the options of ``srun`` inside a job. An option is rejected only if the result would be wrong without it."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar

from config.units import InvalidValue, mib
from p2p.features.slurm.in_job import lists, values
from p2p.features.slurm.in_job.allocation import StepRequest
from p2p.features.slurm.in_job.getopt import GetoptOption, InvalidOption, ValueRule, exact_table_of, split, table_of

T = TypeVar("T")
MOST_TASKS_PER_NODE = 512  # Slurm's default
NO_PMI = "there is no PMI server, so the tasks of an MPI program would each run alone; on one node, use mpirun"

IMPLEMENTED = table_of("""
    chdir/D= cpus-per-gpu= cpus-per-task/c= distribution/m= error/e= exact exclude/x= exclusive? export= gpu-bind=
    gpus/G= gpus-per-node= gpus-per-task= gres= input/i= job-name/J= jobid= kill-on-bad-exit/K? label/l mem=
    mem-per-cpu= mpi= nodelist/w= nodes/N= ntasks/n= ntasks-per-gpu= ntasks-per-node= open-mode= output/o= overcommit/O
    overlap preserve-env/E quiet/Q relative/r= tasks-per-node= time/t= unbuffered/u wait/W= whole
""")
# As in Slurm, options that describe an allocation do not apply to a step. The others only tune speed or messages.
HARMLESS = table_of("""
    accel-bind= account/A= begin/b= comment= constraint/C= contiguous cores-per-socket= cpu-bind= cpu_bind= cpu-freq=
    disable-status/X gpu-freq= gres-flags= hint= licenses/L= mail-type= mail-user= mem-bind= nice? no-kill/k?
    ntasks-per-core= ntasks-per-socket= oversubscribe/s partition/p= qos/q= quit-on-interrupt reservation= signal=
    slurmd-debug= sockets-per-node= threads-per-core= time-min= tmp= verbose/v wckey=
""")
# These are ignored with a warning, which includes the explanation.
_IGNORED_REASONS = {
    "mpi=": NO_PMI,
    "pty": "a step has no terminal; for a shell, use p2pctl jobs shell JOB --rank N",
    "bcast?": "the program is not copied, so it must exist on every node; sbatch --working-dir uploads it",
    "immediate/I?": "the step waits until it fits",
    "dependency/d=": "steps do not wait for jobs or for each other; use the shell's wait",
    "het-group=": "the job has only one component",
    "mem-per-gpu=": "only --mem and --mem-per-cpu count toward a step's memory",
    "propagate?": "resource limits are those of the node; call ulimit in the command",
    "gid= uid=": "the node decides which user runs a job",
    """acctg-freq= bb= bbf= clusters/M= core-spec/S= deadline= delay-boot= export-env extra-node-info/B=
    gpus-per-socket= mcs-label= mincpus= msg-timeout= network= power= priority= profile= reboot resv-ports?
    spread-job switches= thread-spec= threads/T= use-min-nodes""": "it has no effect on a step",
}
IGNORED = {name: why for names, why in _IGNORED_REASONS.items() for name in table_of(names)}
# Without these, the step would run other programs, or run them in another environment.
REJECTED = {
    "multi-prog": "start one srun for each program, with --exact",
    **dict.fromkeys(
        ("container", "container-image", "container-name", "environment"), "run the container's engine as the command"
    ),
    **dict.fromkeys(("prolog", "epilog", "task-prolog", "task-epilog"), "make it part of the command"),
}
_TABLE = (
    exact_table_of(" ".join([*_IGNORED_REASONS, "job="]))
    | IMPLEMENTED
    | HARMLESS
    | {name: GetoptOption("", ValueRule.OPTIONAL, abbreviated=name != "environment") for name in REJECTED}
)
_SAME = {"tasks-per-node": "ntasks-per-node", "job": "job-name"}
_GPU_OPTIONS = ("gpus-per-task", "ntasks-per-gpu", "gres", "gpus-per-node", "gpus")
_INHERITED = (
    "cpus-per-gpu", "cpus-per-task", "distribution", "exact", "gpu-bind", "gpus", "gpus-per-node", "gpus-per-task",
    "ntasks", "ntasks-per-gpu", "ntasks-per-node", "overcommit", "overlap", "wait",
)  # fmt: skip
_VARIABLES = {
    "nodes": "SLURM_JOB_NUM_NODES",
    "kill-on-bad-exit": "SLURM_KILL_BAD_EXIT",
    "label": "SLURM_LABELIO",
    "mpi": "SLURM_MPI_TYPE",
    "unbuffered": "SLURM_UNBUFFEREDIO",
} | {name: "SLURM_" + name.upper().replace("-", "_") for name in _INHERITED}


class StepOptions:
    """The options on the command line, with defaults from Slurm's variables. Methods raise InvalidOption."""

    def __init__(self, words: Sequence[str], env: Mapping[str, str]) -> None:
        self.warnings: list[str] = []  # about options that are ignored
        found, self.command = split(words, _TABLE, self.warn, skip_unknown=True)
        self.given = {_SAME.get(name, name): value or "" for name, value in found}
        for name in self.given.keys() & REJECTED:
            if self.given[name] != "none":
                raise InvalidOption(f"--{name} is not supported; {REJECTED[name]}")
        if not self.command:
            raise InvalidOption("there is no command to run")
        inherited = {name: env[variable] for name, variable in _VARIABLES.items() if env.get(variable)}
        if env.get("SRUN_CPUS_PER_TASK"):
            inherited["cpus-per-task"] = env["SRUN_CPUS_PER_TASK"]
        if self.given.keys() & _GPU_OPTIONS:
            inherited = {name: value for name, value in inherited.items() if name not in _GPU_OPTIONS}
        self._values = inherited | self.given
        for name, value in self._values.items():
            if name in IGNORED and value.lower() != "none":
                self.warn(f"--{name} is ignored: {IGNORED[name]}")

    def warn(self, text: str) -> None:
        if text not in self.warnings:
            self.warnings.append(text)

    def text(self, name: str) -> str | None:
        return self._values.get(name)

    def is_set(self, name: str) -> bool:
        return self._values.get(name, "0") != "0"

    def read(self, name: str, parse: Callable[[str], T]) -> T | None:
        try:
            return parse(self._values[name]) if name in self._values else None
        except (InvalidValue, ValueError) as error:
            raise InvalidOption(f"--{name}: {error}") from None

    def number(self, name: str, least: int = 1) -> int | None:
        return self.read(name, lambda text: values.whole(text, least))

    def is_cyclic(self) -> bool:
        """Whether consecutive tasks go to different nodes."""
        method = (self.text("distribution") or "*").partition(":")[0].partition(",")[0]
        if method not in ("*", "block", "cyclic"):
            self.warn(f"--distribution is ignored: {method[:40]} is not supported, so tasks are placed in blocks")
        return method == "cyclic"

    def request(
        self, names: Sequence[Sequence[str]], cpus: Sequence[int], gpus: int, warn: Callable[[str], None]
    ) -> StepRequest:
        """`names` and `cpus` describe each node of the job, and `gpus` is the number on each."""
        required, excluded = (self._nodes_named(name, names) for name in ("nodelist", "exclude"))
        excluded += range(self.number("relative", 0) or 0)
        nodes = self.number("nodes") or len(names)
        if "nodes" not in self.given:
            nodes = max(min(nodes, len(names) - len(set(excluded))), 1)
        if nodes > len(names):
            raise InvalidOption(f"Only allocated {len(names)} nodes asked for {nodes}")
        most = self.read("nodes", lambda text: values.whole(text.rpartition("-")[2])) if "nodes" in self.given else None
        wanted = self._gpus(gpus, nodes)
        cpus_per_task = self._cpus_per_task(wanted)
        tasks, per_node = self._tasks(nodes, wanted, [count // cpus_per_task for count in cpus], warn)
        if tasks < nodes:
            if "nodes" in self.given:
                warn(f"can't run {tasks} processes on {nodes} nodes, setting nnodes to {tasks}")
            nodes = tasks
            wanted = self._gpus(gpus, nodes)
        if len(required) > nodes:  # the step may use any of them
            required, excluded = [], excluded + [node for node in range(len(names)) if node not in required]
        if tasks > MOST_TASKS_PER_NODE * nodes:
            raise InvalidOption(f"a step may have at most {MOST_TASKS_PER_NODE} tasks on each node")
        per_cpu = (self.read("mem-per-cpu", mib) or 0) * cpus_per_task * math.ceil(tasks / nodes)
        exact = self.is_set("exact") or "exclusive" in self.given or self.text("cpus-per-task") is not None
        return StepRequest(
            tasks=tasks,
            nodes=nodes,
            most_nodes=max(min(most or nodes, tasks, len(names)), nodes),
            required=required,
            excluded=excluded,
            tasks_per_node=per_node,
            cpus_per_task=cpus_per_task,
            exact=(exact or "cpus-per-gpu" in self.given) and "whole" not in self.given,
            overlap=self.is_set("overlap"),
            overcommit=self.is_set("overcommit"),
            gpus=wanted.get("gpus"),
            gpus_per_node=wanted.get("gpus-per-node"),
            gpus_per_task=wanted.get("gpus-per-task"),
            tasks_per_gpu=wanted.get("ntasks-per-gpu"),
            memory_mb=self.read("mem", mib) or per_cpu,
        )

    def _nodes_named(self, option: str, names: Sequence[Sequence[str]]) -> list[int]:
        positions = {name: node for node, its in enumerate(names) for name in its}
        listed = self.read(option, lists.hosts) or []
        if option == "nodelist" and (unknown := [name for name in listed if name not in positions]):
            raise InvalidOption(f"--nodelist: {unknown[0][:80]} is not a node of this job")
        return sorted({positions[name] for name in listed if name in positions})

    def _gpus(self, on_node: int, nodes: int) -> dict[str, int]:
        """The one option that decides the step's GPUs, if there is any."""
        name = next((name for name in _GPU_OPTIONS if self.text(name) is not None), None)
        if name is None:
            return {}
        if name == "ntasks-per-gpu":
            return {name: self.number(name) or 1}
        if name == "gres":
            asked, others = self.read(name, values.gres) or (None, [])
            for other in others:
                self.warn(f"--gres={other[:40]} is ignored: the only generic resource is gpu")
            return {} if others and not asked else {"gpus-per-node": asked.many if asked else 0}
        many = (self.read(name, values.gpus) or values.GpuRequest(0, None)).many
        if name == "gpus" and name not in self.given:  # the job's total, of which a smaller step gets a part
            many = min(many, on_node * nodes)
        return {name if many else "gpus-per-node": many}

    def _cpus_per_task(self, gpus: Mapping[str, int]) -> int:
        if per_gpu := self.number("cpus-per-gpu") if "cpus-per-gpu" in self.given else None:
            tasks = self.number("ntasks") or 1
            return max(per_gpu * gpus.get("gpus-per-task", 0), per_gpu * max(gpus.values(), default=0) // tasks, 1)
        return self.number("cpus-per-task") or 1

    def _tasks(
        self, nodes: int, gpus: Mapping[str, int], room: Sequence[int], warn: Callable[[str], None]
    ) -> tuple[int, int]:
        """The number of tasks, and the most on one node. The job's number is reduced for a step on fewer nodes."""
        tasks, per_node = self.number("ntasks"), self.number("ntasks-per-node") or 0
        if "ntasks" not in self.given:
            if "ntasks-per-gpu" in self.given and (total := self.read("gpus", values.gpus)):
                return total.many * gpus["ntasks-per-gpu"], per_node
            if per_node and (tasks is None or "ntasks-per-node" in self.given or tasks > per_node * nodes):
                return per_node * nodes, per_node
            if tasks is not None and nodes < len(room) and not self.is_set("overcommit"):
                tasks = max(min(tasks, sum(sorted(room)[-nodes:])), 1)
        tasks = tasks or nodes
        if tasks > per_node * nodes > 0:
            warn(f"can't honor --ntasks-per-node set to {per_node} with {tasks} tasks on {nodes} nodes; ignoring it")
            per_node = 0
        return tasks, per_node
