"""Reads processes from /proc, and signals them safely despite pid reuse.

(pid, start time, boot id) identifies a process. A child keeps its pid and group id until it is reaped, so it can be
signalled directly. For any other process, open a `ProcessHandle`, *then* compare the start time, then signal through
it.
"""

from __future__ import annotations

import ctypes
import os
import resource
import signal
import socket
import struct
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from p2p.system.job_user import acting_as_owner
from p2p.system.syscalls import ProcessHandle

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
PAGE_MB = os.sysconf("SC_PAGE_SIZE") / 1024 / 1024
COMMAND_BYTES = 80  # of a command line, for display
EXEC_LOOKS, EXEC_SECONDS = 20, 0.002  # together far longer than an exec takes
HOST_FOLDER = "P2P_HOST_JOB_DIR"  # an attempt's folder, if the job sees it at another path than the host does
ENTERED = {"P2P_ENTERED": "1"}  # for a process that the node starts in a running attempt, and its descendants
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_PR_SET_NAME, _PR_SET_CHILD_SUBREAPER = 15, 36  # <linux/prctl.h>
_PF_EXITING = 4  # <linux/sched.h>
_CREDENTIALS = struct.Struct("iII")  # pid, uid, gid


class Stat(NamedTuple):
    """The fields of ``/proc/PID/stat`` that the runner needs (man 5 proc_pid_stat)."""

    pid: int
    state: str  # Z and X mean that it has exited
    parent: int
    group: int
    session: int
    cpu_seconds: float  # own and waited-for children's, user and system
    start: int  # clock ticks after boot
    rss_mb: float

    @property
    def alive(self) -> bool:
        return self.state not in "ZX"


class JobMark(NamedTuple):
    """The environment variables that identify a process's attempt."""

    job: str
    attempt: int
    directory: str


class Peer(NamedTuple):
    """The process at the other end of a Unix socket."""

    pid: int
    uid: int

    @property
    def is_trusted(self) -> bool:
        """Whether it runs as this user or root, and is not another job that is confined. Any process can connect to an
        abstract socket, or take its address."""
        if self.uid not in (0, os.getuid()):
            return False
        if not self.is_confined:
            return True
        # Only within its own Landlock domain can a confined process follow this link.
        return is_confined(os.getpid()) and os.path.exists(f"/proc/{self.pid}/root")  # noqa: PTH110 - no EACCES

    @property
    def is_confined(self) -> bool:
        """/proc may hide the processes of root, and has none of an outer pid namespace. Neither is a job's."""
        return bool(self.pid) and (self.uid != 0 or os.getuid() == 0) and is_confined(self.pid)


def is_confined(pid: int) -> bool:
    """A confined process has a hard limit of 0 file locks. Linux ignores that limit, and no descendant can raise it. A
    process that is gone counts as confined, because it may have left its connection to a child."""
    try:
        limits = Path(f"/proc/{pid}/limits").read_bytes()
    except OSError:
        return not Path(f"/proc/{pid}/stat").exists()  # older releases of gVisor have no limits
    return not limits or limits.partition(b"Max file locks")[2].split()[1:2] == [b"0"]


def peer_of(connection: socket.socket) -> Peer:
    pid, uid, _ = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return Peer(pid, uid)


def read_stat(pid: int | str) -> Stat | None:
    try:
        fd = os.open(f"/proc/{pid}/stat", os.O_RDONLY)
    except OSError:
        return None
    try:
        text = os.read(fd, 4096)
    except OSError:  # ESRCH: it exited between the two calls
        return None
    finally:
        os.close(fd)
    field = text[text.rindex(b")") + 2 :].split()  # the name before it may hold spaces and parentheses
    cpu = int(field[11]) + int(field[12]) + int(field[13]) + int(field[14])
    return Stat(
        pid=int(text[: text.index(b" ")]),
        state=field[0].decode(),
        parent=int(field[1]),
        group=int(field[2]),
        session=int(field[3]),
        cpu_seconds=cpu / TICKS_PER_SECOND,
        start=int(field[19]),
        rss_mb=int(field[21]) * PAGE_MB,
    )


