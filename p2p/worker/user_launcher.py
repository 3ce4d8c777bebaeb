"""Becomes the job user, and then executes a job's command.

This file runs as a script in front of the command (`p2p.worker.launch.user_processes`), and imports only the
standard library. It starts as root, so the job's variables arrive under other names: ``LD_PRELOAD`` and the like
must not take effect before the change of user.
"""

from __future__ import annotations

import errno
import os
import signal
import stat
import sys
from contextlib import suppress

PREFIX = "P2P_FOR_USER_"
UMASK = 0o022
NOT_RUNNABLE, NOT_FOUND = 126, 127  # the exit codes of shells


def main(ids: str, folders: str, cwd: str, *command: str) -> int:
    """`ids` is ``UID,GID,GROUP…``. `folders` has one line for each directory to hand over to the user, with parents
    first. Returns an exit code if the command was not executed."""
    uid, gid, *groups = map(int, ids.split(","))
    given = (item for item in os.environ.items() if item[0].startswith("P2P_"))
    environment = {name.removeprefix(PREFIX): value for name, value in given}
    try:
        _hand_over(folders.splitlines(), uid, gid)
        os.setgroups(groups)
        os.setgid(gid)
        os.setuid(uid)
    except OSError as error:
        return _fail(f"cannot start the job as uid {uid}", error.errno, NOT_RUNNABLE)
    os.umask(UMASK)
    try:
        os.chdir(cwd)
    except OSError as error:
        return _fail(
            f"the user {environment.get('USER')} cannot enter the directory {cwd!r}", error.errno, NOT_RUNNABLE
        )
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and exec would keep that
        signal.signal(number, signal.SIG_DFL)
    return _execute(command, environment)


def _hand_over(folders: list[str], uid: int, gid: int) -> None:
    """Gives the user its folders, and its logs so that it can open ``/dev/stderr``. Follows no link."""
    for folder in reversed(folders):
        with suppress(FileNotFoundError):  # a job without a folder has no subfolders
            if folder == folders[0] and not os.path.exists(folder):  # noqa: PTH110
                os.mkdir(folder, 0o700)  # noqa: PTH102 - pathlib is slow to import
            handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            os.fchown(handle, uid, gid)
            os.close(handle)
    for handle in (1, 2):
        status = os.fstat(handle)
        if stat.S_ISREG(status.st_mode) and status.st_nlink == 1:
            os.fchown(handle, uid, gid)


def _execute(command: tuple[str, ...], environment: dict[str, str]) -> int:
    """`os.execvpe` imports a module, which the user may not be allowed to read."""
    program, path = command[0], environment.get("PATH", os.defpath)
    places = [program] if "/" in program else [f"{folder or '.'}/{program}" for folder in path.split(os.pathsep)]
    code = errno.ENOENT
    for place in places:
        try:
            os.execve(place, command, environment)  # noqa: S606 - this is the job
        except OSError as error:
            if place == program or os.path.isfile(place):  # noqa: PTH113
                code = error.errno or code
    return _fail(f"cannot run {program!r}", code, NOT_FOUND if code == errno.ENOENT else NOT_RUNNABLE)


def _fail(what: str, number: int | None, code: int) -> int:
    sys.stderr.write(f"{what}: {os.strerror(number or 0)}\n")
    return code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
