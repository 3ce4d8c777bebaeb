"""Holds one pause for the other end of a connection, on threads that do not depend on the rest of this process.

The node sends a `PauseRequest` and receives a `PauseResponse`, each as a line of JSON. The pause ends when the node
closes its side, or at its limit. The holder sends an empty string before any process resumes, and closes its side
afterwards. Its threads stay until the `writes` that the pause has cut are complete.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from p2p.runner.json_lines import JsonLinesChannel
from p2p.runner.linux import processes
from p2p.runner.pauses import alarm, restarts, writes
from p2p.runner.pauses.tracer import PtraceStopper
from p2p.system.job_user import acting_as_owner
from p2p.system.syscalls import first_ready

REQUEST_SECONDS = 5.0
REAP_SECONDS = 0.05  # between two checks for dead tracees
EXIT_CHECK_SECONDS = 0.0005
THREAD_NAME = "p2p-pause"


class PauseRequest(NamedTuple):
    job: str
    attempt: int
    processes: Sequence[Sequence[int]]  # pids with their start times
    stop_seconds: float  # for the processes to stop
    limit_seconds: float  # of the whole pause
    quiet_seconds: float  # see `restarts.arrange`
    frozen: Sequence[int] = ()  # of these processes; they are traced only for `restarts` and `writes`
    known: Sequence[int] = ()  # see `Stopper.stop`


class PauseResponse(NamedTuple):
    paused: Sequence[int] = ()
    obstacles: Sequence[tuple[int, str]] = ()  # by pid
    tracer: int = 0  # the thread; 0 if it has not touched any process


class PauseHolder:
    """This process must call ``wait4(-1)``, which passes dead tracees on to their parents."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self.key: tuple[str, int] | None = None  # of the attempt, once the request has arrived
        self.is_done = False

    def start(self) -> None:
        try:
            threading.Thread(target=self._serve, name="pause", daemon=True).start()
        except RuntimeError:  # at a limit on threads
            self._close()

    def end(self) -> None:
        """Ends the pause early. Does not block."""
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_RD)

    def _serve(self) -> None:
        try:
            self._connection.settimeout(REQUEST_SECONDS)
            node = JsonLinesChannel(self._connection)
            message = node.receive()
            request = PauseRequest(**{name: message[name] for name in PauseRequest._fields if name in message})
        except (OSError, TypeError, ValueError):
            pass
        else:
            self.key = (request.job, request.attempt)
            self._supervise(node, request)
        finally:
            self._close()

    def _supervise(self, node: JsonLinesChannel, request: PauseRequest) -> None:
        tracer = PtraceStopper(request.quiet_seconds)
        thread = threading.Thread(target=self._trace, args=(node, request, tracer), name="tracer", daemon=True)
        with alarm.waking_after(request.limit_seconds):
            thread.start()
            thread.join(REAP_SECONDS)
            while thread.is_alive():
                tracer.release_dead_threads()
                thread.join(REAP_SECONDS)
            while processes.read_stat(f"self/task/{thread.native_id}") is not None:  # `join` returns before its exit
                time.sleep(EXIT_CHECK_SECONDS)

    def _trace(self, node: JsonLinesChannel, request: PauseRequest, tracer: PtraceStopper) -> None:
        began, connection = time.monotonic(), self._connection.fileno()
        if first_ready([connection], 0.0) is not None:  # the node has stopped waiting
            return
        processes.set_name(THREAD_NAME)
        try:
            tracer.stop(_to_trace(request), began + request.stop_seconds, request.known)
            thread = threading.get_native_id() if tracer.seized or tracer.paused else 0
            node.send(PauseResponse(sorted(tracer.paused), list(tracer.obstacles.items()), thread)._asdict())
            if tracer.paused:
                first_ready([connection], max(began + request.limit_seconds - time.monotonic(), 0.0))
        finally:
            node.send("")
            tracer.resume()
            if tracer.cut:
                with suppress(OSError):
                    self._connection.shutdown(socket.SHUT_RDWR)
                tracer.finish_writes()

    def _close(self) -> None:
        with self._connection, suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
        self.is_done = True


def is_traced(pid: int) -> bool:
    """Whether a pause has stopped this process, and not a debugger."""
    tracer = processes.tracer_of(pid)
    if not tracer or processes.name_of(tracer) != THREAD_NAME:
        return False
    stat = processes.read_stat(pid)
    return stat is not None and stat.state != "S"  # otherwise it is finishing a write


def _to_trace(request: PauseRequest) -> list[tuple[int, int]]:
    return [(pid, start) for pid, start in request.processes if pid not in request.frozen or _needs_restart(pid)]


def _needs_restart(pid: int) -> bool:
    """Whether a thread of a frozen process was in a call that the tracer must restart or continue."""
    with acting_as_owner(pid):
        calls = {processes.system_call_of(pid, thread) for thread in processes.live_threads(pid)}
    return writes.CAN_CONTINUE and not calls.isdisjoint({*restarts.CALLS, *writes.CALLS})