def scan() -> Iterator[Stat]:
    """Every process of this machine. Takes about 15 microseconds for each."""
    for name in os.listdir("/proc"):  # noqa: PTH208  (Path objects would double the price)
        if name.isdigit() and (stat := read_stat(name)) is not None:
            yield stat


def _children_file(parent: int) -> Path:
    """Lists the children of the main thread, which include reparented orphans."""
    return Path(f"/proc/{parent}/task/{parent}/children")


def lists_children() -> bool:
    """Whether the kernel lists the children of each thread."""
    return _children_file(os.getpid()).exists()


def children(of: int | None = None) -> set[int]:
    """The unreaped children of the main thread of process `of` (default: this one), including reparented ones."""
    parent = os.getpid() if of is None else of
    try:
        return {int(pid) for pid in _children_file(parent).read_bytes().split()}
    except OSError:  # a kernel without CONFIG_PROC_CHILDREN
        return {stat.pid for stat in scan() if stat.parent == parent}


def children_of_thread(pid: int, thread: int) -> list[int]:
    """Oldest first. Empty if the kernel does not list them."""
    try:
        return list(map(int, Path(f"/proc/{pid}/task/{thread}/children").read_bytes().split()))
    except OSError:
        return []


def children_of_all_threads(pid: int) -> set[int]:
    """Empty if the process is gone, or the kernel does not list them."""
    try:
        threads = os.listdir(f"/proc/{pid}/task")  # noqa: PTH208
    except OSError:
        return set()
    return {child for thread in threads for child in children_of_thread(pid, int(thread))}


def live_threads(pid: int) -> set[int]:
    """The threads of a process that have not exited. Its main thread may exit before the others."""
    try:
        names = os.listdir(f"/proc/{pid}/task")  # noqa: PTH208
    except OSError:
        return set()
    return {int(name) for name in names if (stat := read_stat(f"{pid}/task/{name}")) is not None and stat.alive}


def system_call_of(pid: int, thread: int) -> int | None:
    """The number of the system call in which a thread waits. Reading it needs the permission to trace the thread."""
    try:
        return int(Path(f"/proc/{pid}/task/{thread}/syscall").read_bytes().split()[0])
    except (OSError, ValueError, IndexError):
        return None


def tracer_of(pid: int | str) -> int:
    """The thread that traces a process, or 0."""
    try:
        return int(Path(f"/proc/{pid}/status").read_bytes().partition(b"\nTracerPid:")[2].split()[0])
    except (OSError, IndexError):
        return 0


def is_exiting(thread: int) -> bool:
    """Whether a thread is gone or has begun to exit. It releases its tracees only after that has become true."""
    try:
        return bool(int(Path(f"/proc/{thread}/stat").read_bytes().rpartition(b")")[2].split()[6]) & _PF_EXITING)
    except (OSError, IndexError):
        return True


def _environment(pid: int, looks: int) -> bytes:
    """Reads /proc/PID/environ, which is empty during an exec. Tries up to `looks` times, because a child that is not
    assigned to its job would never be killed. Raises OSError."""
    for _ in range(looks):
        raw = Path(f"/proc/{pid}/environ").read_bytes()
        stat = read_stat(pid)
        if raw or stat is None or not stat.alive:
            return raw
        if looks > 1:
            time.sleep(EXEC_SECONDS)
    return b""


def mark_of(pid: int, *, looks: int = 1) -> JobMark | None:
    """The attempt that a process belongs to, by the environment it was started with; None if that names none."""
    try:
        entries = _environment(pid, looks).split(b"\0")
    except OSError:  # it has exited, or belongs to another user
        return None
    values = {name: value for name, _, value in (entry.partition(b"=") for entry in entries)}
    try:
        attempt = int(values[b"P2P_ATTEMPT"])
        folder = values.get(HOST_FOLDER.encode()) or values[b"P2P_JOB_DIR"]
        return JobMark(os.fsdecode(values[b"P2P_JOB_ID"]), attempt, os.fsdecode(folder))
    except (KeyError, ValueError):
        return None


