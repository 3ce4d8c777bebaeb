"""What a job needs of the software on a node, for clusters that run several releases during an upgrade. Pure.

A *feature* is something that not every release can do. Each worker advertises its features with its capacity, `NEEDS`
derives those of a job from its fields, and placement gives a job only to a worker that has them all.

docs/internals/queue.md ("A new field of a job") says how to add one.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from coordination.jobs.names import shortened_list


class Feature(NamedTuple):
    """`description` completes "needs support for". `level` is the `commands.LEVEL` of the first build that has the
    feature. `all_voters` is set if an older leader would not send the job's field to the worker: any voter may become
    the leader, so such a job is rejected until all voters have that level. `runner_field` is a field of `StartSpec`
    that the node's runner must know."""

    description: str
    level: int
    all_voters: bool = False
    runner_field: str | None = None


# The names are stored in lanes and sent between nodes, so they never change.
FEATURES = {
    "files": Feature("working directories and inputs", 6, all_voters=True),
    "outputs": Feature("$P2P_OUTPUT_DIR", 6),
    "checkpoint_files": Feature("$P2P_CHECKPOINT_DIR", 6),
    "stdin": Feature("standard input", 6, all_voters=True),
    "gpu_indexes": Feature("cuda_devices: index", 6, all_voters=True),
    "home_cwd": Feature("~ in cwd", 6),
    "job_commands": Feature("p2p-call, p2p-engine and p2p-python", 6),
    "home_program": Feature("~ in the path of the program", 7),
    "snapshots": Feature("declared outputs and snapshots", 8, all_voters=True),
    "links": Feature("links that lead out of a working directory", 8, all_voters=True),
}

# The first two releases advertise no features, so theirs are listed here.
FIRST_RELEASE: frozenset[str] = frozenset()
SECOND_RELEASE = frozenset({"files", "outputs", "checkpoint_files", "stdin", "gpu_indexes", "home_cwd", "job_commands"})

Rule = Callable[[Any], Iterable[str]]  # from the value of a field to names of features

_IN_COMMAND = {
    "P2P_OUTPUT_DIR": "outputs",
    "P2P_CHECKPOINT_DIR": "checkpoint_files",
    "p2p-call": "job_commands",
    "p2p-engine": "job_commands",
    "p2p-python": "job_commands",
}
_MENTION = re.compile("|".join(_IN_COMMAND))


def programs(command: Sequence[str]) -> list[int]:
    """The positions of programs in a command: the first word, and the program that p2p-call or p2p-engine starts."""
    inner = command.index("--") + 1 if command[0] == "p2p-engine" and "--" in command else int(command[0] == "p2p-call")
    return [0, inner] if 0 < inner < len(command) else [0]


def of_command(command: Sequence[str]) -> set[str]:
    """The features that a command line mentions. What its program reads from the environment cannot be known."""
    text = " ".join(command)
    needed = {_IN_COMMAND[word] for word in _MENTION.findall(text)}
    if "~" in text and any(command[at].startswith("~") for at in programs(command)):
        needed.add("home_program")
    return needed


def _needs(name: str, when: Callable[[Any], bool] = bool) -> Rule:
    return lambda value: (name,) if when(value) else ()


def _has_paths(outputs: Sequence[Any]) -> bool:
    """Whether `outputs` is the submitted field. In a job's record, the same key lists the published trees."""
    return any(isinstance(item, str) for item in outputs)


# One entry for each field of `JobSpec`, and for those of `Requires` as ``requires.NAME``. A rule is called unless the
# value is None. An entry of None means that a job with this field runs correctly on every release.
NEEDS: dict[str, Rule | None] = {
    "command": of_command,
    "working_dir": _needs("files"),
    "setup": _needs("files"),
    "inputs": _needs("files"),
    "links": _needs("links"),
    "not_sent": None,  # only explains a failure; clients omit it while a voter does not know it
    "stdin": _needs("stdin", lambda text: True),
    "cuda_devices": _needs("gpu_indexes", lambda value: value == "index"),
    "cwd": _needs("home_cwd", lambda path: path.startswith("~")),
    "checkpoints": _needs("checkpoint_files"),  # not submitted: the files that an earlier attempt has saved
    "outputs": _needs("snapshots", _has_paths),
    "output_paths": _needs("snapshots"),  # not submitted: the name of `outputs` once the job is stored
    "snapshots": _needs("snapshots"),  # not submitted: the snapshots that earlier attempts have taken
    "folder": None,  # the first release creates a folder anyway
    "signal": None,  # the first release always signals the whole process group
    "user": None,  # only displayed
    "lost_after_seconds": None,  # only the leader reads it
    # Every release knows these.
    **dict.fromkeys((
        "kind", "params", "requires", "priority", "group", "timeout_seconds", "max_attempts", "retry_backoff_seconds",
        "depends_on", "unique_key", "not_before", "nodes", "env", "grace_seconds", "fence", "preemptible",
        "no_retry_exit_codes", "array", "name",
        "requires.gpus", "requires.gpu_memory_mb", "requires.gpu_model", "requires.gpu_share", "requires.cpus",
        "requires.min_compute_capability", "requires.memory_mb", "requires.disk_mb", "requires.labels", "requires.node",
        "requires.not_labels", "requires.anti_affinity",
    )),
}  # fmt: skip
_RULES = [(*field.rpartition(".")[::2], rule) for field, rule in NEEDS.items() if rule is not None]


def needed_by(job: Mapping[str, Any]) -> frozenset[str]:
    """The features that a job needs. `job` holds its fields: as stored, as shown by the API, or as sent to a worker."""
    needed: set[str] = set()
    for parent, field, rule in _RULES:
        value = (job.get(parent) or {} if parent else job).get(field)
        if value is not None:
            needed.update(rule(value))
    return frozenset(needed)


def of_node(runner_fields: Collection[str]) -> frozenset[str]:
    """The features of a node of this build whose runner knows these fields of `StartSpec`."""
    return frozenset(
        name
        for name, feature in FEATURES.items()
        if feature.runner_field is None or feature.runner_field in runner_fields
    )


def beyond(level: int, features: Iterable[str]) -> list[str]:
    """Those of these features that a build of this level lacks."""
    return sorted(name for name in features if name in FEATURES and FEATURES[name].level > level)


def describe(name: str) -> str:
    """A feature in words. One that only a later build knows is shown by its name."""
    return FEATURES[name].description if name in FEATURES else name


def upgrade_first(name: str, voters: Iterable[str]) -> str:
    """The error for a request that needs a feature which these voters lack."""
    return (
        f"the cluster has no support for {describe(name)} until every voter is upgraded; "
        f"still on an older release: {shortened_list(voters)}"
    )
