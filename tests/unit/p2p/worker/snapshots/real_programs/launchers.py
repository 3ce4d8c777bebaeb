"""Commands that start a program and wait for it. Each fails or hangs if it notices that a process was paused."""

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

NONE, DEBUGGER = "none", "gdb"
NEED_ROOT = ("su", "runuser")
EPOLL_SCRIPT = Path(__file__).with_name("epoll_launcher.py")
_JOB_CONTROL = 'set -m; "$@"; exit $?'
_TRAP = """trap 'kill "$program"; exit 0' CONT; "$@" & program=$!; wait "$program" """
_GDB = ["gdb", "-nx", "--readnever", "-batch-silent", "-return-child-result", "-iex", "set auto-load off"]

LAUNCHERS = {
    NONE: lambda command: command,
    "job control": lambda command: ["bash", "-c", _JOB_CONTROL, "bash", *command],
    "trap": lambda command: ["bash", "-c", _TRAP, "bash", *command],
    "script": lambda command: ["script", "-qec", shlex.join(command), os.devnull],
    "su": lambda command: ["su", "root", "-s", "/bin/sh", "-c", shlex.join(command)],
    "runuser": lambda command: ["/sbin/runuser", "-u", "root", "--", *command],
    DEBUGGER: lambda command: [*_GDB, "-ex", "handle SIGTERM nostop noprint", "-ex", "run", "--args", *command],
    "epoll": lambda command: [sys.executable, "-S", str(EPOLL_SCRIPT), *command],
}


def launched(launcher, command):
    """An ordinary user would need a password for some launchers, and starts the program directly."""
    return command if launcher in NEED_ROOT and os.geteuid() else LAUNCHERS[launcher](command)
