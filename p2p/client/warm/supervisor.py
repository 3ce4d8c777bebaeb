"""The main process of a worker. It runs in the job, and imports only the standard library.

It receives batches from the program (`wire`) and passes their calls to a child process, so that it stays responsive
whatever a call does. If the child dies, the supervisor exits in the same way, and the job's record shows the cause.
"""

from __future__ import annotations

import hashlib
import hmac
import math
import os
import select
import signal
import socket
import sys
import time
from collections import deque
from contextlib import suppress
from typing import Any, NoReturn

from ..run_calls import ENV, FILES, LARGE, RAISED, exit_like, forwarded, publish, publish_if_small
from . import child, wire

CRASHED, TIMED_OUT = 70, 124  # exit codes; the second is that of timeout(1)
MOST_CONNECTIONS = 16  # that have not sent the secret
SEND_SECONDS = 20.0  # the longest time without progress
TICK_SECONDS = 0.05  # during a batch
IDLE_TICK_SECONDS = 1.0
OUTCOME_BYTES = 16  # the least that a call adds to the job's result


class _Child:
    """A process that runs calls. It is ready once its initializer has returned."""

    def __init__(self, initializer: Any, files: dict[str, Any] | None, inherited: list[socket.socket]) -> None:
        self.socket, theirs = socket.socketpair()
        signal.pthread_sigmask(signal.SIG_BLOCK, forwarded())  # until the child has reset the handlers
        self.pid = os.fork()
        if self.pid == 0:
            signal.set_wakeup_fd(-1)
            for number in (*forwarded(), signal.SIGCHLD):
                signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, forwarded())
        if self.pid == 0:
            for inherited_socket in (self.socket, *inherited):
                inherited_socket.close()
            with suppress(ConnectionError):
                child.serve(theirs, initializer, files)
            sys.exit(0)
        theirs.close()
        self.decoder, self.is_ready, self.is_open, self.calls = wire.Decoder(), False, True, 0
        self._code: int | None = None

    def exit_code(self) -> int | None:
        """Negative for a signal, and None while the process runs."""
        if self._code is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            self._code = os.waitstatus_to_exitcode(status) if pid else None
        return self._code

    def signal(self, number: int) -> None:
        if self.exit_code() is None:
            os.kill(self.pid, number)

    def stop(self) -> None:
        """Lets the process exit, and kills it after the job's grace period."""
        self.socket.close()
        deadline = time.monotonic() + float(ENV.get("P2P_GRACE_SECONDS", "30"))
        while self.exit_code() is None:
            if time.monotonic() > deadline:
                self.signal(signal.SIGKILL)
            time.sleep(0.002)


