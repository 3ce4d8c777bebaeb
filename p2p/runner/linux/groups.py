"""Creates a memory cgroup (v2) for each attempt that has a limit.

    <parent>/p2p-<runner>/      holds no process, and enables `memory` for its children
        job-<job>.<attempt>/    memory.max, memory.swap.max = 0, memory.oom.group = 1; removed with the attempt

The kernel then enforces the limit exactly, including /dev/shm. It drops cached files first, then kills the whole job. A
process is moved into its group just after it starts, so the memory of its first milliseconds is not counted.

Cgroups that another program manages are not touched (see systemd's "Control Group APIs and Delegation"), so the parent
is one of these. If neither applies, the reason is logged and the runner polls instead (``memory.py``).

- The cgroup of this process's systemd unit, if it has ``Delegate=yes``. A service also needs ``DelegateSubgroup=``, or
  systemd cannot restart it. A delegated cgroup further up, such as ``user@1000.service``, belongs to another program
  and would let jobs escape the unit's limits. The unit's processes are moved to a leaf, as cgroup v2 requires.
- The root cgroup, if this process runs as root, no ancestor has a limit that jobs would escape, and there is no
  systemd.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from p2p.runner.linux import thaw

ROOT_FILE = "cgroup.type"  # exists in every cgroup except the root
MOVE_ROUNDS = 20
SYSTEMD = Path("/run/systemd/system")  # exists if systemd booted this machine (sd_booted(3))
_LEAF = "node"
_UNSAFE = re.compile(r"[^A-Za-z0-9_-]")
_UNITS = (".service", ".scope", ".slice")  # suffixes of the cgroups of systemd units
_DELEGATED = ("user.delegate", "trusted.delegate")
_LIMITS = ("memory.max", "memory.high", "memory.swap.max", "cpu.max")


class UnusableCgroups(Exception):
    """Memory cgroups cannot be used here."""


class Kills(NamedTuple):
    """The OOM kills in a group. ``own`` means that the group's own limit caused them."""

    killed: int
    own: bool


class Group:
    """The cgroup of one attempt. ``holds`` is true once its processes have been moved into it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.holds = False

    def enter(self, pid: int) -> None:
        """Moves a process and its descendants into the group. Blocks for 0.1 to 16 ms. Raises ``OSError``."""
        waiting = [pid]
        while waiting:
            descendant = waiting.pop()
            try:
                _write(self._path / "cgroup.procs", str(descendant))
            except ProcessLookupError:
                continue  # it has exited, and its children are strays
            waiting += [child for child in _children(descendant) if not self._has(child)]
        self.holds = True

    def kills(self) -> Kills:
        try:
            text = (self._path / "memory.events").read_text()
        except OSError:
            return Kills(0, False)
        events = {name: int(count) for name, count in (line.split() for line in text.splitlines())}
        # `oom_kill` counts the kills of every OOM killer; `oom` counts only what this group's own limit has caused.
        return Kills(events.get("oom_kill", 0), events.get("oom", 0) > 0)

    def kill(self) -> None:
        """Sends SIGKILL to all processes in it (since Linux 5.14)."""
        with contextlib.suppress(OSError):
            _write(self._path / "cgroup.kill", "1")

    def thaw(self) -> None:
        """Ends a pause. Blocks as `enter` does."""
        thaw.thaw_all(str(self._path))

    def remove(self) -> bool:
        """Returns False if the group still has a process."""
        self.thaw()
        try:
            self._path.rmdir()
        except OSError as error:
            return isinstance(error, FileNotFoundError)
        return True

    def _has(self, pid: int) -> bool:
        return str(pid) in (self._path / "cgroup.procs").read_text().split()


class Groups:
    def __init__(self, base: Path, log: Callable[[str], None]) -> None:
        self.base, self._log = base, log
        self._thread = ThreadPoolExecutor(1, "groups")
        # The groups of an earlier runner are removed once they are empty.
        self._to_remove = [Group(entry) for entry in base.iterdir() if entry.is_dir()]

    @classmethod
    def find(cls, directory: Path, log: Callable[[str], None]) -> Groups:
        try:
            mount, own = _where()
            return cls(_made(_parent(mount, own), "p2p-" + _short_hash(os.fsencode(directory))), log)
        except OSError as error:
            raise UnusableCgroups(f"{error.filename or 'cgroup'}: {error.strerror}") from error

    def make(self, job: str, attempt: int, limit_mb: int) -> Group:
        path = self.base / _name(job, attempt)
        path.mkdir(exist_ok=True)
        try:
            _write(path / "memory.max", str(limit_mb << 20))
            _write(path / "memory.oom.group", "1")
            if (path / "memory.swap.max").exists():  # a kernel without swap has none
                _write(path / "memory.swap.max", "0")
        except OSError:
            path.rmdir()
            raise
        return Group(path)

    def enter_soon(self, group: Group, pid: int) -> None:
        """Calls ``Group.enter`` on another thread, as it blocks."""
        self._thread.submit(self._enter, group, pid)

    def thaw_soon(self, group: Group) -> None:
        self._thread.submit(group.thaw)

    def thaw_overdue(self) -> None:
        """Ends the pauses whose node and guard were both killed. Called every second."""
        self._thread.submit(self._thaw_overdue)

    def remove(self, group: Group) -> None:
        if not group.remove():
            self._to_remove.append(group)

    def tidy(self) -> None:
        """Removes the groups that have become empty. Called every second."""
        if self._to_remove:
            self._to_remove = [group for group in self._to_remove if not group.remove()]

    def close(self) -> None:
        self._thread.shutdown()
        self.tidy()
        with contextlib.suppress(OSError):
            self.base.rmdir()

    def _thaw_overdue(self) -> None:
        for path in self.base.glob("job-*"):
            thaw.thaw_all(str(path), due_by=time.monotonic())

    def _enter(self, group: Group, pid: int) -> None:
        try:
            group.enter(pid)
        except OSError as error:
            self._log(f"cannot move pid {pid} to its memory cgroup: {error}; polling its memory instead")


def membership(pid: int | str) -> str:
    """The path of a process's cgroup within the hierarchy, or ""."""
    try:
        lines = Path(f"/proc/{pid}/cgroup").read_text(errors="surrogateescape").splitlines()
    except OSError:
        return ""
    return next((line[3:] for line in lines if line.startswith("0::")), "")


