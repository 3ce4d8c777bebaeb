"""Pauses some processes of a job for a few seconds, in a way that the job cannot see (`p2p.runner.pauses`).

Processes in the job's cgroup are frozen. The others are traced by their ancestor, which is the runner or the init of
the job's container.

Everything here blocks, and runs with the node's own permissions.
"""

from __future__ import annotations

import json
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Protocol

from p2p.runner.client import RunnerClient
from p2p.runner.containers.channel import pause_address
from p2p.runner.json_lines import JsonLinesChannel
from p2p.runner.linux import groups
from p2p.runner.linux.processes import Stat, is_exiting, peer_of, read_stat
from p2p.runner.pauses.freezer import Freezer, freezer_in
from p2p.runner.pauses.holder import PauseRequest, PauseResponse
from p2p.system.syscalls import first_ready

LIMIT_SECONDS = 3.0
STOP_SHARE = 0.5  # of the limit, for the processes to finish their system calls
END_SECONDS = 3.0  # for the holder to confirm that the processes run again
MOST_RESTARTS = 3  # of one system call that has a timeout, by pauses in quick succession
MOST_RESPONSE_BYTES = 1 << 20
NOT_ALLOWED = "an earlier attempt failed just after a pause"
RUNNER_TOO_OLD = "its runner is too old for that"
NO_RESPONSE = "the process that pauses it did not respond in time"


@dataclass(frozen=True, slots=True)
class Pause:
    """The processes that one pause has stopped. `Pause()` means that nothing is paused.

    A process that has exited meanwhile is not in `pids`, and does not count as an `obstacle`.
    """

    pids: frozenset[int] = frozenset()  # every thread of these processes is stopped, outside any write
    obstacle: str = ""  # why a requested process, or a child that it has just created, is not among them
    checks: Sequence[Callable[[], bool]] = ()

    def is_on(self) -> bool:
        """Whether `pids` have been stopped ever since the pause began. False if there are none."""
        return bool(self.pids) and all(check() for check in self.checks)


class _PausedSpec(Protocol):
    image: str | None
    may_be_paused: bool


class PausedJob(Protocol):
    """The members of the worker's `LocalJob` that a pause uses."""

    key: tuple[str, int]
    directory: str
    pid: int | None
    paused_at: float
    pausing: threading.Lock

    @property
    def spec(self) -> _PausedSpec: ...


class Pauser:
    def __init__(self, job: PausedJob, runner: RunnerClient) -> None:
        self._job, self._runner = job, runner
        self._intervals = deque[float](maxlen=MOST_RESTARTS)  # the seconds before each of the last pauses

    @contextmanager
    def paused(self, processes: Sequence[Stat], known: Sequence[int] = ()) -> Iterator[Pause]:
        """Pauses the processes until the block ends, or for `LIMIT_SECONDS`. Pauses of one job take turns. `known` are
        the pids among which they were chosen, so that a newer child is paused with its parent."""
        with self._job.pausing, ExitStack() as stack:
            if not processes:
                yield Pause()
            elif not self._job.spec.may_be_paused:
                yield Pause(obstacle=NOT_ALLOWED)
            elif self._runner.is_too_old:
                yield Pause(obstacle=RUNNER_TOO_OLD)
            else:
                yield self._pause({process.pid: process.start for process in processes}, known, stack)

    def _pause(self, starts: dict[int, int], known: Sequence[int], stack: ExitStack) -> Pause:
        job, began = self._job, time.monotonic()
        self._intervals.append(began - job.paused_at)
        stop_by, deadline = began + LIMIT_SECONDS * STOP_SHARE, began + LIMIT_SECONDS
        afterwards = stack.enter_context(ExitStack())
        freezer = self._freeze(starts, known, stop_by, deadline, stack)
        frozen, moved = (freezer.paused, freezer.moved) if freezer else (set(), set())
        request = PauseRequest(
            *job.key,
            processes=[(pid, start) for pid, start in starts.items() if pid in frozen or pid not in moved],
            stop_seconds=stop_by - time.monotonic(),
            limit_seconds=deadline - time.monotonic(),
            quiet_seconds=max(self._intervals),
            frozen=sorted(frozen),
            known=known,
        )
        trace = self._trace(request, deadline, stack)
        if moved or trace.may_have_stopped:
            self._note_pause()  # the job may fail before the block ends, if the limit ends the pause
            afterwards.callback(self._note_pause)
            stack.callback(self._note_pause)
        pids = frozenset(frozen | trace.paused)
        obstacles = (freezer.obstacles if freezer else {}) | trace.obstacles
        checks = [freezer.is_on] if freezer and frozen else []
        checks += [trace.is_on] if trace.paused - frozen else []
        obstacle = next((text for pid, text in obstacles.items() if pid not in pids), "")
        return Pause(pids, obstacle, [*checks, lambda: time.monotonic() < deadline])

    def _note_pause(self) -> None:
        self._job.paused_at = time.monotonic()

    def _freeze(
        self, starts: dict[int, int], known: Sequence[int], stop_by: float, deadline: float, stack: ExitStack
    ) -> Freezer | None:
        found = {pid: groups.membership(pid) for pid in starts}
        inside = {pid: group for pid, group in found.items() if groups.is_of(group, *self._job.key)}
        if len(set(inside.values())) != 1:
            return None
        try:
            folder = groups.folder_of(next(iter(inside.values())))
            freezer = stack.enter_context(freezer_in(folder, deadline))
        except (groups.UnusableCgroups, OSError):  # the processes are traced instead
            return None
        freezer.stop([(pid, starts[pid]) for pid in inside], stop_by, known)
        return freezer

    def _trace(self, request: PauseRequest, deadline: float, stack: ExitStack) -> _Trace:
        trace = _Trace()
        try:
            connection = stack.enter_context(self._connect())
            stack.callback(trace.end)
            trace.begin(connection, request, deadline)
        except OSError as error:
            trace.obstacles = {pid: f"it cannot be traced ({error.strerror})" for pid, _ in request.processes}
        return trace

    def _connect(self) -> socket.socket:
        """A connection to a `PauseHolder`. Raises OSError."""
        return _connect_to_init(self._job) if self._job.spec.image else self._runner.connect_for_pause()


