"""The first process of a container: starts the keeper's command, and is the subreaper of its descendants.

It runs in the node's Python, which is mounted into the container, so the image needs neither Python nor a shell. It
does for the container what `p2p.runner.supervisor` does for other jobs when the main process exits.
"""

from __future__ import annotations

import errno
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from p2p.runner import line_buffering
from p2p.runner.confinement import restriction
from p2p.runner.containers import entry_points, hub_home, unkept
from p2p.runner.containers.channel import TERM_MAIN, address, pause_address
from p2p.runner.containers.entrance import ContainerEntrance
from p2p.runner.json_lines import JsonLinesChannel
from p2p.runner.leftovers.watch import Leftovers, descendants_of
from p2p.runner.linux import process_tree, processes
from p2p.runner.masking import mask_of_job
from p2p.runner.pauses.server import PauseServer
from p2p.system.exit_codes import NOT_RUNNABLE, of_failed_start

IMAGE_PATH = "/.p2p/image-path"  # in the PATH that the keeper sends, this stands for the image's own
DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
KILL_SECONDS = 0.02  # between two rounds of SIGKILL
TICK_NS = 20_000_000  # the times of files are behind the clock by less than this
_OOM_COUNTERS = ("/sys/fs/cgroup/memory.events", "/sys/fs/cgroup/memory/memory.oom_control")


def main() -> int:
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(address(sys.argv[1]))
    keeper = JsonLinesChannel(connection)
    if not keeper.peer.is_trusted:  # the keeper is gone, and another user has taken its address
        return 1
    streams = socket.recv_fds(connection, 1, 3)[1]
    order = keeper.receive()
    if order is None:
        return 1
    processes.adopt_orphans()
    try:
        if order.get("confinement"):
            restriction.apply(order["confinement"], streams=streams[1:])
    except OSError as error:
        keeper.send({"failure": f"cannot confine the job in its container: {error.strerror}", "code": NOT_RUNNABLE})
        return 0
    with _home(keep_images=order["images_home"]) as home:
        keeper.send(_run(keeper, order, hub_home.applied(_environment(order, home)), streams))
    return 0


