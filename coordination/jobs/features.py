"""What a job needs of a worker besides its resources. Pure.

A *feature* is a property of a worker, such as a container engine. Each worker advertises its features with its
capacity, `needed_by` derives those of a job, and placement gives a job only to a worker that has them all. The names
are stored in lanes and sent between nodes, so they never change.

Every node can run every job, so a field needs no feature of its own. An external worker (``POST /worker/claim``) knows
only the fields that are declared with `is_plain`, and those of the `BASIC` features that it lists. A job with any other
field needs a `NODE`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from coordination.jobs.fields import DECLARED, DEFAULTS, STORED, STORED_DEFAULTS
from coordination.jobs.values import choices
from coordination.releases import LEVEL, PREVIOUS_LEVEL

# The worker is a node. Under this name, a leader of 0.6.0 also finds it on every node and on no external worker.
NODE = "secrets"
EXTERNAL = "external_worker"
BASIC = {
    "checkpoint_files": "$P2P_CHECKPOINT_DIR",
    "files": "working directories and inputs",
    "gpu_indexes": "cuda_devices: index",
    "home_cwd": "~ in cwd",
    "job_commands": "p2p-call, p2p-engine and p2p-python",
    "outputs": "$P2P_OUTPUT_DIR",
    "stdin": "standard input",
}

ENGINE, ENGINE_GPUS = "container_engine", "container_gpus"
OF_MACHINE = {
    ENGINE: "a container engine (Docker, Podman or Apptainer)",
    ENGINE_GPUS: "a container engine that can pass GPUs (NVIDIA Container Toolkit)",
}

# No job waits for the following ones. The worker measures its routes to other nodes on request.
ROUTE_CHECKS = "route_checks"
# The worker can stop a job with the signal that a cancellation names.
STOP_SIGNALS = "stop_signals"
# The worker can confine a job. `coordination.scheduling.trust` decides which jobs need that.
CONFINE = "confine"
# With `CONFINE`: whether a confined job can reach all Unix sockets of its user.
OPEN_HOST, CLOSED_HOST = "open_host", "closed_host"
# The node, and its runner, can do all that this release adds.
CURRENT_NODE, CURRENT_RUNNER = f"node_{LEVEL}", f"runner_{LEVEL}"

# The leader grants these three, whatever a node advertises (`coordination.scheduling.trust`).
TAKES_MEMBERS, TAKES_UNTRUSTED_CODE, TRUSTED = "takes_members", "takes_untrusted_code", "trusted"

# By field. A lane lists them to show what kind of jobs it has (`coordination.queue.traits`), and every node has them.
TRAITS = {"publish": "publish_outputs", "interactive": "interactive", "service": "services", "slurm": "slurm"}

# Only a leader of 0.6.0 reads these. It gives a job only to a node that advertises the names of the job's fields.
PINS = "image_pins"
_FOR_0_6_0 = (
    "cache", "components", "confine_any", "environments", "gang_key", "grids", "hang_restarts", "home_program",
    "image_modes", "images", "job_sources", "late_inputs", "links", "lock_files", "metrics", "not_nodes", "notify",
    "own_restores", "publish_if", "resume_with", "routes", "shared_services", "snapshots", "stop_early", "trusted_only",
)  # fmt: skip

# The values that need no feature. An external worker reports no hang, so it can run a job that would be resumed.
_OTHER_FIELDS = {
    key: (None, STORED_DEFAULTS[key], DEFAULTS[name]) for key, name in STORED.items() if not DECLARED[name].is_plain
}
_BY_FIELD = {
    "working_dir": "files",
    "inputs": "files",
    "setup": "files",
    "stdin": "stdin",
    "cuda_devices": "gpu_indexes",
}
_IN_COMMAND = {
    "P2P_OUTPUT_DIR": "outputs",
    "P2P_CHECKPOINT_DIR": "checkpoint_files",
    "p2p-call": "job_commands",
    "p2p-engine": "job_commands",
    "p2p-python": "job_commands",
}
_MENTION = re.compile("|".join(_IN_COMMAND))


def of_node(*, has_current_runner: bool) -> frozenset[str]:
    """What a node advertises, whatever its machine. A leader of the previous release looks for its own level."""
    levels = [f"node_{PREVIOUS_LEVEL}", f"runner_{PREVIOUS_LEVEL}", CURRENT_NODE]
    features = frozenset([NODE, *BASIC, *TRAITS.values(), *levels, *_FOR_0_6_0])
    return features | {CURRENT_RUNNER} if has_current_runner else features


CURRENT = of_node(has_current_runner=True)


def is_outdated(advertised: Collection[str]) -> bool:
    """Whether a worker is a node that runs the previous release, or whose runner does."""
    return CURRENT_RUNNER not in advertised and EXTERNAL not in advertised


def needed_by(job: Mapping[str, Any]) -> frozenset[str]:
    """The features that a job needs. `job` holds its fields: as stored, as shown by the API, or as sent to a worker."""
    needed = of_command(job["command"]) if job.get("command") else set()
    used = [key for key in job.keys() & _OTHER_FIELDS.keys() if job[key] not in _OTHER_FIELDS[key]]
    needed.update(_BY_FIELD.get(key, NODE) for key in used)
    needed.update(TRAITS[key] for key in used if key in TRAITS)
    requires, inputs = job.get("requires") or {}, job.get("inputs") or {}
    if job.get("snapshots") or requires.get("routes") == "require" or any(map(_is_late, inputs.values())):
        needed.add(NODE)
    if job.get("checkpoints"):
        needed.add("checkpoint_files")
    if (job.get("cwd") or "").startswith("~"):
        needed.add("home_cwd")
    if "image" in used:
        needed.add(ENGINE_GPUS if requires.get("gpus") else ENGINE)
    if "trusted_only" in used:
        needed.add(TRUSTED)
    return frozenset(needed)


def of_command(command: Sequence[str]) -> set[str]:
    """The features that a command line mentions. What its program reads from the environment cannot be known."""
    text = " ".join(command)
    needed = set()
    for word in _MENTION.findall(text):
        needed.add(_IN_COMMAND[word])
    if "~" in text and any(command[at].startswith("~") for at in programs(command)):
        needed.add(NODE)
    if "p2pctl" in text and command[0].rpartition("/")[2] == "p2pctl":  # an untrusted node does not serve its jobs
        needed.add(TRUSTED)
    return needed


def programs(command: Sequence[str]) -> list[int]:
    """The positions of programs in a command: the first word, and the program that p2p-call or p2p-engine starts."""
    inner = command.index("--") + 1 if command[0] == "p2p-engine" and "--" in command else int(command[0] == "p2p-call")
    return [0, inner] if 0 < inner < len(command) else [0]


def _is_late(given: str | Mapping[str, Any]) -> bool:
    """Whether an input, as it is submitted or stored, is chosen when its job starts."""
    return choices.is_late(given) if isinstance(given, str) else "choice" in given
