"""Decides what a job's container gets (folders, variables, GPUs), and builds the command line of its keeper."""

from __future__ import annotations

import getpass
import json
import os
import re
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from coordination.jobs.values.image_paths import PLAIN
from coordination.jobs.values.images import PASSWORD
from coordination.jobs.values.kept_paths import NONE
from p2p.features.containers import confined, node_python
from p2p.features.containers.applied import AppliedImage
from p2p.features.containers.engines import APPTAINER, ContainerMount, ContainerSpec, Engine
from p2p.features.containers.node_python import NodePython
from p2p.job_folder.folder_layout import CHECKPOINTS, OUTPUTS, STDIN_FILE
from p2p.job_folder.image_layout import USER_BASE, program_folder
from p2p.runner.containers import hub_home, init, keeper, mount_points, record
from p2p.runner.containers.keeper import ContainerPlan
from p2p.startup import import_path
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.inputs import hub_caches

LEFTOVER_SECONDS = 5.0  # as in the runner
# The runner enforces a job's memory limit. The engine's limit is this much higher, and catches what polling misses.
MEMORY_MARGIN_MB = 64
CA_FILE = "/.p2p/ca.pem"
# The node's variables that describe the machine's network. All others describe software that the image replaces.
_OF_MACHINE = re.compile(r"(NCCL|GLOO|UCX|FI)_|(TZ|\w+_NUM_THREADS|(?i:(https?|no|all)_proxy))$")


class Runtime(NamedTuple):
    """What all containers of a node share."""

    engine: Engine
    python: NodePython
    commands: Path  # mounted at `node_python.COMMANDS`
    records: Path

    def mounts(self) -> list[ContainerMount]:
        own = [ContainerMount(folder, node_python.HOST + folder, writable=False) for folder in self.python.folders]
        return [*own, ContainerMount(str(self.commands), node_python.COMMANDS, writable=False)]


class Image(NamedTuple):
    """A job's image, after the pull. It is the job's `local_job.PulledImage`."""

    id: str  # changes whenever its content does
    source: str  # the image's reference in the engine's command
    runtime: Runtime
    of_host: tuple[ContainerMount, ...] = ()  # see `host_mounts`
    applied: AppliedImage = AppliedImage()

    @property
    def shared(self) -> tuple[str, ...]:
        return tuple(mount.target for mount in self.of_host)

    def mounts(self, job: LocalJob, copies: Sequence[ContainerMount]) -> list[ContainerMount]:
        own = sorted({ContainerMount(job.directory, job.directory), *self.of_host}, key=lambda mount: mount.target)
        views = (
            ContainerMount(job.directory, path)
            for path in (job.launch.view.paths if job.launch.view is not None else ())
        )
        return [*self.runtime.mounts(), *own, *views, *copies]

    def places_in_folder(self, job: LocalJob) -> list[str]:
        mounts = [mount[:2] for mount in self.mounts(job, self.applied.mounts)] + [("", CA_FILE)]
        points = [str(point) for _, point in mount_points.inner(mounts, job.directory)]
        return [*(mount.source for mount in self.applied.mounts), *points]

    @property
    def key(self) -> str:
        """Identifies what a setup runs in."""
        return self.id if self.applied.mode == PLAIN else f"{self.id} {self.applied.mode}"

    @property
    def default_command(self) -> Sequence[str]:
        return self.applied.config.cmd

    def base_environment(self, job: LocalJob, node: Mapping[str, str]) -> dict[str, str]:
        env = {name: value for name, value in node.items() if _OF_MACHINE.match(name)}
        env["PATH"] = f"{init.IMAGE_PATH}:{node_python.COMMANDS}"
        with suppress(KeyError, OSError):  # the image rarely knows this user, and PyTorch asks for the name
            env["USER"] = env["LOGNAME"] = job.user.name if job.user else node.get("USER") or getpass.getuser()
        env |= self.applied.variables()
        if job.spec.setup:
            env["PYTHONUSERBASE"] = str(job.work / USER_BASE)
            env["PATH"] = f"{job.work / USER_BASE}/bin:{env['PATH']}"
        return env

    def main_process(
        self, job: LocalJob, command: Sequence[str], env: Mapping[str, str], cwd: str, limit_mb: int
    ) -> ContainerLaunch:
        folder, applied, start = job.directory, self.applied, job.spec.image_start
        if start not in ("", "/"):
            cwd = program_folder(job.spec) or start
        is_writable = self.runtime.engine.name != APPTAINER
        more = {
            "own": (folder, f"{folder}/{OUTPUTS}", f"{folder}/{CHECKPOINTS}"),  # the runner creates them
            "stdin": "" if job.spec.stdin is None else f"{folder}/{STDIN_FILE}",
            "signal_group": job.spec.signal == "group",
            "leftover_seconds": min(job.spec.grace_seconds, LEFTOVER_SECONDS),
            "is_job": True,
            "stop_signal": applied.stop_signal,
            "has_entrypoint": bool(applied.entrypoint),
            "searched": applied.searched(
                str(job.work), self.shared, is_writable=is_writable, with_tmp=job.spec.is_like_shell
            ),
            "kept": [path for path in job.spec.output_paths if path.startswith("/")],
            "rescue": str(job.work) if start == "/" else "",
            "copies_unkept": job.spec.kept != NONE and not job.spec.recurring,
        }
        command = applied.main_command(command, self.runtime.python, cwd)
        models = str(hub_caches.cache_of_user(self.runtime.commands.parent, job))
        env = {hub_home.VARIABLE: models, **applied.with_packages(env), "PWD": cwd}
        return _launch(job, command, env, cwd, applied.mounts, more, memory_mb=limit_mb and limit_mb + MEMORY_MARGIN_MB)