class _Trace:
    """The node's side of the connection to a `PauseHolder`. An init may be under its job's control, so reads are
    limited."""

    def __init__(self) -> None:
        self.paused: set[int] = set()
        self.obstacles: dict[int, str] = {}
        self.may_have_stopped = False
        self._connection: socket.socket | None = None  # from the response until the end
        self._tracer, self._received = 0, b""

    def begin(self, connection: socket.socket, request: PauseRequest, deadline: float) -> None:
        connection.settimeout(LIMIT_SECONDS)
        JsonLinesChannel(connection).send(request._asdict())
        while b"\n" not in self._received and self._receive(connection, deadline):
            pass
        line, _, self._received = self._received.partition(b"\n")
        try:
            message: Any = json.loads(line)
            response = PauseResponse(**{name: message[name] for name in PauseResponse._fields})
            self.obstacles = {int(pid): str(text) for pid, text in response.obstacles}
            self._tracer, self.paused = int(response.tracer), set(map(int, response.paused))
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
            self.obstacles = {pid: NO_RESPONSE for pid, _ in request.processes}
            self.may_have_stopped = True
        else:
            self._connection, self.may_have_stopped = connection, bool(self._tracer)

    def is_on(self) -> bool:
        """A holder that dies may release its tracees before its connection closes, so its thread is checked too."""
        if self._connection is None or self._received or first_ready([self._connection.fileno()], 0.0) is not None:
            return False
        return not is_exiting(self._tracer)

    def end(self) -> None:
        """Returns when the processes run again, so that the next pause can trace them."""
        connection, self._connection = self._connection, None
        if connection is not None:
            deadline = time.monotonic() + END_SECONDS
            with suppress(OSError):
                connection.shutdown(socket.SHUT_WR)
            while self._receive(connection, deadline):
                pass

    def _receive(self, connection: socket.socket, deadline: float) -> bool:
        with suppress(OSError):
            left = deadline - time.monotonic()
            may_read = left > 0 and len(self._received) < MOST_RESPONSE_BYTES
            if may_read and first_ready([connection.fileno()], left) is not None:
                self._received += (data := connection.recv(1 << 16))
                return bool(data)
        return False


def _connect_to_init(job: PausedJob) -> socket.socket:
    """Raises OSError. Any process can take an abstract address, but only the init is the parent of the command."""
    with ExitStack() as on_error:
        connection = on_error.enter_context(socket.socket(socket.AF_UNIX))
        connection.setblocking(False)
        connection.connect(pause_address(job.directory))
        main = read_stat(job.pid or 0)
        if main is None or main.parent != peer_of(connection).pid:
            raise ConnectionRefusedError
        on_error.pop_all()
    return connection
