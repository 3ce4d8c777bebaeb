"""The options of a Slurm pool, and the arguments of ``sbatch`` that follow from them."""

from __future__ import annotations

import math
import re
from typing import Annotated

from pydantic import AfterValidator, BeforeValidator, Field

from coordination.jobs.field_types import Seconds, StrictModel, Text, one_or_many
from coordination.pools.records import MachinePool

# The options of sbatch that a pool must not set, each with the alternative if there is one.
_FIXED = {
    **dict.fromkeys(("array", "chdir", "export-file", "job-name", "requeue", "test-only", "uid", "wait", "wrap"), ""),
    **dict.fromkeys(("output", "error"), "the option output_folder"),
    **dict.fromkeys(("nodes", "ntasks"), "the pool's maximum number of nodes"),
    "clusters": "the option ssh, with a login host of that cluster",
    "cpus-per-task": "`cpus` in the pool's resources",
    "export": "the option setup",
    "time": "the pool's wall time",
}


def _check_argument(text: str) -> str:
    match = re.fullmatch(r"--([a-z][a-z-]*)(=.*)?", text)
    if match is None or re.search(r"\s--[a-z]", text):
        raise ValueError(f"must be one long option of sbatch, such as --qos=normal, not {text[:40]!r}")
    # sbatch accepts abbreviations.
    if fixed := next((name for name in sorted(_FIXED) if name.startswith(match[1])), None):
        raise ValueError(f"must not set --{fixed}" + (f"; use {_FIXED[fixed]}" if _FIXED[fixed] else ""))
    return text


def _check_lines(text: str) -> str:
    if re.search(r"^\s*#SBATCH", text, re.MULTILINE):
        raise ValueError("must not contain #SBATCH lines, which have no effect there; use the option sbatch")
    return text


def _check_folder(text: str) -> str:
    if re.search(r'["`\\%\n]|\$\(', text):
        raise ValueError('must be a path, which may contain ~ and $VARIABLES but none of " ` \\ % $(')
    return text


def _check_ssh_option(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z]+[= ].+", text):
        raise ValueError(f"must be a setting of ssh_config, such as Port=2222, not {text[:40]!r}")
    return text


Line = Annotated[Text, Field(max_length=10_000)]
Lines = Annotated[
    list[Annotated[Line, AfterValidator(_check_lines)]], Field(max_length=100), BeforeValidator(one_or_many)
]
Folder = Annotated[Text, Field(min_length=1, max_length=1_000), AfterValidator(_check_folder)]


class SlurmOptions(StrictModel):
    """The values of ``--option`` for the provider ``slurm``. Repeat an option to give a list.

    The resources become ``--cpus-per-task``, ``--mem`` and ``--gres=gpu:N``, unless ``sbatch`` requests memory or GPUs
    in another way. ``SBATCH_*`` variables are ignored. Without the secret ``SSH_KEY``, ssh uses the node's user's keys.
    """

    partition: Text = Field("", max_length=200, description="partition of the allocations (default: Slurm's)")
    account: Text = Field("", max_length=200, description="account that is charged (default: the user's)")
    sbatch: Annotated[list[Annotated[Line, AfterValidator(_check_argument)]], BeforeValidator(one_or_many)] = Field(
        default_factory=list, max_length=100, description="further arguments of sbatch, such as `--qos=normal`"
    )
    setup: Lines = Field(
        default_factory=list, description="Bash lines that run before the node; jobs inherit their variables"
    )
    folder: Folder = Field("${TMPDIR:-/tmp}", description="local directory for the node's files, deleted at exit")
    output_folder: Folder = Field("~/.p2p-slurm", description="directory on a shared disk for the allocations' output")
    grace_seconds: Seconds = Field(120, ge=1, le=86_400, description="time for a node to leave before its wall time")
    ssh: str = Field(
        "",
        pattern=r"^(\w[\w.@:%/\[\]-]*)?$",
        max_length=300,
        description="login host, as `[USER@]HOST` (default: none)",
    )
    ssh_option: Annotated[list[Annotated[Line, AfterValidator(_check_ssh_option)]], BeforeValidator(one_or_many)] = (
        Field(default_factory=list, max_length=100, description="settings for `ssh -o`, such as `Port=2222`")
    )
    login_setup: Lines = Field(default_factory=list, description="Bash lines that run before each command of Slurm")


def sbatch_arguments(name: str, pool: MachinePool, options: SlurmOptions) -> list[str]:
    """A requeued job would start a second node of the same name, and an exported environment would be the leader's."""
    resources, extra = pool.resources, tuple(argument.partition("=")[0] for argument in options.sbatch)
    sets_memory = any(argument in ("--mem", "--mem-per-cpu", "--mem-per-gpu") for argument in extra)
    sets_gpus = any(argument.startswith("--gpus") for argument in extra) or any(
        re.match(r"--gres=(.*,)?(gres[:/])?gpu\b", argument) for argument in options.sbatch
    )
    gres = [argument.partition("=")[2] for argument in options.sbatch if argument.startswith("--gres=")]
    gres += [f"gpu:{resources.gpus}"] if resources.gpus and not sets_gpus else []
    values = {
        "job-name": name,
        "output": f"{name}.out",
        "export": "NONE",
        "nodes": 1,
        "ntasks": 1,
        "cpus-per-task": math.ceil(resources.cpus),
        "mem": f"{resources.memory_mb}M" if resources.memory_mb and not sets_memory else "",
        "gres": ",".join(gres),
        "time": math.ceil(pool.wall_seconds / 60) if pool.wall_seconds else "",
        "partition": options.partition,
        "account": options.account,
    }
    others = [argument for argument in options.sbatch if not argument.startswith("--gres=")]
    return [*others, "--parsable", "--no-requeue", *(f"--{key}={value}" for key, value in values.items() if value)]