def image_of(job: LocalJob) -> Image | None:
    """None unless the job has an image, and it is pulled."""
    return job.launch.container if isinstance(job.launch.container, Image) else None


class ContainerLaunch(NamedTuple):
    argv: list[str]
    env: dict[str, str]
    container: str  # its name


def side_command(
    job: LocalJob, command: Sequence[str], env: Mapping[str, str], cwd: str | Path, *, limit_mb: int, is_setup: bool
) -> tuple[list[str], dict[str, str]]:
    """The command line and environment that run `command` in the job's image, as the job's user, for `side_process`.

    Only `job.directory` and the job's links are writable, so that a change that would be lost fails instead. If the
    returned command is killed, the container's processes die with it, and the runner removes the container.
    Only a setup gets the image's home and entry point, because other commands may run beside the job.
    """
    image, more = image_of(job), {"own": (), "prints_failure": True}
    assert image is not None, "the image is pulled first"
    if is_setup:
        command = image.applied.setup_command(command, image.runtime.python, job.spec.setup or "")
    copies = image.applied.setup_mounts if is_setup else ()
    launch = _launch(job, command, env, str(cwd), copies, more, memory_mb=limit_mb, read_only=True)
    return launch.argv, launch.env


def _launch(
    job: LocalJob,
    command: Sequence[str],
    env: Mapping[str, str],
    cwd: str,
    copies: Sequence[ContainerMount],
    more: Mapping[str, Any],
    **settings: Any,
) -> ContainerLaunch:
    image = image_of(job)
    assert image is not None, "the image is pulled first"
    runtime, engine = image.runtime, image.runtime.engine
    name = f"p2p-{re.sub(r'[^A-Za-z0-9.-]', '-', job.id)[:40]}-{job.attempt}-{secrets.token_hex(8)}"
    indexes = [index for index in env.get("P2P_GPU_INDEXES", "").split(",") if index]
    mounts = image.mounts(job, copies)
    if ca := env.get("P2P_TLS_CA"):
        env = {**env, "P2P_TLS_CA": CA_FILE} if copies else env  # or its mount point could be among the job's files
        mounts.append(ContainerMount(ca, env["P2P_TLS_CA"], writable=False))
    if hub_home.VARIABLE in env:  # the path is computed, because a job can influence its variables
        models = str(hub_caches.cache_of_user(runtime.commands.parent, job).parent)
        mounts.append(ContainerMount(models, models))
    python, of_image = runtime.python, image.applied.config.env
    if job.spec.confined:
        python, added, options, fields = confined.of(job, engine, python, runtime.commands, of_image, mounts)
        mounts, settings, more = [*mounts, *added], {**settings, "confining": options}, {**more, **fields}
    mounts = sorted(mounts, key=lambda mount: mount.target.count("/"))  # Apptainer does not sort them
    container = ContainerSpec(
        name, job.id, image.source, mounts, job.user, engine.gpus.options(job.gpus, indexes), **settings
    )
    plan = ContainerPlan(
        record=f"{runtime.records}/{name}{record.SUFFIX}",
        run=engine.run_command(container, [*python.command(init.__name__), name]),
        remove=engine.remove_command(name),
        cwd=cwd,
        uid=job.user.uid if job.user else os.getuid(),
        gid=job.user.gid if job.user else os.getgid(),
        images_home=engine.name != APPTAINER,
        has_memory_limit=bool(container.memory_mb and engine.limits_memory),
        mounts=[(mount.source, mount.target) for mount in mounts] if copies else (),
        folder=image.applied.folder,
        **more,
    )
    inside = _renumbered(env, indexes) if engine.gpus.hides_others and indexes else env
    # The job's own P2P_ variables keep their names, because the runner recognizes the keeper by them.
    carried = {
        variable if variable.startswith("P2P_") else keeper.PREFIX + variable: inside[variable]
        for variable in inside
        if variable != PASSWORD
    }
    argv = [*import_path.isolated_command(keeper.__name__), json.dumps(plan._asdict()), *command]
    return ContainerLaunch(argv, {**engine.env, **carried}, name)


def _renumbered(env: Mapping[str, str], indexes: Sequence[str]) -> dict[str, str]:
    """A container's GPUs are numbered from 0, in the order of the host's numbers."""
    numbers = ",".join(str(sorted(indexes, key=int).index(index)) for index in indexes)
    return {
        **env,
        **{name: numbers for name in ("P2P_GPU_INDEXES", "CUDA_VISIBLE_DEVICES") if env.get(name) == ",".join(indexes)},
    }
