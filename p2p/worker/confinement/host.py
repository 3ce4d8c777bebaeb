"""Finds out what this machine can enforce. Blocks."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence
from typing import NamedTuple

from p2p.runner.confinement import landlock, launcher
from p2p.runner.confinement.policy import ConfinementPolicy
from p2p.runner.confinement.private_mounts import TERMINALS
from p2p.system.job_user import JobUser

PROBE_SECONDS = 60.0
SHARED_MEMORY = "/dev/shm"  # noqa: S108


class ConfinementSupport(NamedTuple):
    abi: int = 0  # of Landlock
    has_mounts: bool = False  # see `private_mounts`
    problem: str = ""  # why it cannot confine at all

    @property
    def replaces_root(self) -> bool:
        """Landlock would forbid renames between folders, or let a job truncate any file."""
        return self.has_mounts and self.abi < landlock.TRUNCATION

    @property
    def covers_sockets(self) -> bool:
        return self.has_mounts and landlock.TRUNCATION <= self.abi < landlock.SOCKET_PATHS

    @property
    def hides(self) -> bool:
        return self.replaces_root or self.covers_sockets

    @property
    def is_open(self) -> bool:
        """Whether the best confinement that `examine` achieved leaves all Unix sockets of the job's user reachable."""
        return not self.problem and not self.has_mounts and self.abi < landlock.SOCKET_PATHS

    def policy(self, user: JobUser | None) -> ConfinementPolicy:
        """The keys that are the same for every job."""
        return ConfinementPolicy(
            abi=self.abi,
            has_own_root=self.replaces_root,
            needs_user_namespace=self.abi < landlock.RENAMES,
            user=ids(user),
        )


def examine(user: JobUser | None, *, most_abi: int = sys.maxsize) -> ConfinementSupport:
    """Confines a process, with as much as works. `most_abi` imitates an older kernel."""
    try:
        abi = min(landlock.version(), most_abi)
    except OSError as error:
        return ConfinementSupport(
            problem=f"it has no Landlock, which needs Linux 5.13 or newer with that module ({error.strerror})"
        )
    host, private = ConfinementSupport(abi, has_mounts=True), dict.fromkeys((SHARED_MEMORY, TERMINALS), "")
    if not (problem := _try(host.policy(user) | ConfinementPolicy(read=["/usr"], private=private))):
        return host
    if abi < landlock.RENAMES:
        return ConfinementSupport(problem=f"before Linux 5.19, confinement needs user namespaces, and {problem}")
    problem = _try(ConfinementSupport(abi).policy(user))
    return ConfinementSupport(problem=problem) if problem else ConfinementSupport(abi)


def ids(user: JobUser | None) -> tuple[int, ...]:
    return () if user is None else (user.uid, user.gid, *user.groups)


def launch_command(policy: ConfinementPolicy, cwd: str, command: Sequence[str], *, has_door: bool = False) -> list[str]:
    order = json.dumps({"policy": policy, "cwd": cwd, "has_door": has_door})
    return [sys.executable, "-I", "-S", launcher.__file__, order, *command]


def _try(policy: ConfinementPolicy) -> str:
    command, null = launch_command(policy, "/", ()), subprocess.DEVNULL
    try:
        done = subprocess.run(command, stdin=null, capture_output=True, check=False, timeout=PROBE_SECONDS)
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"the test of confinement failed with {type(error).__name__}"
    last_line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    return f"the test of confinement failed ({last_line or done.returncode})" if done.returncode else ""
