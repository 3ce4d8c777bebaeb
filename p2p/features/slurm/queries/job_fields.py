"""The fields of a job in Slurm's notation, for ``squeue``, ``sacct`` and ``scontrol``, and filters on them.

A field is a property of `SlurmJobRow`, or in `_DERIVED` if it is only printed. It is empty if the job has no such
value; each command then prints a placeholder.
"""

from __future__ import annotations

import math
import os
import posixpath
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import cast

from coordination.jobs.received import AnyRecord
from p2p.cli.call import JsonObject
from p2p.cli.job_numbers import array_number_of, number_of, own_number_of
from p2p.cli.output import jobs as show_jobs
from p2p.features.slurm import job_copy, states
from p2p.features.slurm.in_job import file_names, lists
from p2p.features.slurm.notation import CLUSTER, PARTITION, clock, date, memory, ranges
from p2p.features.slurm.queries.querying import Several, words
from p2p.features.slurm.selection import SelectedRecord
from p2p.system.errors import Usage

_FAILURES = {
    "FAILED": "NonZeroExitCode",
    "TIMEOUT": "TimeLimit",
    "OUT_OF_MEMORY": "OutOfMemory",
    "NODE_FAIL": "NodeDown",
}


@dataclass(frozen=True, slots=True)
class SlurmJobRow:
    """A row of `p2p.features.slurm.selection` at the time `now`."""

    row: SelectedRecord
    now: float

    def text(self, field: str) -> str:
        if field in _DERIVED:
            return str(_DERIVED[field](self))
        return str(getattr(self, field)) if field else ""

    # Identity

    @property
    def id(self) -> str:
        """``12``, ``12_3`` or ``12_[4-9%2]``."""
        return f"{self.array_number}_[{self.index}]" if "indexes" in self.row else number_of(self.row)

    @property
    def number(self) -> str:
        return self.array_number if "indexes" in self.row else str(own_number_of(self.row))

    @property
    def array_number(self) -> str:
        return str(array_number_of(self.row))

    @property
    def index(self) -> str:
        if "indexes" in self.row:
            return ranges(self.row["indexes"]) + (f"%{self.row['at_once']}" if self.row.get("at_once") else "")
        return str((self.row.get("array") or {}).get("index", ""))

    @property
    def name(self) -> str:
        return str(self.row.get("name") or self.row["kind"])

    @property
    def user(self) -> str:
        return str(self.row.get("user") or "-")

    # State

    @property
    def state(self) -> str:
        return states.state_of(self.row)

    @property
    def restarts(self) -> int:
        return max(int(self.row.get("attempt") or 0) - (not self._is_queued), 0)

    @property
    def reason(self) -> str:
        """One of Slurm's words for why the job is pending or has failed."""
        if not self._is_queued:
            return _FAILURES.get(self.state, "None")
        if self.row.get("unfinished_dependencies"):
            return "Dependency"
        if (self.row.get("not_before") or 0) > self.now:
            return "BeginTime"
        return "JobArrayTaskLimit" if self.row.get("is_throttled") else "Resources"

    @property
    def nodes_or_reason(self) -> str:
        """The scheduler's explanation replaces ``Resources``, which would not tell that a job fits on no node."""
        if self._is_queued:
            return f"({(self.reason == 'Resources' and self._explanation) or self.reason})"
        return self.node_list if self.reason == "None" else f"({self.reason})"

    @property
    def dependency(self) -> str:
        """As it was submitted. Other jobs than those of ``sbatch`` have only the ids."""
        if not self.row.get("unfinished_dependencies"):
            return ""
        return self.variable("SLURM_JOB_DEPENDENCY") or ",".join(self.row.get("depends_on") or ())

    # Times

    @property
    def seconds(self) -> int:
        return int(show_jobs.taken(self.row, self.now)) if show_jobs.has_run(self.row) else 0

    @property
    def eligible(self) -> str:
        if self.row.get("unfinished_dependencies") and self._is_queued:
            return ""
        return date(self.row.get("not_before") or self.row.get("created_at"))

    @property
    def started(self) -> str:
        if self.row["state"] == "failed":  # a process that could not be started has only the time of its claim
            return date(self.row.get("started_at") or self.row.get("claimed_at"))
        return date(self.row["started_at"]) if show_jobs.has_run(self.row) else ""

    @property
    def ended(self) -> str:
        return date(self.row.get("finished_at")) if self.row["state"] in states.FINISHED else ""

    @property
    def expected_end(self) -> str:
        runs = self.row["state"] == "running" and self.limit and self.started
        return date((self.row["started_at"] or 0) + self.limit) if runs else self.ended

    # Resources

    @property
    def nodes(self) -> Sequence[str]:
        if self._is_queued:
            return []
        workers = [member.get("worker") for member in self.row.get("members", ())]
        return list(filter(None, workers if workers else [self.row.get("worker")]))

    @property
    def node_list(self) -> str:
        return ",".join(self.nodes)

    @property
    def first_node(self) -> str:
        return "".join(self.nodes[:1])

    @property
    def node_count(self) -> int:
        return int(self.row.get("nodes") or 1)

    @property
    def cpus_per_node(self) -> int:
        return math.ceil(float(self.requires.get("cpus", 1)))

    @property
    def cpus(self) -> int:
        return self.cpus_per_node * self.node_count

    @property
    def memory(self) -> str:
        return memory(self.requires.get("memory_mb", 0) * self.node_count)

    @property
    def gpus_per_node(self) -> int:
        return int(self.requires.get("gpus") or 0)

    @property
    def resources(self) -> str:
        """Slurm's trackable resources (TRES): ``cpu=2,gres/gpu=1,mem=2G,node=1``."""
        gpus = self.gpus_per_node * self.node_count
        amounts = {
            "billing": self.cpus,
            "cpu": self.cpus,
            "gres/gpu": gpus,
            "mem": self.memory,
            "node": self.node_count,
        }
        return ",".join(f"{name}={amount}" for name, amount in amounts.items() if str(amount) != "0")

    # Files

    @property
    def command(self) -> str:
        if not self.batch:
            return show_jobs.command(self.row)
        return job_copy.script_of(self.row, self.batch.get("path") or "")

    @property
    def directory(self) -> str:
        cwd = str(self.row.get("cwd") or "")
        return job_copy.in_copy(self.row, cwd) or cwd

    @property
    def stdin(self) -> str:
        return self._file("input")

    @property
    def stdout(self) -> str:
        return self._file("output")

    @property
    def stderr(self) -> str:
        return self._file("error") or self.stdout

    def _file(self, stream: str) -> str:
        if not (pattern := self.batch.get(stream)):
            return ""
        variables = {"SLURM_JOB_ID": self.number, "SLURM_JOB_NAME": self.name, "SLURM_JOB_USER": self.user}
        variables |= {"SLURMD_NODENAME": self.first_node or "%N", "SLURM_ARRAY_JOB_ID": self.array_number}
        if self.index and "indexes" not in self.row:
            variables["SLURM_ARRAY_TASK_ID"] = self.index
        is_own = self.row["id"] == os.environ.get("P2P_JOB_ID")
        outputs = (is_own and os.environ.get("P2P_OUTPUT_DIR")) or "$P2P_OUTPUT_DIR"
        folder = outputs if self.batch.get("into_outputs") and stream != "input" else self.directory
        return posixpath.join(folder, file_names.expand(pattern, variables))

    def variable(self, name: str) -> str:
        return str(self.batch.get("variables", {}).get(name, ""))

    @property
    def batch(self) -> JsonObject:
        return self.row.get("slurm") or {}

    @property
    def requires(self) -> JsonObject:
        return self.row.get("requires") or {}

    @property
    def limit(self) -> int:
        return math.ceil(self.batch.get("time_limit") or self.row.get("timeout_seconds") or 0)

    @property
    def _is_queued(self) -> bool:
        return self.row["state"] in states.QUEUED

    @property
    def _explanation(self) -> str:
        return show_jobs.short_why(self.row | {"state": "pending"})


