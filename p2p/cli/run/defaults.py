"""Fills in the flags that the user left out, so that a job behaves like a command in a shell.

Each function sets flags, and returns the line that tells the user about it. The value ``none`` switches a default off.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from coordination.jobs.limits import OWN_EXIT_CODES
from coordination.jobs.values.image_paths import DOCKER, follows_docker
from p2p.cli import units
from p2p.cli.client import CliClient
from p2p.cli.run import packages
from p2p.cli.submit.local_files import LocalFiles
from p2p.system.errors import CommandFailed

OFF = "none"
HOSTS_PACKAGES = "no environment file found, so the host's packages are used (--environment FILE)"
_MANAGERS = ("uv", "uvx", "conda", "mamba", "micromamba")  # they provide the environment themselves
Flags = dict[str, Any]


def of_any_job(
    flags: Flags, client: CliClient, *, uploads: bool, is_first: bool = True, is_component: bool = False
) -> list[str | None]:
    """The defaults that do not depend on the project's files. A component after the first gets a GPU only on request,
    and the usual retries, because one failure of one copy would otherwise end the job. The first line is about
    the GPU, and the others are the same for every project."""
    lines = [resources(flags, client, is_component=is_component) if is_first else None]
    lines += [cpus(flags) if is_first else None]
    lines += [gpu_names(flags), retries(flags) if is_first else None, hangs(flags), routes(flags)]
    return [*lines, image(flags, uploads=uploads)]


def environment(flags: Flags, command: Sequence[str], top: Path, start: Path) -> str | None:
    given = flags["environment"]
    if given == OFF:
        flags["environment"] = None
    if given or flags["image"] or not command or command[0] in _MANAGERS:
        return None
    if command[0] == "pixi" and list(command[1:2]) != ["run"]:
        return None
    files, place = LocalFiles(top), start.relative_to(top).as_posix()
    if flags["setup"]:
        return packages.beside_setup(files, place, command, flags["setup"])
    choice = packages.choose(files, place, command)
    if choice is None and command[0] in ("poetry", "pixi"):
        return None
    if choice is None:
        return HOSTS_PACKAGES
    flags["environment"] = choice.path
    more = f"; for more, add --environment {choice.path} --setup '{choice.for_more}'" * bool(choice.for_more)
    return f"{choice.line} (--environment FILE, or {OFF}){more}"


def image(flags: Flags, *, uploads: bool) -> str | None:
    flags["image-mode"] = flags["image-mode"] or (DOCKER if flags["image"] else None)
    if not (flags["image"] and follows_docker(flags["image-mode"])):
        return None
    project = "; the project's files are added to its working directory, and replace those of the same name" * uploads
    return f"the image runs as with docker run (--image-mode MODE){project}"


def outputs(flags: Flags, where: str) -> str | None:
    if flags["output"]:
        return None
    flags["output"] = ["."]
    return f"files that the program writes {where} are kept and brought back (--output PATH, or {OFF})"


def resources(flags: Flags, client: CliClient, *, is_component: bool = False) -> str | None:
    """A program that finds no GPU trains on the CPU without an error, so a job gets one if the cluster has any.
    Copies of a component get none, because clients would take the GPU that their server needs."""
    if flags["kind"] or flags["gpus"] is not None or not _wants_gpu(flags, client):
        return None
    if is_component and flags["array"] and not _describes_gpu(flags):
        return "only components with `gpus` get a GPU"
    flags["gpus"] = 1
    return "1 GPU (--gpus N, or 0)"


def cpus(flags: Flags) -> str | None:
    return "1 CPU reserved, and all usable (--cpus N)" if flags["cpus"] is None and not flags["kind"] else None


def routes(flags: Flags) -> str | None:
    if flags["routes"] or (flags["nodes"] or 1) == 1:
        return None
    flags["routes"] = "require"
    return "it starts only on nodes that can connect to each other (--routes ignore)"


def gpu_names(flags: Flags) -> str | None:
    """Many programs accept only indexes. A node gives UUIDs anyway where an index might select the wrong GPU."""
    if flags["cuda-devices"] or not (flags["gpus"] or flags["kind"]):
        return None
    flags["cuda-devices"] = "index"
    return "CUDA_VISIBLE_DEVICES has indexes where possible (--cuda-devices uuid)"


def _describes_gpu(flags: Flags) -> bool:
    return any(flags[name] for name in ("gpu-memory", "gpu-model", "gpu-share", "min-compute-capability"))


def _wants_gpu(flags: Flags, client: CliClient) -> bool:
    if _describes_gpu(flags):
        return True
    try:
        gpus = client.get("/gpus")["gpus"]
    except CommandFailed:
        return False
    nodes = {gpu["node"] for gpu in gpus if gpu["state"] != "unhealthy" and flags["node"] in (None, gpu["node"])}
    return len(nodes.difference(flags["not-node"] or ())) >= (flags["nodes"] or 1)


def retries(flags: Flags) -> str | None:
    """The leader takes the range of 0.6.0 beside `restart_crashes` for a default, and a user who lists it means it."""
    if any(flags[name] for name in ("max-attempts", "service", "interactive")):
        return None
    if OWN_EXIT_CODES in units.listed(flags["no-retry-on"] or []):
        return None
    flags["restart-crashes"] = True
    when = "" if flags["resume-with"] else " after 30 s with changed files"
    return f"retried if its host is lost, or if the program fails{when} (--max-attempts N retries any failure)"


def hangs(flags: Flags) -> str | None:
    if any(flags[name] for name in ("on-hang", "service", "interactive")):
        return None
    return "restarted if it hangs and has a snapshot (--on-hang warn)"