def folder_of(group: str) -> Path:
    """Where a `membership` is mounted. Raises ``UnusableCgroups`` or ``OSError``."""
    return _where(group)[1]


def is_of(group: str, job: str, attempt: int) -> bool:
    """Whether a `membership` is the cgroup that a runner has made for that attempt."""
    return Path(group).name == _name(job, attempt) and Path(group).parent.name.startswith("p2p-")


def _name(job: str, attempt: int) -> str:
    name = f"job-{_UNSAFE.sub('_', job)[:80]}.{attempt}"
    if _UNSAFE.search(job) or len(job) > 80:
        name += "-" + _short_hash(job.encode(errors="replace"))
    return name


def _where(group: str = "") -> tuple[Path, Path]:
    """The root of the visible cgroups, and a `membership` (default: of this process). Raises ``UnusableCgroups``."""
    own = group or membership("self")
    for line in Path("/proc/self/mountinfo").read_text(errors="surrogateescape").splitlines():
        fields, _, kind = line.partition(" - ")
        if kind.split()[0] == "cgroup2":
            inside, mount = fields.split()[3:5]
            relative = os.path.relpath(own or ".", inside)  # what is mounted may be a part of the tree
            if own and not relative.startswith(".."):
                return Path(mount), Path(mount, relative)
    raise UnusableCgroups("cgroup v2 is not mounted here, or not the part of it that this process is in")


def _parent(mount: Path, own: Path) -> Path:
    """The cgroup in which groups may be created. Raises ``UnusableCgroups`` or ``OSError``."""
    if "memory" not in _words(own / "cgroup.controllers") and "memory" not in _words(mount / "cgroup.controllers"):
        raise UnusableCgroups("cgroup v2 has no memory controller here (it may belong to cgroup v1)")
    above = [own, *own.parents][: len(own.parts) - len(mount.parts) + 1]
    held = next((path / name for path in above for name in _LIMITS if _is_limit(path / name)), None)
    unit = next((path for path in above if _is_delegated(path) or path.suffix in _UNITS), None)
    if unit is not None and _is_delegated(unit):
        if held is not None and unit in held.parent.parents:  # the limit of a job that has started this runner
            raise UnusableCgroups(f"jobs would escape {held}")
        return unit
    if (mount / ROOT_FILE).exists():
        raise UnusableCgroups("this process is in a cgroup that was not delegated to it (systemd: Delegate=yes)")
    if os.geteuid() != 0:
        raise UnusableCgroups(f"the cgroup {own} was not delegated to this user (systemd: Delegate=yes)")
    if held is not None:
        raise UnusableCgroups(f"jobs would escape {held}, and nothing below it was delegated (systemd: Delegate=yes)")
    if SYSTEMD.exists():
        raise UnusableCgroups(
            f"{mount} is managed by systemd, and nothing below it was delegated (systemd: Delegate=yes)"
        )
    return mount


def _made(parent: Path, name: str) -> Path:
    if not os.access(parent, os.W_OK):
        raise UnusableCgroups(f"{parent} is not writable")
    _enable_memory(parent)
    base = parent / name
    base.mkdir(exist_ok=True)
    _enable_memory(base)
    return base


def _enable_memory(path: Path) -> None:
    control = path / "cgroup.subtree_control"
    for _ in range(MOVE_ROUNDS):
        if "memory" in _words(control):
            return
        try:
            _write(control, "+memory")
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            _empty(path)  # new processes may start there meanwhile, so this may take several rounds
    raise UnusableCgroups(f"{path} holds processes that do not stay in a leaf")


def _empty(path: Path) -> None:
    leaf = path / _LEAF
    leaf.mkdir(exist_ok=True)
    for pid in _words(path / "cgroup.procs"):
        with contextlib.suppress(ProcessLookupError):
            _write(leaf / "cgroup.procs", pid)


def _is_delegated(path: Path) -> bool:
    for name in _DELEGATED:
        with contextlib.suppress(OSError):
            if os.getxattr(path, name) == b"1":
                return True
    return False


def _is_limit(path: Path) -> bool:
    try:
        words = path.read_text().split()
    except OSError:
        return False  # the root has none
    return bool(words) and words[0] != "max"


def _words(path: Path) -> list[str]:
    return path.read_text().split()


def _children(pid: int) -> Iterator[int]:
    """The children of all threads of a process; none if the kernel does not list them."""
    try:
        for task in Path(f"/proc/{pid}/task").iterdir():
            yield from map(int, (task / "children").read_text().split())
    except OSError:
        return


def _write(path: Path, text: str) -> None:
    """Writes with one system call, as the kernel requires."""
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.write(fd, text.encode())
    except OSError as error:
        error.filename = str(path)
        raise
    finally:
        os.close(fd)


def _short_hash(text: bytes) -> str:
    import hashlib  # loads OpenSSL (3 MB), which a runner without cgroups does not need

    return hashlib.sha256(text).hexdigest()[:12]