def has_entered(pid: int) -> bool:
    """Whether a process has the variable `ENTERED`. A launcher may have put a prefix before its name."""
    with suppress(OSError), acting_as_owner(pid):
        return b"P2P_ENTERED=" in _environment(pid, 1)
    return False


def host_folder(env: Mapping[str, str]) -> str:
    """The path that identifies the attempt with these variables on this host."""
    return env.get(HOST_FOLDER) or env.get("P2P_JOB_DIR", "")


def initial_environment() -> dict[str, str]:
    """The variables that this process was started with. Python adds to `os.environ`."""
    entries = (os.fsdecode(entry).partition("=") for entry in Path("/proc/self/environ").read_bytes().split(b"\0"))
    return {name: value for name, _, value in entries if name}


def name_of(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/comm").read_text(errors="replace").strip()
    except OSError:
        return ""


def command_of(pid: int, most_bytes: int = COMMAND_BYTES) -> str:
    try:
        with Path(f"/proc/{pid}/cmdline").open("rb") as file:
            return file.read(most_bytes).replace(b"\0", b" ").decode(errors="replace").strip()
    except OSError:
        return ""


def signal_exactly(pid: int, start: int, number: int) -> bool:
    """Signals the process only if it started at ``start``. Returns False if it has exited."""
    try:
        with ProcessHandle(pid) as process:
            stat = read_stat(pid)
            if stat is None or stat.start != start:
                return False
            process.send_signal(number)
            return True
    except OSError:
        return False


def signal_group(group: int, number: int) -> None:
    """Safe only for a group that contains an unreaped child of this process."""
    with suppress(ProcessLookupError, PermissionError):  # all its processes have exited, or one is set-user-id
        os.killpg(group, number)


def signal_child(pid: int, number: int) -> None:
    """Safe only for an unreaped child of this process."""
    with suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)


def signal_rest(main: int, number: int) -> None:
    """Signals a group except for its leader, which must be an unreaped child of this process. Scans /proc."""
    for stat in scan():
        if stat.group == main and stat.pid != main:
            signal_exactly(stat.pid, stat.start, number)


def signal_as_terminal(main: int, number: int) -> list[int]:
    """Signals the group of an unreaped child of this process, and returns its members. Scans /proc.

    Without a terminal, ``uv run`` passes a signal on, and that second one would interrupt its program's save."""
    members = [stat for stat in scan() if stat.group == main]
    parents = {stat.parent for stat in members}
    for stat in members:
        if stat.pid not in parents or name_of(stat.pid) != "uv":
            signal_exactly(stat.pid, stat.start, number)
    signal_group(main, signal.SIGCONT)
    return [stat.pid for stat in members]


def listen_for_signals(*numbers: int) -> int:
    """Returns a descriptor from which the numbers of these signals can be read. Children get the default handling."""
    reading, writing = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    for number in numbers:
        signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    return reading


def die_of(number: int) -> None:
    """Ends this process by the signal that killed its child, without a core dump."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with suppress(OSError, ValueError):  # SIGKILL has no handler
        signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)


def adopt_orphans() -> bool:
    """Makes this process the subreaper of its descendants. Returns False if that is unsupported, as in older gVisor."""
    return bool(ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0)


def set_name(name: str) -> None:
    """Sets the short name of this process. Writing to ``/proc/self/comm`` would do the same, but not in gVisor."""
    ctypes.CDLL(None).prctl(_PR_SET_NAME, name.encode(), 0, 0, 0)


def boot_id() -> str:
    """Identifies this boot of the machine. Older releases of gVisor have no boot id, so the boot time is used there."""
    try:
        return BOOT_ID.read_text().strip()
    except FileNotFoundError:
        return next(line for line in Path("/proc/stat").read_text().splitlines() if line.startswith("btime "))