class Supervisor:
    """See `p2p.client.warm.worker_job.worker_call` for the `settings`."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = settings
        self._signals, self._wakeup = socket.socketpair()
        self._wakeup.setblocking(False)
        signal.set_wakeup_fd(self._wakeup.fileno())
        for number in (*forwarded(), signal.SIGCHLD):
            signal.signal(number, lambda *_: None)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._connections: dict[socket.socket, wire.Decoder] = {}
        self._program: socket.socket | None = None  # the connection that has sent the secret
        self._child: _Child | None = None
        self._initializer: Any = None
        self._batch = 0
        self._todo: deque[Any] = deque()  # the first one is running, or is about to
        self._large: dict[int, bytes] = {}
        self._messages: list[wire.Message] = []  # of this batch
        self._outcomes: list[dict[str, Any]] = []  # of all calls, while they may fit into the job's result
        self._outcome_bytes = 0
        self._call_at: float | None = None
        self._batch_at = self._heard_at = self._sent_at = time.monotonic()
        self._is_detached = self._is_stopping = False

    def run(self) -> NoReturn:
        while True:
            poll, sockets = select.poll(), {connection.fileno(): connection for connection in self._sockets()}
            for number in sockets:
                poll.register(number, select.POLLIN)
            for number, _ in poll.poll(1000 * (TICK_SECONDS if self._todo else IDLE_TICK_SECONDS)):
                if sockets[number].fileno() >= 0:
                    self._read(sockets[number])
            self._check_child()
            self._check_times()
            self._start_call()

    def _sockets(self) -> list[socket.socket]:
        of_child = [self._child.socket] if self._child is not None and self._child.is_open else []
        return [self._signals, *of_child, *self._connections, self._listener]

    def _read(self, ready: socket.socket) -> None:
        if ready is self._listener:
            self._accept()
            return
        try:
            data = ready.recv(child.READ_BYTES)
        except OSError:
            data = b""
        if ready is self._signals:
            self._on_signals(set(data) - {signal.SIGCHLD})
        elif self._child is not None and ready is self._child.socket:
            self._from_child(self._child, data)
        elif data:
            self._from_connection(ready, data)
        else:
            self._close(ready)

    def _on_signals(self, numbers: set[int]) -> None:
        self._is_stopping |= signal.SIGTERM in numbers
        for number in numbers:
            if self._child is not None:
                self._child.signal(number)
        if self._is_stopping and (self._child is None or not self._todo):
            self._exit(-signal.SIGTERM)

    def _check_times(self) -> None:
        now = time.monotonic()
        if self._call_at is not None and now - self._call_at > (self._settings["timeout_seconds"] or math.inf):
            self._abort(TIMED_OUT, f"the call exceeded its time limit of {self._settings['timeout_seconds']:g} s")
        if self._is_detached:
            if not self._todo:
                publish([_without_files(message[1]) for message in self._messages if message[0] == wire.OUTCOME])
                self._exit(RAISED if "raised" in self._messages[-1][1] else 0)
        elif now - self._heard_at > self._settings["gone_seconds"]:
            self._abort(0, f"exiting, because the program has been silent for {self._settings['gone_seconds']:g} s")
        elif now - self._batch_at > wire.BATCH_SECONDS:
            self._return_unstarted()
        if self._todo and now - self._sent_at > wire.BEAT_SECONDS:
            self._send(wire.BEAT)

    def _abort(self, code: int, why: str) -> NoReturn:
        if self._child is not None and self._todo:
            self._child.signal(signal.SIGTERM)
        self._exit(code, why)

    def _exit(self, code: int, why: str = "") -> NoReturn:
        self._listener.close()
        if self._child is not None:
            self._child.stop()
        if not code:
            with suppress(OSError):
                publish_if_small(None if self._todo or self._outcome_bytes > LARGE else self._outcomes)
        if why:
            print(why, file=sys.stderr, flush=True)
        os._exit(code and exit_like(code))

    # -- the program -------------------------------------------------------------------------------------------------

    def _accept(self) -> None:
        with suppress(OSError):
            connection, _ = self._listener.accept()
            if len(self._connections) > MOST_CONNECTIONS:
                self._close(next(other for other in self._connections if other is not self._program))
            self._connections[connection] = wire.Decoder()
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.settimeout(SEND_SECONDS)
            connection.sendall(wire.BANNER)

    def _close(self, connection: socket.socket) -> None:
        connection.close()
        del self._connections[connection]
        if connection is self._program:
            self._program = None

    def _from_connection(self, connection: socket.socket, data: bytes) -> None:
        decoder = self._connections[connection]
        decoder.buffer += data
        if connection is not self._program and len(decoder.buffer) >= wire.SECRET_BYTES:
            given = hashlib.sha256(decoder.buffer[: wire.SECRET_BYTES]).hexdigest()
            del decoder.buffer[: wire.SECRET_BYTES]
            if not hmac.compare_digest(given, self._settings["secret_hash"]):
                self._close(connection)
                return
            if self._program is not None:
                self._close(self._program)
            self._program = connection
        if connection is self._program:
            self._heard_at = time.monotonic()
        while connection is self._program and (message := decoder.next()) is not None:
            self._on_message(*message)

    def _on_message(self, kind: str, *values: Any) -> None:
        if kind == wire.RUN:
            self._batch, calls, large = values
            self._large = {number: self._large[number] if data is None else data for number, data in large.items()}
            self._todo, self._messages, self._batch_at = deque(calls), [], time.monotonic()
        elif kind == wire.HELLO:
            self._send(wire.HELLO, self._batch)
            for message in self._messages[values[1] :] if values[0] == self._batch else ():
                self._send(*message)
        elif kind == wire.INITIALIZER:
            (self._initializer,) = values
        elif kind == wire.PING:
            self._send(wire.BEAT)
        elif kind == wire.READ:
            try:
                self._send(wire.CONTENT, child.read(*values))
            except OSError as error:
                self._send(wire.CONTENT, str(error))
        elif kind == wire.DETACH:
            self._is_detached = True
        elif kind == wire.STOP:
            self._exit(*values)

    def _send(self, *message: Any) -> None:
        self._sent_at = time.monotonic()
        if self._program is None:
            return
        rest = memoryview(wire.encode(*message))
        try:
            while rest := rest[self._program.send(rest) :]:
                self._heard_at = time.monotonic()  # the program sends nothing while it reads a large result
        except OSError:
            self._close(self._program)

    def _report(self, *message: Any) -> None:
        self._messages.append(message)
        self._send(*message)

    def _return_unstarted(self) -> None:
        if len(self._todo) > 1:
            self._report(wire.RETURNED, len(self._todo) - 1)
            self._todo = deque([self._todo[0]])

    # -- the child ---------------------------------------------------------------------------------------------------

    def _start_call(self) -> None:
        if not self._todo or self._call_at is not None:
            return
        if self._child is None:
            self._child = _Child(self._initializer, self._settings["files"], [*self._sockets(), self._wakeup])
        if self._child.is_ready:
            self._call_at = time.monotonic()
            self._child.calls += bool(self._todo[0])
            with suppress(OSError):  # `_check_child` reports its exit
                self._child.socket.sendall(wire.encode(*self._with_large(self._todo[0])))

    def _with_large(self, call: Any) -> Any:
        """An empty call only makes the initializer run."""
        if not call:
            return ()
        function, arguments, named = call

        def pickled(piece: bytes | int) -> bytes:
            return piece if isinstance(piece, bytes) else self._large[piece]

        return (
            pickled(function),
            [*map(pickled, arguments)],
            {name: pickled(argument) for name, argument in named.items()},
        )

    def _from_child(self, process: _Child, data: bytes) -> None:
        process.is_open = bool(data)
        process.decoder.buffer += data
        if (message := process.decoder.next()) is None:
            return
        (outcome,) = message
        if self._is_stopping:  # the call may have returned early, so it has to run again
            self._exit(-signal.SIGTERM)
        if process.is_ready:
            self._finish_call(outcome)
        elif "raised" in outcome:
            self._finish_call({**outcome, wire.OF_INITIALIZER: True})
        process.is_ready = True
        if process.calls == self._settings["max_tasks_per_child"]:
            process.stop()
            self._child = None

    def _finish_call(self, outcome: dict[str, Any]) -> None:
        if outcome.keys() & {"raised", wire.LEFT_FILES, wire.TO_READ} and not self._is_detached:
            self._return_unstarted()  # the program may stop this worker, or read its files
        if self._todo.popleft() and self._outcome_bytes <= LARGE:
            self._outcome_bytes += OUTCOME_BYTES + len(outcome.get("pickled", "")) + len(str(outcome.get("returned")))
            self._outcomes += [_without_files(outcome)] if self._outcome_bytes <= LARGE else []
        self._call_at = None
        self._report(wire.OUTCOME, outcome)

    def _check_child(self) -> None:
        code = None if self._child is None else self._child.exit_code()
        if code is None:
            return
        what = "the call's process" if self._call_at is not None else "the worker's process"
        how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        self._exit(CRASHED if code in (0, RAISED) else code, f"{what} {how}")


def _without_files(outcome: dict[str, Any]) -> dict[str, Any]:
    """An outcome for the job's result."""
    return {key: value for key, value in outcome.items() if key not in (FILES, wire.TO_READ)}