_DERIVED: dict[str, Callable[[SlurmJobRow], object]] = {
    "partition": lambda job: str(job.row.get("group") or PARTITION),
    "cluster": lambda job: CLUSTER,
    "account": lambda job: job.variable("SLURM_JOB_ACCOUNT"),
    "qos": lambda job: job.variable("SLURM_JOB_QOS") or "normal",
    "comment": lambda job: job.variable("SLURM_JOB_COMMENT"),
    "priority": lambda job: int(job.row.get("priority") or 0),
    "state_code": lambda job: states.STATES[job.state][0],
    "exit_code": lambda job: "{}:{}".format(*states.exit_of(job.row)),
    "time_used": lambda job: clock(job.seconds),
    "elapsed": lambda job: clock(job.seconds, padded=True),
    "time_limit": lambda job: clock(job.limit) if job.limit else "UNLIMITED",
    "padded_limit": lambda job: clock(job.limit, padded=True) if job.limit else "UNLIMITED",
    "limit_minutes": lambda job: str(math.ceil(job.limit / 60) or "UNLIMITED"),
    "time_left": lambda job: clock(max(job.limit - job.seconds, 0)) if job.limit else "UNLIMITED",
    "cpu_seconds": lambda job: job.seconds * job.cpus,
    "cpu_time": lambda job: clock(job.seconds * job.cpus, padded=True),
    "submitted": lambda job: date(job.row.get("created_at")),
    "expected_start": lambda job: job.eligible if job.reason == "BeginTime" else job.started,
    "allocated_nodes": lambda job: len(job.nodes),
    "required_node": lambda job: str(job.requires.get("node") or ""),
    "features": lambda job: "&".join(job.requires.get("labels") or ()),
    "tasks": lambda job: job.variable("SLURM_NTASKS") or str(job.node_count),
    "cpus_per_task": lambda job: job.variable("SLURM_CPUS_PER_TASK") or "1",
    "memory_per_node": lambda job: memory(job.requires.get("memory_mb", 0)),
    "disk": lambda job: memory(job.requires.get("disk_mb", 0)),
    "gres": lambda job: f"gres:gpu:{job.gpus_per_node}" if job.gpus_per_node else "",
    "allocated_resources": lambda job: job.resources if job.nodes else "",
}


def jobs_of(rows: Sequence[AnyRecord]) -> list[SlurmJobRow]:
    now = time.time()
    return [SlurmJobRow(cast(SelectedRecord, row), now) for row in rows]


def matching(jobs: Iterable[SlurmJobRow], nodes: Several, **fields: Several) -> list[SlurmJobRow]:
    """The jobs that have one of the given values in each field, and one of the `nodes`. Raises Usage."""
    wanted = {field: set(words(values)) for field, values in fields.items() if values}
    found = [job for job in jobs if all(job.text(field) in values for field, values in wanted.items())]
    names = set(hosts(nodes, "--nodelist"))
    return [job for job in found if not names.isdisjoint(job.nodes)] if nodes else found


def hosts(values: Several, option: str) -> list[str]:
    """Expands host lists. Raises Usage."""
    try:
        return lists.hosts(",".join(values or ()))
    except ValueError as error:
        raise Usage(f"{option}: {error}") from None
