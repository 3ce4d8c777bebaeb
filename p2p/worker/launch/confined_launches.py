"""The command lines, variables and policies with which confined jobs and their builds start."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from p2p.job_folder.folder_layout import CHECKPOINTS, OUTPUTS
from p2p.job_folder.folder_paths import FolderView
from p2p.runner.confinement.policy import ConfinementPolicy
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement import host, variables
from p2p.worker.folders import overlays
from p2p.worker.launch import user_processes


class ConfinedLaunch(NamedTuple):
    """The process that starts it must provide the `link` of its policy."""

    argv: list[str]
    env: Mapping[str, str]
    cwd: str
    policy: ConfinementPolicy


def of_job(
    job: LocalJob,
    command: Sequence[str],
    env: Mapping[str, str],
    cwd: str,
    view: FolderView | None,
    *,
    is_runner_current: bool,
) -> ConfinedLaunch:
    """The runner confines the process itself, unless mounts come first, which Landlock would forbid, or it is of
    another release, which would skip parts of the policy."""
    assert job.confinement is not None, "a node without it starts no confined job"
    folders = [f"{job.directory}/{name}" for name in (OUTPUTS, CHECKPOINTS) if job.spec.folder]
    policy = _policy(job, job.directory if view is None else view.paths[0])
    has_mounts, for_link = (
        bool(job.launch.mounts) or view is not None,
        ConfinementPolicy(abi=policy["abi"], is_in_command=True),
    )
    if not has_mounts:
        policy["handed_over"] = folders
        if is_runner_current:
            return ConfinedLaunch([*command], env, cwd, policy)
    argv = host.launch_command(policy, cwd, command, has_door=True)
    if not has_mounts:
        return ConfinedLaunch(argv, variables.disguised(env), "/", for_link)
    argv, env = overlays.command_line(job.launch.mounts, "/", argv, view, runs_script=True), variables.disguised(env)
    if job.user is not None:
        argv = user_processes.command_line(job.user, [job.directory, *folders], "/", argv)
        env = user_processes.disguised(env) | variables.libraries()
    return ConfinedLaunch(argv, env, "/", for_link)


def beside(job: LocalJob, command: Sequence[str], env: Mapping[str, str], cwd: str) -> tuple[list[str], dict[str, str]]:
    """The command line and variables of a program that runs for the job before it starts, such as its setup."""
    argv = host.launch_command(_policy(job, job.directory), cwd, command)
    if job.launch.mounts:
        argv = overlays.command_line(job.launch.mounts, "/", argv, runs_script=True)
    return argv, variables.disguised(env)


def own_variables(job: LocalJob) -> Mapping[str, str]:
    """A container has a home and a ``/tmp`` of its own."""
    assert job.confinement is not None, "a node without it starts no confined job"
    return job.confinement.variables(_seen_at(job)) if job.launch.container is None else {}


def _policy(job: LocalJob, directory: str) -> ConfinementPolicy:
    assert job.confinement is not None, "a node without it starts no confined job"
    return job.confinement.site.policy(job.confinement, directory, has_gpus=bool(job.gpus), seen_at=_seen_at(job))


def _seen_at(job: LocalJob) -> Sequence[str]:
    return () if job.launch.view is None else (*job.launch.view.paths, job.directory)
