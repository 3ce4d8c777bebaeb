"""Makes a job's mounts in a private mount namespace, and then executes the job's command.

They are overlays of its large inputs, and its folder at the path of an earlier attempt (docs/internals/snapshots.md).

This file runs as a script in front of the command (`p2p.worker.folders.overlays`), so it imports only the standard
library. The command keeps the script's pid, environment and signal dispositions. The kernel removes the mounts when the
job's last process exits, so the node has nothing to unmount, and may restart meanwhile.

An earlier attempt's path may be missing, belong to another user, or hold a stale folder that the node may delete at any
time. Nothing is therefore mounted on it. An ancestor is covered with a read-only tmpfs, its entries are bound back, and
the rest of the path is created there. The attempt's real path becomes a link to the earlier one, so that its
environment's scripts keep working. So do the earlier paths of a gang's other members, because Lightning broadcasts the
path of rank 0.
"""

from __future__ import annotations

import ctypes
import errno
import json
import os
import signal
import stat
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

CLONE_NEWNS, CLONE_NEWUSER = 0x20000, 0x10000000
MS_RDONLY, MS_REMOUNT, MS_BIND, MS_REC, MS_SLAVE = 0x1, 0x20, 0x1000, 0x4000, 0x80000
NOT_RUNNABLE, NOT_FOUND = 126, 127  # the exit codes of shells
# Mount options, the best first. With metacopy, chmod and chown do not copy a file's content, but only the real root may
# use it. A user namespace needs userxattr. With index=on, a write would show in all files that have equal content.
OPTIONS = (",index=off,redirect_dir=on,metacopy=on", ",index=off,userxattr", ",index=off")
ROOT, HOMES = Path("/"), Path("/home")
OTHER_JOBS = ".host"  # in a rebuilt directory of job folders: that directory as the host has it

_libc = ctypes.CDLL(None, use_errno=True)


def main(plan: str, *command: str) -> int:
    """`plan` is JSON: ``{"mounts": [overlays.OverlayMount, ...], "cwd": path, "folder": path, "paths": [...]}``.
    Without a command, only tests whether the mounts work. Returns an exit code if the command was not executed."""
    order = json.loads(plan)
    try:
        environment = _original_environment()
        # In a user namespace, the owners of the host's directories cannot be told apart.
        tops = _tops(Path(order["folder"]), [*map(Path, order["paths"])]) if order.get("paths") else {}
        _enter_namespace()
        for lower, target, scratch, *more in order["mounts"]:
            _mount_input(Path(lower), Path(target), Path(scratch), *more)
            if not command:
                (Path(target) / os.urandom(8).hex()).touch()
        if tops:
            _move_folder(Path(order["folder"]), tops)
    except OSError as error:
        return _fail("cannot make the job's mounts" if command else "", error, NOT_RUNNABLE)
    if not command:
        return 0
    try:
        os.chdir(order["cwd"])
    except OSError as error:
        return _fail(f"cannot enter the directory {order['cwd']!r}", error, NOT_RUNNABLE)
    if order.get("runs_script"):  # in this process, because the start of another Python takes 20 ms
        sys.argv = list(command[3:])
        code = type(__loader__)("__main__", command[3]).get_code("__main__")  # type: ignore[name-defined]
        exec(code, {"__name__": "__main__", "__file__": command[3]})  # noqa: S102 - the loader keeps its bytecode
        return NOT_RUNNABLE
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and exec would keep that
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, environment)  # noqa: S606 - this is the job
    except OSError as error:
        # An unreadable directory in PATH makes a missing program look like a forbidden one.
        places = (f"{folder or '.'}/{command[0]}" for folder in os.get_exec_path())
        if "/" not in command[0] and not any(map(os.path.isfile, places)):  # shutil takes long to import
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


def _mount_input(lower: Path, target: Path, scratch: Path, beneath: str = "", is_volatile: bool = False) -> None:
    """A directory is its own upper layer, so the node finds the job's writes at the path where the job made them. A
    single file is bound from an overlay in `scratch`."""
    if target.is_dir():
        work = scratch / (f"work-{os.getpid()}" if is_volatile else "work")  # a volatile one cannot be used again
        _mount_overlay([lower, Path(beneath)] if beneath else [lower], target, work, is_volatile=is_volatile)
    else:
        _mount_overlay([lower.parent], scratch / "upper", scratch / "work")
        _mount(str(scratch / "upper" / lower.name), target, "", MS_BIND)


