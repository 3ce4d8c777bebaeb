"""Joins the mounts of a running job, and then executes a command.

This file runs as a script with the job's environment, and as the job's user (`p2p.features.interactive.entrance`).
"""

from __future__ import annotations

import ctypes
import os
import sys
from pathlib import Path

NOT_RUNNABLE = 126


def main(pid: str, *command: str) -> int:
    """`pid` is the process whose mounts to join."""
    entries = (entry.partition(b"=") for entry in Path("/proc/self/environ").read_bytes().split(b"\0"))
    environment = {name: value for name, _, value in entries if name}  # Python adds LC_CTYPE to its own
    try:
        _join(pid)
    except OSError as error:
        sys.stderr.write(f"cannot enter the job's mounts: {error.strerror}\n")
        return NOT_RUNNABLE
    os.execve(command[0], command, environment)  # noqa: S606


def _join(pid: str) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    theirs = {kind: os.open(f"/proc/{pid}/ns/{kind}", os.O_RDONLY) for kind in ("user", "mnt")}
    differing = [fd for kind, fd in theirs.items() if os.fstat(fd).st_ino != os.stat(f"/proc/self/ns/{kind}").st_ino]  # noqa: PTH116
    for namespace in differing:
        if libc.setns(namespace, 0):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
