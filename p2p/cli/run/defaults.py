"""The preset of ``run``: the fields with which a job behaves like a command in a shell.

Each function looks at the user's settings, and returns the fields that they lack, with the line that tells the user
about them. The value ``none`` switches a default off.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

from coordination.jobs.limits import OWN_EXIT_CODES
from coordination.jobs.merging import OF_GPU, merged
from coordination.jobs.values.image_paths import DOCKER, follows_docker
from p2p.cli.client import CliClient
from p2p.cli.run import packages
from p2p.cli.submit.local_files import LocalFiles
from p2p.system.errors import CommandFailed

OFF = "none"
HOSTS_PACKAGES = "no environment file found, so the host's packages are used (--environment FILE)"
_MANAGERS = ("uv", "uvx", "conda", "mamba", "micromamba")  # they provide the environment themselves
Job = dict[str, Any]


class Default(NamedTuple):
    line: str | None = None
    fields: Mapping[str, Any] = MappingProxyType({})

    def under(self, job: Job) -> Job:
        return merged(self.fields, job)


def of_any_job(job: Job, client: CliClient, *, uploads: bool, is_first: bool = True) -> tuple[Job, list[str | None]]:
    """The job with the defaults that do not depend on the project's files, and their lines. A component after the first
    gets a GPU only on request, and the usual retries, because one failure of one copy would otherwise end the job. The
    first line is about the GPU, and the others are the same for every project."""
    gpu = resources(job, client) if is_first else Default()
    job = gpu.under(job)
    others = [cpus(job), gpu_names(job), retries(job)] if is_first else [gpu_names(job)]
    others += [hangs(job), routes(job), image(job, uploads=uploads)]
    return merged(*(default.fields for default in others), job), [default.line for default in (gpu, *others)]


def environment(job: Job, top: Path, start: Path) -> Default:
    command = job.get("command")
    if job.get("environment") or job.get("image") or not command or command[0] in _MANAGERS:
        return Default()
    if command[0] == "pixi" and list(command[1:2]) != ["run"]:
        return Default()
    files, place = LocalFiles(top), start.relative_to(top).as_posix()
    if job.get("setup"):
        return Default(packages.beside_setup(files, place, command, job["setup"]))
    choice = packages.choose(files, place, command)
    if choice is None:
        return Default(None if command[0] in ("poetry", "pixi") else HOSTS_PACKAGES)
    more = f"; for more, add --environment {choice.path} --setup '{choice.for_more}'" * bool(choice.for_more)
    return Default(f"{choice.line} (--environment FILE, or {OFF}){more}", {"environment": choice.path})


def runs_as_docker(job: Job) -> bool:
    return bool(job.get("image")) and follows_docker(job.get("image_mode", DOCKER))


def image(job: Job, *, uploads: bool) -> Default:
    if not runs_as_docker(job):
        return Default()
    project = "; the project's files are added to its working directory, and replace those of the same name" * uploads
    return Default(f"the image runs as with docker run (--image-mode MODE){project}", {"image_mode": DOCKER})


def outputs(job: Job, where: str) -> Default:
    if job.get("outputs"):
        return Default()
    line = f"files that the program writes {where} are kept and brought back (--output PATH, or {OFF})"
    return Default(line, {"outputs": ["."]})


def resources(job: Job, client: CliClient) -> Default:
    """A program that finds no GPU trains on the CPU without an error, so a job gets one if the cluster has any.
    Copies of a component get none, because clients would take the GPU that their server needs."""
    if "kind" in job or _required(job, "gpus") is not None or not _wants_gpu(job, client):
        return Default()
    if "component" in job and "array" in job and not _describes_gpu(job):
        return Default("only components with `gpus` get a GPU")
    return Default("1 GPU (--gpus N, or 0)", {"requires": {"gpus": 1}})


def cpus(job: Job) -> Default:
    is_chosen = _required(job, "cpus") is not None or "kind" in job
    return Default(None if is_chosen else "1 CPU reserved, and all usable (--cpus N)")


def routes(job: Job) -> Default:
    if _required(job, "routes") or (job.get("nodes") or 1) == 1:
        return Default()
    line = "it starts only on nodes that can connect to each other (--routes ignore)"
    return Default(line, {"requires": {"routes": "require"}})


def gpu_names(job: Job) -> Default:
    """Many programs accept only indexes. A node gives UUIDs anyway where an index might select the wrong GPU."""
    if "cuda_devices" in job or not (_required(job, "gpus") or "kind" in job):
        return Default()
    return Default("CUDA_VISIBLE_DEVICES has indexes where possible (--cuda-devices uuid)", {"cuda_devices": "index"})


def _required(job: Job, name: str) -> Any:
    return job.get("requires", {}).get(name)


def _describes_gpu(job: Job) -> bool:
    return any(_required(job, name) for name in OF_GPU)


def _wants_gpu(job: Job, client: CliClient) -> bool:
    if _describes_gpu(job):
        return True
    try:
        gpus = client.get("/gpus")["gpus"]
    except CommandFailed:
        return False
    only = _required(job, "node")
    nodes = {gpu["node"] for gpu in gpus if gpu["state"] != "unhealthy" and only in (None, gpu["node"])}
    return len(nodes.difference(_required(job, "not_nodes") or ())) >= (job.get("nodes") or 1)


def retries(job: Job) -> Default:
    """The leader takes the range of 0.6.0 beside `restart_crashes` for a default, and a user who lists it means it."""
    if any(map(job.get, ("max_attempts", "service", "interactive"))) or "restart_crashes" in job:
        return Default()
    if OWN_EXIT_CODES in job.get("no_retry_exit_codes", ()):
        return Default()
    when = "" if job.get("resume_with") else " after 30 s with changed files"
    line = f"retried if its host is lost, or if the program fails{when} (--max-attempts N retries any failure)"
    return Default(line, {"restart_crashes": True})


def hangs(job: Job) -> Default:
    is_chosen = any(map(job.get, ("on_hang", "service", "interactive")))
    return Default(None if is_chosen else "restarted if it hangs and has a snapshot (--on-hang warn)")