def _mount_overlay(lowers: Sequence[Path], upper: Path, work: Path, *, is_volatile: bool = False) -> None:
    for folder in (upper, work):
        folder.mkdir(parents=True, exist_ok=True)
    # Descriptors stand in for the paths, which may contain the commas and colons that separate mount options.
    paths = [":".join(str(_pinned(lower)) for lower in lowers), _pinned(upper), _pinned(work)]
    volatile = [f"{options},volatile" for options in OPTIONS] if is_volatile else []  # since Linux 5.10
    for options in (*volatile, *OPTIONS):
        try:
            _mount("overlay", upper, "overlay", 0, "lowerdir={},upperdir={},workdir={}".format(*paths) + options)
        except OSError:
            if options == OPTIONS[-1]:
                raise
        else:
            return


def _tops(folder: Path, paths: Sequence[Path]) -> dict[Path, Path]:
    """The paths that will lead to `folder`, each with the directory to rebuild. Only the first is indispensable."""
    tops = {paths[0]: _top_of(paths[0]), folder: folder.parent}
    for path in paths[1:]:
        with suppress(OSError):
            tops[path] = _top_of(path)
    return tops


def _top_of(path: Path) -> Path:
    """The deepest ancestor that only this user and root can replace. A rebuilt directory is read-only, so where the job
    could create files, this creates one empty directory on the host to rebuild instead."""
    owners = (0, os.geteuid(), ROOT.stat().st_uid)
    for step in reversed(path.parents):
        try:
            status = step.lstat()
        except OSError:
            with suppress(OSError):
                if step.parent != HOMES:  # it would keep a future account from getting its home
                    step.mkdir(0o755, exist_ok=True)
                    return step
            return step.parent
        if not stat.S_ISDIR(status.st_mode) or status.st_uid not in owners:
            if stat.S_ISDIR(status.st_mode) and not step.parent.stat().st_mode & stat.S_IWOTH:
                return step
            if os.access(step.parent, os.W_OK):
                raise OSError(errno.EEXIST, f"{step} is a link, a file or another user's directory")
            return step.parent
    return path.parent


def _move_folder(folder: Path, tops: Mapping[Path, Path]) -> None:
    """Mounts `folder` at the first path of `tops`. The others become links to it, so that every path resolves alike."""
    first, source = next(iter(tops)), _pinned(folder)
    for top in dict.fromkeys(tops.values()):
        host = _pinned(top)
        _mount("tmpfs", top, "tmpfs", 0, "mode=755")
        rebuilt = Path("/..") if top == ROOT else top  # the path / does not lead into a mount on top of it
        paths = [path.relative_to(top) for path in tops if tops[path] == top]
        _rebuild(host, rebuilt, paths)
        for path in paths:
            if top / path == first:
                _bind(source, rebuilt / path)
            else:
                (rebuilt / path).symlink_to(first)
        _mount("none", rebuilt, "", MS_REMOUNT | MS_BIND | MS_RDONLY)  # files that are created here would be lost
        if top == ROOT:
            os.chroot(rebuilt)


def _rebuild(host: Path, empty: Path, paths: Sequence[Path]) -> None:
    """Fills `empty` with the entries of `host`, and creates the parents of the relative `paths`, which stay free."""
    steps = {path.parts[0] for path in paths}
    has_jobs = any(len(path.parts) == 1 for path in paths)
    try:
        names = [entry.name for entry in host.iterdir() if entry.name not in steps]
    except OSError:
        if os.access(host, os.X_OK) and not has_jobs:
            raise OSError(errno.EACCES, f"{empty} cannot be listed") from None
        names = []  # the host has nothing here that this user can reach
    if has_jobs and names:  # there may be thousands, and links are cheaper than mounts
        _bind(host, empty / OTHER_JOBS)
    for name in names:
        with suppress(FileNotFoundError, FileExistsError):
            if has_jobs or (host / name).is_symlink():
                (empty / name).symlink_to(f"{OTHER_JOBS}/{name}" if has_jobs else (host / name).readlink())
            else:
                _bind(host / name, empty / name)
    for step in steps:
        if below := [path.relative_to(step) for path in paths if path.parts[0] == step and path.parts[1:]]:
            (empty / step).mkdir()
            _rebuild(host / step, empty / step, below)


def _pinned(folder: Path) -> Path:
    """A path that leads to this directory even after a mount has covered it."""
    return Path(f"/proc/self/fd/{os.open(folder, os.O_PATH)}")


def _bind(source: Path, target: Path) -> None:
    if os.path.exists(source) and not os.path.isdir(source):  # noqa: PTH110, PTH112 - Path raises for a stale mount
        target.touch()
    else:
        target.mkdir()
    _mount(str(source), target, "", MS_BIND | MS_REC)


def _mount(source: str, target: Path, kind: str, flags: int, options: str = "") -> None:
    result = _libc.mount(os.fsencode(source), bytes(target), kind.encode(), ctypes.c_ulong(flags), options.encode())
    _check(result, "mount")


def _check(result: int, call: str) -> None:
    if result != 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{call}: {os.strerror(code)}")


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
