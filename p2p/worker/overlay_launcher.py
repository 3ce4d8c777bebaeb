"""Mounts a job's large inputs as overlays in a private mount namespace, and then executes the job's command.

This file runs as a script in front of the command (`p2p.worker.overlays`), so it imports only the standard library. The
command keeps the script's pid, environment and signal dispositions. The kernel removes the mounts when the job's last
process exits, so the node has nothing to unmount, and may restart meanwhile.
"""

from __future__ import annotations

import ctypes
import errno
import json
import os
import shutil
import signal
import sys
from pathlib import Path

CLONE_NEWNS, CLONE_NEWUSER = 0x20000, 0x10000000
MS_BIND, MS_REC, MS_SLAVE = 0x1000, 0x4000, 0x80000
NOT_RUNNABLE, NOT_FOUND = 126, 127  # the exit codes of shells
# Mount options, the best first. With metacopy, chmod and chown do not copy a file's content, but only the real root may
# use it. A user namespace needs userxattr. With index=on, a write would show in all files that have equal content.
OPTIONS = (",index=off,redirect_dir=on,metacopy=on", ",index=off,userxattr", ",index=off")

_libc = ctypes.CDLL(None, use_errno=True)


def main(plan: str, *command: str) -> int:
    """`plan` is JSON: ``{"mounts": [[lower, target, scratch], ...], "cwd": path}``. Without a command, only tests
    whether the mounts work. Returns an exit code if the command was not executed."""
    order = json.loads(plan)
    try:
        environment = _original_environment()
        _enter_namespace()
        for lower, target, scratch in order["mounts"]:
            _mount_input(Path(lower), Path(target), Path(scratch))
            if not command:
                (Path(target) / os.urandom(8).hex()).touch()
    except OSError as error:
        return _fail("cannot mount the job's inputs" if command else "", error, NOT_RUNNABLE)
    if not command:
        return 0
    try:
        os.chdir(order["cwd"])
    except OSError as error:
        return _fail(f"cannot enter the directory {order['cwd']!r}", error, NOT_RUNNABLE)
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and exec would keep that
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, environment)  # noqa: S606 - this is the job
    except OSError as error:
        # An unreadable directory in PATH makes a missing program look like a forbidden one.
        if "/" not in command[0] and shutil.which(command[0], os.F_OK) is None:
            return _fail(f"cannot run {command[0]!r}", OSError(errno.ENOENT, os.strerror(errno.ENOENT)), NOT_FOUND)
        return _fail(f"cannot run {command[0]!r}", error, NOT_FOUND if error.errno == errno.ENOENT else NOT_RUNNABLE)


def _fail(what: str, error: OSError, code: int) -> int:
    sys.stderr.write(": ".join(filter(None, [what, error.strerror])) + "\n")
    return code


def _original_environment() -> dict[bytes, bytes]:
    """The environment as the runner passed it. Python adds LC_CTYPE to its own in the C locale."""
    entries = Path("/proc/self/environ").read_bytes().split(b"\0")
    return {name: value for name, _, value in (entry.partition(b"=") for entry in entries) if name}


def _enter_namespace() -> None:
    """Uses a user namespace only if this process may not mount without one."""
    if _libc.unshare(CLONE_NEWNS) != 0:
        if os.geteuid() == 0:
            _unshare_as_root()
        else:
            _unshare_as_user()
    _mount("none", Path("/"), "", MS_REC | MS_SLAVE)  # the host's later mounts show here, but not the reverse


def _unshare_as_user() -> None:
    uid, gid = os.geteuid(), os.getegid()
    _check(_libc.unshare(CLONE_NEWUSER | CLONE_NEWNS), "unshare")
    for name, text in (("setgroups", "deny"), ("uid_map", f"{uid} {uid} 1"), ("gid_map", f"{gid} {gid} 1")):
        Path("/proc/self", name).write_text(text, encoding="ascii")


def _unshare_as_root() -> None:
    """Maps every user and group to itself, so that chown and apt keep working. Only a process outside the new namespace
    may write such a map."""
    pid, (read_end, write_end) = os.getpid(), os.pipe()
    if (helper := os.fork()) == 0:
        code = 1
        try:
            os.close(write_end)
            os.read(read_end, 1)
            for name in ("uid_map", "gid_map"):
                rows = map(str.split, Path("/proc/self", name).read_text(encoding="ascii").splitlines())
                text = "".join(f"{first} {first} {count}\n" for first, _, count in rows)
                Path(f"/proc/{pid}", name).write_text(text, encoding="ascii")
            code = 0
        finally:
            os._exit(code)
    try:
        _check(_libc.unshare(CLONE_NEWUSER | CLONE_NEWNS), "unshare")
    finally:
        os.close(write_end)
        _, status = os.waitpid(helper, 0)
    if status:
        raise OSError(errno.EPERM, f"uid_map: {os.strerror(errno.EPERM)}")


def _mount_input(lower: Path, target: Path, scratch: Path) -> None:
    """A directory is its own upper layer, so the node finds the job's writes at the path where the job made them. A
    single file is bound from an overlay in `scratch`."""
    if target.is_dir():
        _mount_overlay(lower, target, scratch / "work")
    else:
        _mount_overlay(lower.parent, scratch / "upper", scratch / "work")
        _mount(str(scratch / "upper" / lower.name), target, "", MS_BIND)


def _mount_overlay(lower: Path, upper: Path, work: Path) -> None:
    for folder in (upper, work):
        folder.mkdir(parents=True, exist_ok=True)
    # Descriptors stand in for the paths, which may contain the commas and colons that separate mount options.
    paths = [f"/proc/self/fd/{os.open(folder, os.O_PATH)}" for folder in (lower, upper, work)]
    for options in OPTIONS:
        try:
            _mount("overlay", upper, "overlay", 0, "lowerdir={},upperdir={},workdir={}".format(*paths) + options)
        except OSError:
            if options == OPTIONS[-1]:
                raise
        else:
            return


def _mount(source: str, target: Path, kind: str, flags: int, options: str = "") -> None:
    result = _libc.mount(os.fsencode(source), bytes(target), kind.encode(), ctypes.c_ulong(flags), options.encode())
    _check(result, "mount")


def _check(result: int, call: str) -> None:
    if result != 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{call}: {os.strerror(code)}")


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