def _run(keeper: JsonLinesChannel, order: dict[str, Any], env: dict[str, str], streams: list[int]) -> dict[str, Any]:
    wakeups = processes.listen_for_signals(signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
    command, cwd, kills = order["command"], order["cwd"], _oom_kills()
    since_ns = time.time_ns() - TICK_NS
    try:
        os.chdir(cwd)
    except OSError as error:
        return {"failure": f"cannot enter the directory {cwd!r}: {error.strerror}", "code": NOT_RUNNABLE}
    try:
        stdin, stdout, stderr = streams
        child = subprocess.Popen(command, env=env, stdin=stdin, stdout=stdout, stderr=stderr, start_new_session=True)
    except OSError as error:
        return _not_started(command[0], error, env["PATH"])
    child.returncode = 0  # `ContainerProcesses` reaps it
    has_entrypoint = order["has_entrypoint"]
    activated = partial(entry_points.environment_behind, child.pid) if has_entrypoint else dict
    entrance = ContainerEntrance(env, stderr, activated, is_confined=bool(order.get("confinement")))
    job = ContainerProcesses(
        child.pid, order["leftover_seconds"], order["stop_signal"], env if order.get("is_job") else None
    )
    with _listening(pause_address(processes.host_folder(env))) as for_pauses:
        keeper.send({"pid": child.pid})
        outcome = job.watch(keeper, wakeups, entrance, for_pauses)
    unkept.report(
        order["searched"],
        order["kept"],
        since_ns,
        rescue=order["rescue"],
        folder=order["folder"],
        makes_copies=order["copies_unkept"] and not job.was_stopped,
    )
    return outcome | {"out_of_memory": order["has_memory_limit"] and _oom_kills() > kills}


class ContainerProcesses:
    """The processes of the container. `job_env` is None for a side command, whose leftovers are not awaited."""

    def __init__(self, main: int, leftover_seconds: float, stop_signal: int, job_env: dict[str, str] | None) -> None:
        self._main, self._leftover_seconds, self._stop_signal = main, leftover_seconds, stop_signal
        self._outcome: dict[str, Any] = {}  # set when the main process has exited
        self._kill_at: float | None = None
        self._stopping = False
        self._signalled: dict[int, str] = {}  # command lines, by pid
        self._pauses = PauseServer()
        self._began = time.monotonic()
        self._job_env = job_env
        self._leftovers: Leftovers | None = None  # while they may finish their work
        self._look_at = 0.0

    @property
    def was_stopped(self) -> bool:
        return self._stopping

    def watch(
        self, keeper: JsonLinesChannel, wakeups: int, entrance: ContainerEntrance, for_pauses: socket.socket | None
    ) -> dict[str, Any]:
        """Returns the outcome once no process is left."""
        sources = [wakeups, keeper.socket.fileno(), *([for_pauses.fileno()] if for_pauses else [])]
        while self._reap():
            left = self._await_leftovers()
            if self._kill_at is not None and (left := self._kill_at - time.monotonic()) <= 0:
                signal_descendants(os.getpid(), signal.SIGKILL)
                left = KILL_SECONDS
            ready = [] if keeper.has_message else select.select(sources + entrance.descriptors, [], [], left)[0]
            if set(entrance.descriptors) & set(ready):
                entrance.admit(is_exiting=self._stopping or bool(self._outcome))
            if for_pauses and for_pauses.fileno() in ready:
                self._pauses.admit(for_pauses)
            if wakeups in ready and signal.SIGTERM in os.read(wakeups, 4096):  # from `docker stop`
                self._terminate(TERM_MAIN)
            if keeper.has_message or keeper.socket.fileno() in ready:
                request = keeper.receive()
                if isinstance(request, int):
                    self._interrupt(request)
                elif request is not None:
                    self._terminate(request)
                else:
                    sources, self._kill_at = [wakeups], 0.0
        return self._outcome

    def _reap(self) -> bool:
        """Returns whether a process is left."""
        had_exited = bool(self._outcome)
        while True:
            try:
                pid, status, usage = os.wait4(-1, os.WNOHANG)
            except ChildProcessError:
                return False
            if not pid:
                break
            if os.WIFSTOPPED(status):  # by a pause
                continue
            if pid == self._main and not self._outcome:
                used = [usage.ru_utime, usage.ru_stime, usage.ru_maxrss / 1024]
                self._outcome = {"code": os.waitstatus_to_exitcode(status), "usage": used}
            elif had_exited and os.WIFSIGNALED(status) and pid in self._signalled:
                self._outcome.setdefault("cut_short", self._signalled[pid])
        if self._outcome and not had_exited:
            if (env := self._job_env) is None or self._outcome["code"]:
                self._end_leftovers()
            else:
                self._leftovers = Leftovers(env["P2P_JOB_DIR"], time.monotonic() - self._began, mask_of_job(env))
        return True

    def _await_leftovers(self) -> float | None:
        """Returns the seconds until the next look at them."""
        if self._leftovers is None:
            return None
        if not self._stopping and self._kill_at is None:
            if (left := self._look_at - time.monotonic()) > 0:
                return left
            if (seconds := self._leftovers.look(descendants_of([os.getpid()]))) is not None:
                self._look_at = time.monotonic() + seconds
                return seconds
        if self._leftovers.command:
            self._outcome["cut_short"] = self._leftovers.command
        self._end_leftovers()
        return None

    def _end_leftovers(self) -> None:
        self._leftovers = None
        self._terminate("")
        if not self._stopping and self._kill_at is None:  # otherwise the runner ends the grace period
            self._kill_at = time.monotonic() + self._leftover_seconds

    def _interrupt(self, number: int) -> None:
        self._stopping = True
        self._pauses.end()
        if not self._outcome:
            self._signalled |= dict.fromkeys(processes.signal_as_terminal(self._main, number), "")

    def _terminate(self, whom: str) -> None:
        """Signals the main process or the others, once each. Without `whom`, the command has exited."""
        self._stopping |= bool(whom)
        self._pauses.end()
        for stat, _ in process_tree.members({os.getpid(): True}):
            is_meant = (stat.pid == self._main) == (whom == TERM_MAIN) and stat.pid != os.getpid()
            if is_meant and stat.pid not in self._signalled:
                self._signalled[stat.pid] = processes.command_of(stat.pid)
                processes.signal_exactly(stat.pid, stat.start, self._stop_signal if whom else signal.SIGTERM)
                processes.signal_exactly(stat.pid, stat.start, signal.SIGCONT)


def signal_descendants(pid: int, number: int) -> None:
    for stat, _ in process_tree.members({pid: True}):
        if stat.pid != pid:
            processes.signal_exactly(stat.pid, stat.start, number)


@contextmanager
def _listening(name: str) -> Iterator[socket.socket | None]:
    with socket.socket(socket.AF_UNIX) as listener:
        try:
            listener.bind(name)
            listener.listen()
        except OSError:  # the job runs anyway
            yield None
        else:
            yield listener


def _environment(order: dict[str, Any], home: str) -> dict[str, str]:
    """The image's variables, overridden by the job's."""
    values = processes.initial_environment() | order.get("unmasked", {})
    of_image: dict[str, str] = {name: value for name, value in values.items() if value is not None}
    env: dict[str, str] = of_image | {"HOME": home} | order["env"]
    env["PATH"] = env["PATH"].replace(IMAGE_PATH, of_image.get("PATH", DEFAULT_PATH))
    return env | line_buffering.variables(env)


@contextmanager
def _home(*, keep_images: bool) -> Iterator[str]:
    """The image's home if this user can write to it, and otherwise a temporary one."""
    home = os.environ.get("HOME", "/")
    if keep_images and home != "/" and os.access(home, os.W_OK):
        yield home
        return
    try:
        home = tempfile.mkdtemp(prefix="home-")
    except OSError:
        yield "/"
        return
    try:
        yield home
    finally:
        shutil.rmtree(home, ignore_errors=True)


def _not_started(program: str, error: OSError, path: str) -> dict[str, Any]:
    why = error.strerror
    if error.errno == errno.ENOENT:
        why = "the image has no such program or interpreter" + ("" if "/" in program else f" in PATH={path!r}")
    return {"failure": f"cannot run {program!r}: {why}", "code": of_failed_start(error)}


def _oom_kills() -> int:
    for file in _OOM_COUNTERS:
        with suppress(OSError, KeyError):
            return int(dict(line.split() for line in Path(file).read_text().splitlines())["oom_kill"])
    return 0
