"""The job field `slurm`: a batch script and its options, as ``sbatch`` passes them to the nodes. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from coordination.jobs.values.indexes import Indexes

PROGRAM = "p2p-batch"  # the job's command is ``p2p-batch NAME ARGUMENTS``
PROGRAMS = ("sbatch", "srun", "squeue", "scancel", "sinfo", "sacct", "sacctmgr", "scontrol", "sshare")
FILE = "slurm.json"  # in the job's folder on each node: the fields of `SubmittedScript`
RUNTIME_MB = 64  # added to the job's memory limit, which also covers ``p2p-batch`` and ``srun``
NOWHERE = "/dev/null"
RUN_ARGUMENTS = '#!/bin/sh\nexec "$@"\n'  # the script of a job whose arguments are a command


@dataclass(frozen=True, slots=True, kw_only=True)
class SubmittedScript:
    """A script and its options. The field names are stored with jobs, so new fields need defaults."""

    script: str
    path: str = ""  # of the submitted file, if there is one; see `p2p.features.slurm.job_copy`
    # Slurm's variables that are known at submission. SLURM_TASKS_PER_NODE and SLURM_JOB_CPUS_PER_NODE are required, and
    # define the allocation. SLURM_SUBMIT_DIR defaults to the directory where the job starts, and may be relative to it.
    variables: dict[str, str] = field(default_factory=dict)
    # The submitter's variables, which replace the node's. PATH is merged with the node's instead.
    environment: dict[str, str] = field(default_factory=dict)
    output: str = NOWHERE  # this and the next two are file name patterns
    error: str = ""  # empty: the same file as `output`
    input: str = NOWHERE
    open_mode: str = ""  # "append" or "truncate"; by default only the first attempt truncates
    into_outputs: bool = False  # relative names of output files refer to $P2P_OUTPUT_DIR
    time_limit: int = 0  # seconds; 0: none
    start_by: int = 0  # unix seconds; after this the job fails without running the script (--deadline); 0: never
    signal: int = 0  # sent `signal_seconds` before the time limit; 0: none
    signal_seconds: int = 0
    signal_script: bool = False  # the signal goes to the script instead of the tasks of its steps


def array_variables(indexes: Indexes) -> dict[str, str]:
    """The variables that are the same for all members of an array."""
    ends = [end for span in indexes.spans for end in (span[0], span[-1])]
    return {
        "SLURM_ARRAY_TASK_COUNT": str(indexes.size),
        "SLURM_ARRAY_TASK_MIN": str(min(ends)),
        "SLURM_ARRAY_TASK_MAX": str(max(ends)),
        "SLURM_ARRAY_TASK_STEP": str(indexes.spans[0].step if len(indexes.spans) == 1 else 1),
    }
