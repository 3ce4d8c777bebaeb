"""Applies a policy to this process, which must have one thread and must not have run any code of the job."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterable, Sequence
from contextlib import suppress

from p2p.runner.confinement import hiding, kernel, landlock, namespaces, private_mounts, syscall_filter
from p2p.runner.confinement.private_mounts import TERMINALS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from p2p.runner.confinement.policy import ConfinementPolicy

_NO_NEW_PRIVS, _RLIMIT_LOCKS = 38, 10
_NEW_TERMINAL = "/dev/ptmx"  # it works only beside its own /dev/pts, so it cannot be mounted elsewhere


def apply(policy: ConfinementPolicy, streams: Sequence[int] = (1, 2)) -> None:
    """The job will write to the `streams`. Raises OSError, after which the process must exit."""
    abi, user, own = policy["abi"], policy.get("user", ()), policy.get("own", ())
    _make_folders(own, user)
    if user:
        _hand_over(policy.get("handed_over", ()), user)
    _enter_namespaces(policy)
    hides_groups = False
    if private := policy.get("private"):
        hides_groups = namespaces.has_one_group()
        # An earlier job may have left a link at a path that will be covered.
        own = [os.path.realpath(path) for path in own if not path.startswith(tuple(f"{place}/" for place in private))]
        own += [place for place in private if place != TERMINALS]
        private_mounts.make(private, policy.get("read_only", ()))
        private_mounts.adopt(policy.get("adopted", ()), policy.get("account", ""))
        _hide(policy, own)
    mark()
    kernel.call("prctl", _NO_NEW_PRIVS, 1, 0, 0, 0)
    is_enclosed = policy.get("has_own_root", False)
    if abi >= landlock.RENAMES or not is_enclosed:
        logs = [f"/proc/self/fd/{stream}" for stream in streams if stat.S_ISREG(os.fstat(stream).st_mode)]
        rules = (
            (landlock.READ, policy.get("read", ())),
            (landlock.LIST, policy.get("listed", ())),
            (landlock.DEVICE, [*policy.get("devices", ()), *logs]),  # for /dev/stderr
            (landlock.WRITE, policy.get("write", ())),
            (landlock.WRITE | landlock.CONNECT, own),
            (landlock.CONNECT, policy.get("sockets", ())),
        )
        landlock.restrict(abi, rules)
    if user and os.getuid() != user[0]:
        os.setgroups(user[2:])
        os.setgid(user[1])
        os.setuid(user[0])
        os.umask(0o022)
    kernel.drop_capabilities()
    syscall_filter.install(syscall_filter.compiled(abi, is_enclosed=is_enclosed, hides_groups=hides_groups))
    for link, folder in policy.get("temporary", {}).items():  # last, because jobs can change these paths
        with suppress(OSError):
            os.mkdir(folder, 0o700)
        with suppress(OSError):
            os.symlink(folder, link)


def mark() -> None:
    """See `p2p.runner.linux.processes.is_confined`."""
    kernel.call("prlimit64", 0, _RLIMIT_LOCKS, bytes(16), 0)


def _enter_namespaces(policy: ConfinementPolicy) -> None:
    if policy.get("needs_user_namespace"):
        enter = namespaces.enter_with_all_users if policy.get("user") and not os.getuid() else namespaces.enter
        enter(namespaces.USERS | namespaces.MOUNTS * bool(policy.get("private")))
    elif policy.get("private"):
        namespaces.enter_for_mounts()


def _hide(policy: ConfinementPolicy, own: Sequence[str]) -> None:
    read = [*policy.get("read", ()), *map(os.path.realpath, policy.get("sockets", ()))]
    write, links = [*policy.get("write", ()), *own], policy.get("links", {})
    if policy.get("has_own_root"):
        for device in (os.path.realpath(path) for path in policy.get("devices", ()) if path != _NEW_TERMINAL):
            (read if device.startswith("/dev/") else write).append(device)  # no mount makes a device read-only
        links = {**links, _NEW_TERMINAL: "pts/ptmx"}
        hiding.replace_root(read, write, links, shows_later_mounts=policy.get("shows_later_mounts", False))
    elif "kept" in policy:
        private = policy["private"]
        kept = [path for path in (*write, *policy["kept"]) if path not in private]
        hiding.cover([*read, *private], kept, frozenset(policy.get("spared", ())), links, policy.get("disks", ()))


def _make_folders(folders: Iterable[str], user: Sequence[int]) -> None:
    """Another Unix user may have taken the name of one in ``/tmp``."""
    for folder in folders:
        if not os.path.lexists(folder):
            os.makedirs(folder, 0o700, exist_ok=True)
        status = os.lstat(folder)
        if not stat.S_ISDIR(status.st_mode) or status.st_uid not in (os.geteuid(), *user[:1]):
            raise OSError(errno.EEXIST, f"{folder} is a link, a file or another user's directory")
        if user and status.st_uid != user[0]:
            os.lchown(folder, user[0], user[1])


def _hand_over(folders: Iterable[str], user: Sequence[int]) -> None:
    """Gives the user these folders, and its logs so that it can open ``/dev/stderr``. Follows no link."""
    if os.getuid() == user[0]:
        return
    for folder in folders:
        handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        os.fchown(handle, user[0], user[1])
        os.close(handle)
    for stream in (1, 2):
        status = os.fstat(stream)
        if stat.S_ISREG(status.st_mode) and status.st_nlink == 1:
            os.fchown(stream, user[0], user[1])
