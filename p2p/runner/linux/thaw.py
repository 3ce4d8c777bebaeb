"""Ends the pauses that `p2p.runner.pauses.freezer` has begun in a job's cgroup.

As a program, it ends one pause at its deadline, or when its standard input closes because the node has died. It imports
little, so that it starts quickly.
"""

from __future__ import annotations

import os
import select
import sys
import time

_PREFIX = "pause-"
ROUNDS = 3  # a process that has been thawed may fork before it is moved


def name_for(deadline: float) -> str:
    """The name of the group of a pause that must end at this monotonic time."""
    return f"{_PREFIX}{int(deadline * 1e6)}"


def is_pause(name: str) -> bool:
    return name.startswith(_PREFIX) and name.removeprefix(_PREFIX).isdecimal()


def thaw_all(job_group: str, due_by: float = float("inf")) -> None:
    for group in _subgroups(job_group):
        if is_pause(os.path.basename(group)) and _deadline(group) <= due_by:
            thaw(group)


def thaw(group: str) -> None:
    """Moves the processes back to the job's group, which resumes them there, and removes the group of the pause."""
    job_group = os.path.dirname(group)
    for _ in range(ROUNDS):
        for own in _subgroups(group):
            for listing in ("cgroup.procs", "cgroup.threads"):  # the first omits a process whose main thread has exited
                for pid in _read(f"{own}/{listing}").split():
                    _write(f"{job_group}/cgroup.procs", pid)
            _remove(own)
        _write(f"{group}/cgroup.freeze", "0")  # for a process that could not be moved, or arrives late
        if _remove(group):
            return


def _deadline(group: str) -> float:
    return int(group.rpartition(_PREFIX)[2]) / 1e6


def _subgroups(group: str) -> list[str]:
    try:
        with os.scandir(group) as entries:
            return [entry.path for entry in entries if entry.is_dir()]
    except OSError:
        return []


def _read(path: str) -> str:
    try:
        with open(path, encoding="ascii") as file:
            return file.read()
    except OSError:
        return ""


def _write(path: str, text: str) -> None:
    try:
        with open(path, "wb", buffering=0) as file:
            file.write(text.encode())
    except OSError:  # the process has exited, or another thaw has removed the group
        return


def _remove(group: str) -> bool:
    try:
        os.rmdir(group)
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return True


if __name__ == "__main__":
    select.select([sys.stdin], [], [], max(_deadline(sys.argv[1]) - time.monotonic(), 0.0))
    thaw(sys.argv[1])
