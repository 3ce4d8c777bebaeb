"""Applies an image's configuration to the commands of a job, as ``docker run`` does. Pure.

A setup, ``exec``, ssh, shells, ``--torchrun`` and function calls also get the variables that the entry point sets.
"""

from __future__ import annotations

import json
import signal
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from coordination.jobs.values.image_paths import DOCKER, PLAIN, below
from p2p.features.containers.config import ImageConfig
from p2p.features.containers.engines import ContainerMount
from p2p.features.containers.in_image import activate
from p2p.features.containers.in_image.activate import ImageActivation
from p2p.features.containers.node_python import COMMANDS, NodePython
from p2p.worker.confinement.site import TMP
from p2p.worker.machine.job_environment import CALLS, ENGINE, INTERACTIVE


class AppliedImage(NamedTuple):
    """What a job gets from its image besides the files and ``ENV``. `directories.ImageDirectories` decides it."""

    mode: str = PLAIN
    config: ImageConfig = ImageConfig()
    folder: str = ""  # the job's, which has the copies, also for its setup
    home: str = ""  # of the image's user, if the job gets it
    mounts: Sequence[ContainerMount] = ()  # of private copies and inputs
    setup_mounts: Sequence[ContainerMount] = ()
    packages: str = ""  # see `packages.installed`

    @property
    def entrypoint(self) -> list[str]:
        return [*self.config.entrypoint] if self.mode == DOCKER else []

    @property
    def stop_signal(self) -> int:
        return signal.SIGTERM if self.mode == PLAIN else self.config.stop_signal

    def variables(self) -> dict[str, str]:
        """They override the image's, and the job's own override them."""
        if self.mode == PLAIN:
            return {}
        env = {name: self.config.env[name] for name in ("USER", "LOGNAME") if name in self.config.env}
        env |= {"HOME": self.home} if self.home else {}
        return env | ({"TINI_SUBREAPER": "1"} if self.entrypoint else {})  # tini warns unless it is process 1

    def with_packages(self, env: Mapping[str, str]) -> Mapping[str, str]:
        if not self.packages:
            return env
        others = env.get("PYTHONPATH", self.config.env.get("PYTHONPATH"))
        return {**env, "PYTHONPATH": ":".join(filter(None, [self.packages, others]))}

    def searched(self, work: str, shared: Sequence[str], *, is_writable: bool, with_tmp: bool = False) -> list[str]:
        """The directories whose new files would be lost. `is_writable` is about the image itself."""
        kept = [*shared, *(mount.target for mount in self.mounts if below(mount.source, work))]
        tops = [*("/", "/usr/src") * is_writable, *self.config.volumes, *(mount.target for mount in self.mounts)]
        tops += [TMP] if with_tmp and is_writable else []
        return [path for path in dict.fromkeys(tops) if not any(below(path, folder) for folder in kept)]

    def main_command(self, command: Sequence[str], python: NodePython, cwd: str) -> list[str]:
        if self.entrypoint and is_ours(command):
            return self._activated(command, python, cwd)
        return [*self.entrypoint, *command]

    def setup_command(self, command: Sequence[str], python: NodePython, line: str) -> list[str]:
        """`line` is the job's `setup`."""
        if self.mode == PLAIN and "pip" not in line:
            return [*command]
        user_base = None if self.mode == PLAIN else self.config.env.get("PYTHONUSERBASE", "")
        return self._activated(command, python, self.config.workdir, is_setup=True, user_base=user_base)

    def _activated(self, command: Sequence[str], python: NodePython, folder: str, **more: Any) -> list[str]:
        order = ImageActivation(self.entrypoint, folder, [*python.interpreter], COMMANDS, **more)
        return [*python.command(activate.__name__), json.dumps(order), *command]


def is_ours(command: Sequence[str]) -> bool:
    """Whether the command is one of the node's, which the entry point does not know."""
    return bool(command) and (command[0] in (CALLS, ENGINE) or INTERACTIVE in command)
