"""Decides what a job's container gets (folders, variables, GPUs), and builds the command line of its keeper."""

from __future__ import annotations

import getpass
import json
import os
import re
import secrets
import stat
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from coordination.jobs.values.images import PASSWORD
from p2p.features.containers import node_python
from p2p.features.containers.engines import APPTAINER, Container, Engine, Mount
from p2p.features.containers.node_python import NodePython
from p2p.runner.containers import init, keeper, record
from p2p.runner.containers.keeper import Plan
from p2p.startup import import_path
from p2p.system.job_user import JobUser, acting
from p2p.worker.folder_paths import View
from p2p.worker.job_spec import ClaimedSpec

LEFTOVER_SECONDS = 5.0  # as in the runner
# The runner enforces a job's memory limit. The engine's limit is this much higher, and catches what polling misses.
MEMORY_MARGIN_MB = 64
USER_BASE = ".local"  # in the working directory: where pip installs during a setup, because the image is read-only
# The node's variables that describe the machine's network. All others describe software that the image replaces.
_OF_MACHINE = re.compile(r"(NCCL|GLOO|UCX|FI)_|(TZ|PYTHONUNBUFFERED|\w+_NUM_THREADS|(?i:(https?|no|all)_proxy))$")


class Runtime(NamedTuple):
    """What all containers of a node share."""

    engine: Engine
    python: NodePython
    commands: Path  # mounted at `node_python.COMMANDS`
    records: Path

    def mounts(self) -> list[Mount]:
        own = [Mount(folder, node_python.HOST + folder, writable=False) for folder in self.python.folders]
        return [*own, Mount(str(self.commands), node_python.COMMANDS, writable=False)]


class Image(NamedTuple):
    """A job's image, after the pull."""

    id: str  # changes whenever its content does
    source: str  # the image's reference in the engine's command
    runtime: Runtime
    shared: tuple[str, ...] = ()  # the host's paths that the job uses, apart from its folder


class Job(Protocol):
    """The part of `p2p.worker.allocations.LocalJob` that a container depends on."""

    id: str
    attempt: int
    spec: ClaimedSpec
    directory: str
    user: JobUser | None
    gpus: tuple[str, ...]
    image: Image | None
    view: View | None


class Launch(NamedTuple):
    argv: list[str]
    env: dict[str, str]
    container: str  # its name


def job_command(
    job: Job, command: Sequence[str], env: Mapping[str, str], cwd: str, *, own: Sequence[str], stdin: str, limit_mb: int
) -> Launch:
    """The attempt's main process. `own` are the folders that the runner creates."""
    grace, group = job.spec.grace_seconds, job.spec.signal == "group"
    more = {"own": own, "stdin": stdin, "signal_group": group, "leftover_seconds": min(grace, LEFTOVER_SECONDS)}
    return _launch(job, command, env, cwd, more, memory_mb=limit_mb and limit_mb + MEMORY_MARGIN_MB)


def side_command(
    job: Job, command: Sequence[str], env: Mapping[str, str], cwd: str | Path, *, limit_mb: int = 0
) -> tuple[list[str], dict[str, str]]:
    """The command line and environment that run `command` in the job's image, as the job's user, for `side_process`.

    Only `job.directory` and the job's links are writable, so that a change that would be lost fails instead. If the
    returned command is killed, the container's processes die with it, and the runner removes the container.
    """
    more = {"own": (), "prints_failure": True}
    launch = _launch(job, command, env, str(cwd), more, memory_mb=limit_mb, read_only=True)
    return launch.argv, launch.env


def _launch(
    job: Job, command: Sequence[str], env: Mapping[str, str], cwd: str, more: Mapping[str, Any], **settings: Any
) -> Launch:
    image = job.image
    assert image is not None, "the image is pulled first"
    runtime, engine = image.runtime, image.runtime.engine
    name = f"p2p-{re.sub(r'[^A-Za-z0-9.-]', '-', job.id)[:40]}-{job.attempt}-{secrets.token_hex(8)}"
    indexes = [index for index in env.get("P2P_GPU_INDEXES", "").split(",") if index]
    mounts = [*runtime.mounts(), *(Mount(path, path) for path in sorted({job.directory, *image.shared}))]
    mounts += [Mount(job.directory, path) for path in (job.view.paths if job.view is not None else ())]
    if ca := env.get("P2P_TLS_CA"):
        mounts.append(Mount(ca, ca, writable=False))
    container = Container(
        name, job.id, image.source, mounts, job.user, engine.gpus.options(job.gpus, indexes), **settings
    )
    plan = Plan(
        record=f"{runtime.records}/{name}{record.SUFFIX}",
        run=engine.run_command(container, [*runtime.python.command(init.__name__), name]),
        remove=engine.remove_command(name),
        cwd=cwd,
        uid=job.user.uid if job.user else os.getuid(),
        gid=job.user.gid if job.user else os.getgid(),
        images_home=engine.name != APPTAINER,
        has_memory_limit=bool(container.memory_mb and engine.limits_memory),
        **more,
    )
    inside = _renumbered(env, indexes) if engine.gpus.hides_others and indexes else env
    # The job's own P2P_ variables keep their names, because the runner recognizes the keeper by them.
    carried = {one if one.startswith("P2P_") else keeper.PREFIX + one: inside[one] for one in inside if one != PASSWORD}
    argv = [*import_path.isolated_command(keeper.__name__), json.dumps(plan._asdict()), *command]
    return Launch(argv, {**engine.env, **carried}, name)


def _renumbered(env: Mapping[str, str], indexes: Sequence[str]) -> dict[str, str]:
    """A container's GPUs are numbered from 0, in the order of the host's numbers."""
    numbers = ",".join(str(sorted(indexes, key=int).index(index)) for index in indexes)
    return {
        **env,
        **{name: numbers for name in ("P2P_GPU_INDEXES", "CUDA_VISIBLE_DEVICES") if env.get(name) == ",".join(indexes)},
    }


def base_environment(node: Mapping[str, str], user: JobUser | None, setup_folder: Path | None) -> dict[str, str]:
    """What a container gets in place of the environment that other jobs share. `setup_folder` is the working directory
    of a job with a setup."""
    env = {name: value for name, value in node.items() if _OF_MACHINE.match(name)}
    env["PATH"] = f"{init.IMAGE_PATH}:{node_python.COMMANDS}"
    with suppress(KeyError, OSError):  # the image rarely knows this user, and PyTorch asks for the name
        env["USER"] = env["LOGNAME"] = user.name if user else node.get("USER") or getpass.getuser()
    if setup_folder is not None:
        env["PYTHONUSERBASE"] = str(setup_folder / USER_BASE)
        env["PATH"] = f"{setup_folder / USER_BASE}/bin:{env['PATH']}"
    return env


def shared_paths(paths: Sequence[str], user: JobUser | None) -> tuple[str, ...]:
    """What to mount so that the container has those of these paths that exist on the host. Blocks."""
    with acting(user):
        there = [Path(os.path.normpath(path)) for path in paths if os.path.exists(path)]  # noqa: PTH110 - no EACCES
        if user is not None:
            there = [_not_replaceable(path.resolve(), user) for path in there]
    return tuple(str(path) for path in there if path != Path("/"))


def _not_replaceable(path: Path, user: JobUser) -> Path:
    """The path, or its highest ancestor that the user can change. The engine resolves a mount as root, so the user must
    not be able to replace a part of it with a link to a private directory."""
    for folder in reversed(path.parents):
        status = folder.stat()
        if status.st_uid == user.uid or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            return folder
    return path
