"""Starts a setup, or a command such as ``p2p-engine``, in the environment that the image's ENTRYPOINT activates.

Such a command cannot simply be the entry point's arguments: the entry point may be a program, or may change to a user
who cannot enter the job's folder. Its launcher therefore runs a program that prints its variables. The first argument
is an `ImageActivation` as JSON, and the others are the command.
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from p2p.features.containers.in_image import packages
from p2p.runner.containers import entry_points
from p2p.runner.linux import processes
from p2p.system.exit_codes import of_failed_start

MARK = b"\0p2p-variables\0"
_PRINT = (
    f"import sys; text = open('/proc/self/environ', 'rb').read().hex(); sys.stdout.buffer.write({MARK!r}); print(text)"
)


class ImageActivation(NamedTuple):
    entrypoint: list[str]
    folder: str  # where the entry point expects to start
    python: list[str]  # the node's
    commands: str  # the folder of ``p2p-engine`` and the like
    is_setup: bool = False
    user_base: str | None = None  # for `packages.prepare`


def main() -> int:
    order, command, env = ImageActivation(*json.loads(sys.argv[1])), sys.argv[2:], processes.initial_environment()
    folder = order.folder if os.access(order.folder, os.X_OK) else "."
    launcher, program = entry_points.split(order.entrypoint, env["PATH"], folder)
    if launcher:
        env = _activated(launcher, order, env, folder)
    if program and command[0] == "p2p-engine" and "--" in command:
        at = command.index("--") + 1
        command[at:at] = program
    elif program:
        _say(f"{shlex.join(program)}, which the image's ENTRYPOINT starts, is not run for this command")
    if order.commands not in env.get("PATH", "").split(":"):  # a login shell resets it
        env["PATH"] = f"{env.get('PATH', os.defpath)}:{order.commands}"
    if order.is_setup:
        env = packages.prepare(env, order.user_base)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, env)  # noqa: S606 - this is the job
    except OSError as error:
        _say(f"cannot run {command[0]!r}: {error.strerror}")
        return of_failed_start(error)


def _activated(launcher: list[str], order: ImageActivation, env: dict[str, str], folder: str) -> dict[str, str]:
    """The output is a file, because a daemon that the launcher starts would keep a pipe open."""
    with tempfile.TemporaryFile() as output:
        try:
            command = [*launcher, *order.python, "-I", "-S", "-c", _PRINT]
            subprocess.run(command, env=env, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, check=False)
        except OSError as error:
            _say(f"cannot run {launcher[0]!r}: {error.strerror}")
        before, _, rest = Path(f"/proc/self/fd/{output.fileno()}").read_bytes().partition(MARK)
    text, _, after = rest.partition(b"\n")
    os.write(1, before + after)
    if not text:
        _say(f"the image's ENTRYPOINT {shlex.join(launcher)} has failed, so its environment is not activated")
        return env
    entries = (os.fsdecode(entry).partition("=") for entry in bytes.fromhex(text.decode()).split(b"\0"))
    own = {name: value for name, value in env.items() if name.startswith("P2P_") or name in ("PWD", "PYTHONUSERBASE")}
    return {name: value for name, _, value in entries if name} | own


def _say(text: str) -> None:
    os.write(2, os.fsencode(f"p2p: {text}\n"))
