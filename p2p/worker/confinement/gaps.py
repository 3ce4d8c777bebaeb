"""Puts into words what stays open to confined jobs on a machine. docs/concepts/confinement.md has the same list."""

from __future__ import annotations

import glob
import os
import re
import shutil
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from p2p.runner.confinement import landlock
from p2p.system.job_user import JobUser, acting
from p2p.system.reach import is_within
from p2p.worker.confinement.host import ConfinementSupport

# A process that can connect to one of these can run a command outside its confinement, or use the user's keys.
_SOCKETS = {
    "systemd": ("/run/user/{uid}/bus", "/run/user/{uid}/systemd/private", "/run/systemd/private"),
    "Docker": ("/run/docker.sock", "/run/user/{uid}/docker.sock", "/run/containerd/containerd.sock"),
    "Podman": ("/run/podman/podman.sock", "/run/user/{uid}/podman/podman.sock"),
    "libvirt": ("/run/libvirt/libvirt-sock",),
    "LXD": ("/var/snap/lxd/common/lxd/unix.socket",),
    "Slurm": ("/run/munge/munge.socket.2",),
    "tmux": ("/tmp/tmux-{uid}/*",),  # noqa: S108
    "screen": ("/run/screen/S-*/*",),
    "ssh-agent": ("/tmp/ssh-*/agent.*",),  # noqa: S108
}
_ABSTRACT_SOCKETS = {"X11": rb" @/tmp/\.X11-unix/X\d", "D-Bus": rb" @/tmp/dbus-"}
_BOUND = Path("/proc/net/unix")


def of(host: ConfinementSupport, user: JobUser | None) -> Iterator[str]:
    """What a job can do here, and cannot on every machine. Each completes "a member's job can ...". Blocks."""
    if user is None and not os.getuid():
        yield "read root's files in system folders such as /etc (set work.job_user)"
    if not host.has_mounts:
        yield "use the terminals and the /dev/shm files of other jobs and of their Unix user (allow user namespaces)"
    if host.abi < landlock.SCOPES:
        yield f"kill other jobs{' and the node' * (user is None)} (fixed in Linux 6.12)"
        yield "connect to the abstract Unix sockets of other programs (fixed in Linux 6.12)"
    if host.replaces_root:
        yield "use the Unix sockets and pipes in shared folders and among the software (fixed in Linux 7.1)"
        if shutil.which("apptainer") or shutil.which("singularity"):
            yield "change its Unix user's files in /sys and /dev, if it runs in Apptainer (fixed in Linux 6.2)"
    elif host.covers_sockets:
        yield (
            "connect to Unix sockets in shared folders, among the software, in other jobs' folders and on network file "
            "systems, and to those that appear outside /run and /tmp after it has started (fixed in Linux 7.1)"
        )
    elif host.is_open:
        yield (
            "connect to every Unix socket that its Unix user can, and so leave its confinement wherever systemd, "
            "Docker or tmux runs (allow user namespaces; on Ubuntu: p2pctl fleet up --apparmor)"
        )


def ways_out(host: ConfinementSupport, user: JobUser | None, reachable: Collection[str] = ()) -> list[str]:
    """The programs that listen here now, and through which a confined job could act with its Unix user's rights. Others
    may exist, so this only chooses a warning. Sockets in the `reachable` folders are open on any host. Blocks."""
    found: list[str] = []
    if host.problem:
        return found
    if host.is_open:
        reachable = ["/"]
    uid = os.getuid() if user is None else user.uid
    with acting(user):
        for name, patterns in _SOCKETS.items():
            found += [name] * any(_is_open(pattern.format(uid=uid), reachable) for pattern in patterns)
    if host.abi < landlock.SCOPES:
        with suppress(OSError):
            bound = _BOUND.read_bytes()
            found += [name for name, pattern in _ABSTRACT_SOCKETS.items() if re.search(pattern, bound)]
    return found


def _is_open(pattern: str, reachable: Collection[str]) -> bool:
    paths = map(os.path.realpath, glob.glob(pattern))  # noqa: PTH207 - absolute
    return any(is_within(path, reachable) and os.access(path, os.W_OK, effective_ids=True) for path in paths)
