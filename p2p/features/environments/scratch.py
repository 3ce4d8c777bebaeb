"""A directory of the node in which programs run as they would in a job: as its user, and in its image."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from p2p.features.containers.launch import side_command
from p2p.job_folder.small_files import last_bytes
from p2p.runner import line_buffering
from p2p.runner.leftovers.record import STOPPED
from p2p.worker import side_process, uv_guard
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement import variables
from p2p.worker.folders import overlays
from p2p.worker.launch import confined_launches, user_processes

LOG = "log"
# A build's path is replaced by a job's in binary files too, so it must be at least as long. With this width, the first
# line of a script in its environment stays below the 127 bytes that old kernels allow.
PATH_WIDTH = 100
TRACER_MB = 16
LAST_LINES_BYTES = 4_096
# The other P2P_ variables are specific to an attempt, and a result is shared. Without the credential of the first job,
# p2pctl would fall back on the login of the node's user.
_OF_NODE = ("P2P_NODE_ID", "P2P_URL", "P2P_TLS_CA", "P2P_TOKEN", "P2P_SECRETS", "P2P_INPUT_DIR", uv_guard.VARIABLE)


class Scratch:
    """`job` is a copy of the given one, with a directory below `folder`. Output goes to the file `LOG` in `folder`."""

    def __init__(self, job: LocalJob, folder: Path) -> None:
        self._folder = folder
        width = max(PATH_WIDTH, len(os.fsencode(job.work)) + 16)
        padding = "_" * max(width - len(os.fsencode(folder / "work")) - 1, 1)
        launch = replace(job.launch, mounts=[], variables={}, command=None, view=None)
        self.job = replace(job, directory=str(folder / padding), launch=launch)

    def make_folder(self) -> None:
        """Blocks."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        if self.job.user is not None:
            self._folder.chmod(0o711)
        self.job.make_folder()

    def stopped_processes(self) -> list[str]:
        """The names of the processes that the last script has left in the background. Blocks."""
        lines = last_bytes(self._folder / LOG, LAST_LINES_BYTES).decode(errors="replace").splitlines()
        return list(dict.fromkeys(line.partition(STOPPED)[2] for line in lines if STOPPED in line))

    async def execute(
        self,
        command: Sequence[str],
        env: Mapping[str, str],
        *,
        seconds: float | None,
        wrapper: Sequence[str] = (),
        memory_mb: int = 0,
    ) -> int:
        """Only a recipe's script has a `wrapper`. Returns and raises as `side_process.run` does."""
        job, work = self.job, str(self.job.work)
        env, cwd = {**env, "PWD": work}, job.work if job.user is None else self._folder
        secrets = job.secrets_in(env)  # before a launcher renames the variables
        if wrapper and job.launch.container is None:
            env |= line_buffering.variables(env)
        if job.launch.container is not None:
            command, env = side_command(job, command, env, work, limit_mb=memory_mb, is_setup=bool(wrapper))
            # The wrapper would run as root in the job user's folder. The engine enforces the memory limit.
            command, memory_mb = [*wrapper, *command] if job.user is None else command, 0
            if job.spec.confined:  # the wrapper starts among the job's files
                env = {name: env[name] for name in env if name != "LD_LIBRARY_PATH"} | variables.libraries()
        elif job.spec.confined:
            (command, env), cwd = confined_launches.beside(job, [*wrapper, *command], env, work), Path("/")
        elif job.user is not None:
            command = user_processes.command_line(job.user, (), work, [*wrapper, *command])
            env = user_processes.disguised(env)
        elif job.launch.mounts:
            command = overlays.command_line(job.launch.mounts, work, [*wrapper, *command])
        else:
            command = [*wrapper, *command]
        if wrapper and job.launch.container is None:  # an engine has helpers, so the container's keeper names them
            env = {**env, side_process.NAMES_LEFTOVERS: "1"}
        return await side_process.run(
            command,
            env=env,
            cwd=cwd,
            log=self._folder / LOG,
            seconds=seconds,
            secrets=secrets,
            memory_mb=memory_mb and memory_mb + TRACER_MB,
        )


def shared_variables(env: Mapping[str, str]) -> dict[str, str]:
    """Those of a job's variables that work for other jobs may see."""
    return {name: value for name, value in env.items() if not name.startswith("P2P_") or name in _OF_NODE}
