"""What a job needs of the software on a node, for clusters that run several releases during an upgrade. Pure.

A *feature* is something that not every release can do. Each worker advertises its features with its capacity,
`needed_by` derives those of a job from its fields, and placement gives a job only to a worker that has them all.

Most features are declared with their field in `JobSpec`. docs/internals/queue.md says how to add one.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from coordination.jobs.declaration import Feature, declarations
from coordination.jobs.fields import DEFAULTS
from coordination.jobs.job import JobSpec
from coordination.jobs.names import shortened_list
from coordination.jobs.requirements import Requires
from coordination.jobs.values import choices, environment_files


def _of_fields(model: type[JobSpec | Requires]) -> dict[str, tuple[Any, Feature]]:
    """The default and the feature of each field that has one, under each of its names."""
    return {
        key: (DEFAULTS[name] if model is JobSpec else model.model_fields[name].default, field.feature)
        for name, field in declarations(model).items()
        for key in (name, field.stored_as or name)
        if field.feature is not None
    }


_OF_JOB = _of_fields(JobSpec)
_OF_REQUIRES = _of_fields(Requires)
_OF_FIELDS = [feature for _, feature in (*_OF_JOB.values(), *_OF_REQUIRES.values())]
_OF_COMMANDS = [  # see `of_command`
    Feature("outputs", "$P2P_OUTPUT_DIR", level=6, all_voters=False),
    Feature("checkpoint_files", "$P2P_CHECKPOINT_DIR", level=6, all_voters=False),
    Feature("job_commands", "p2p-call, p2p-engine and p2p-python", level=6, all_voters=False),
    Feature("home_program", "~ in the path of the program", level=7, all_voters=False),
]
_LOCK_FILES = Feature("lock_files", "poetry.lock, pylock.toml, setup.py and other newer environment files", level=19)
LATE_INPUTS = Feature("late_inputs", "inputs that are chosen when a job starts", level=32)
_OF_SAVED_FILES = {"checkpoints": "checkpoint_files", "snapshots": "snapshots"}  # by key: what earlier attempts saved
FEATURES = {feature.name: feature for feature in (*_OF_FIELDS, *_OF_COMMANDS, _LOCK_FILES, LATE_INPUTS)}

# Advertised like a feature, but no job waits for it: a gang gets a key only if all its members can use one.
GANG_KEY = "gang_key"
# Likewise: the worker measures its routes to other nodes on request.
ROUTE_CHECKS = "route_checks"
# Likewise: the worker stops a cancelled job with the signal that its user has chosen.
STOP_SIGNALS = "stop_signals"
# Likewise: the worker has an engine, keeps to the image that a tag was first resolved to, and checks tags on request.
PINS = "image_pins"
# Likewise: the worker can confine a job. `coordination.scheduling.trust` decides which jobs need that.
CONFINE = "confine"
CONFINE_ANY = "confine_any"  # the feature of the field `confine`: the worker follows `confined_because`
# With `CONFINE`: whether a confined job can reach all Unix sockets of its user. Releases up to 0.4.0 advertise neither.
OPEN_HOST = "open_host"
CLOSED_HOST = "closed_host"
# Added to the features of a worker that claims jobs through the HTTP API. Upgrading the cluster does not change it.
EXTERNAL = "external_worker"

# The leader grants these three, whatever a node advertises (`coordination.scheduling.trust`).
TAKES_MEMBERS, TRUSTED = "takes_members", "trusted"
NO_WAY_OUT = "no_way_out"

# Advertised like features, but they depend on the machine, so no upgrade provides them.
ENGINE, ENGINE_GPUS = "container_engine", "container_gpus"
OF_MACHINE = {
    ENGINE: "a container engine (Docker, Podman or Apptainer)",
    ENGINE_GPUS: "a container engine that can pass GPUs (NVIDIA Container Toolkit)",
}

# The first two releases advertise no features, so theirs are listed here.
FIRST_RELEASE: frozenset[str] = frozenset()
SECOND_RELEASE = frozenset({"files", "outputs", "checkpoint_files", "stdin", "gpu_indexes", "home_cwd", "job_commands"})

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
    needed = set()
    for word in _MENTION.findall(text):
        needed.add(_IN_COMMAND[word])
    if "~" in text and any(command[at].startswith("~") for at in programs(command)):
        needed.add("home_program")
    if "p2pctl" in text and command[0].rpartition("/")[2] == "p2pctl":  # an untrusted node does not serve its jobs
        needed.add(TRUSTED)
    return needed


def needed_by(job: Mapping[str, Any]) -> frozenset[str]:
    """The features that a job needs. `job` holds its fields: as stored, as shown by the API, or as sent to a worker."""
    needed = of_command(job["command"]) if job.get("command") else set()
    for key, name in _OF_SAVED_FILES.items():
        if job.get(key):
            needed.add(name)
    requires = job.get("requires") or {}
    for values, fields in ((job, _OF_JOB), (requires, _OF_REQUIRES)):
        for key, value in values.items():
            if key in fields and value is not None:
                default, feature = fields[key]
                if feature.when(value) if feature.when else value != default:
                    needed.add(feature.name)
    if "environments" in needed and environment_files.is_newer(job.get("environment") or ""):
        needed.add(_LOCK_FILES.name)
    if "files" in needed and any(map(_is_late, (job.get("inputs") or {}).values())):
        needed.add(LATE_INPUTS.name)
    if "images" in needed:
        needed.add(ENGINE_GPUS if requires.get("gpus") else ENGINE)
    if "trusted_only" in needed:
        needed.add(TRUSTED)
    return frozenset(needed)


def _is_late(given: str | Mapping[str, Any]) -> bool:
    """Whether an input, as it is submitted or stored, is chosen when its job starts."""
    return choices.is_late(given) if isinstance(given, str) else "choice" in given


def of_node(runner_fields: Collection[str]) -> frozenset[str]:
    """The features of a node of this build whose runner knows these fields of `StartSpec`."""
    return frozenset(
        name
        for name, feature in FEATURES.items()
        if feature.runner_field is None or feature.runner_field in runner_fields
    ) | {GANG_KEY}


def lacks_only_runner(name: str, advertised: Collection[str]) -> bool:
    """Whether a node's build has a feature that it does not advertise, because an old runner still runs its jobs."""
    feature = FEATURES.get(name)
    if feature is None or feature.runner_field is None or EXTERNAL in advertised:
        return False
    return bool(beyond(feature.level - 1, advertised))


def knows_confinement(advertised: Collection[str]) -> bool:
    """Whether a node's release confines jobs on a machine that allows it."""
    return "trusted_only" in advertised and EXTERNAL not in advertised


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
