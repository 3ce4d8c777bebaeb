"""Confines this process, and then executes a command. It is for builds, and for jobs that need mounts first.

Usage: launcher.py ORDER [COMMAND...]

This file runs as a script. ORDER is JSON: ``{"policy", "cwd", "has_door"}``. A door needs a `link` as standard input.
The job's variables arrive with `PREFIX`, so that ``LD_PRELOAD`` and the like take no effect before the restriction.
Without a command, it only tests the restriction.
"""

from __future__ import annotations

import errno
import json
import os
import signal
import sys
from collections.abc import Mapping

PREFIX = "P2P_CONFINED_"
NOT_RUNNABLE, NOT_FOUND = 126, 127  # the exit codes of shells


def main(text: str, *command: str) -> int:
    """Returns an exit code if the command was not executed."""
    from p2p.runner.confinement import door, restriction

    order, link = json.loads(text), os.dup(0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    env = undisguised(os.environ)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and exec would keep that
        signal.signal(number, signal.SIG_DFL)
    try:
        restriction.apply(order["policy"])
        if order["has_door"]:
            door.start(link)
    except OSError as error:
        return _fail("cannot confine the job", error.strerror, NOT_RUNNABLE)
    if not command:
        return 0
    try:
        os.chdir(order["cwd"])
    except OSError as error:
        return _fail(f"cannot enter the directory {order['cwd']!r}", error.strerror, NOT_RUNNABLE)
    return _execute(command, env)


def undisguised(env: Mapping[str, str]) -> dict[str, str]:
    return {name.removeprefix(PREFIX): value for name, value in env.items() if name.startswith(PREFIX)}


def _execute(command: tuple[str, ...], env: dict[str, str]) -> int:
    """`os.execvpe` imports a module, which may be out of reach by now."""
    program, path = command[0], env.get("PATH", os.defpath)
    places = [program] if "/" in program else [f"{folder or '.'}/{program}" for folder in path.split(os.pathsep)]
    code = errno.ENOENT
    for place in places:
        try:
            os.execve(place, command, env)  # noqa: S606 - this is the job
        except OSError as error:
            if place == program or os.path.isfile(place):
                code, program = error.errno or code, place
    return _fail(f"cannot run {program!r}", os.strerror(code), NOT_FOUND if code == errno.ENOENT else NOT_RUNNABLE)


def _fail(what: str, why: str | None, code: int) -> int:
    sys.stderr.write(f"{what}: {why}\n")
    return code


if __name__ == "__main__":
    # The packages' own ``__init__`` files take longer to import than everything else here.
    for _depth, _name in enumerate(("p2p.runner.confinement", "p2p.runner", "p2p"), 1):
        sys.modules[_name] = type(sys)(_name)
        sys.modules[_name].__path__ = [__file__.rsplit("/", _depth)[0]]
    sys.exit(main(*sys.argv[1:]))
