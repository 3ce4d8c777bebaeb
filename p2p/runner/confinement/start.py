"""Starts a confined job in a fork of the runner, because `launcher` would take 20 ms.

From the first such job on, one fork is kept ready, which halves the remaining delay.
"""

from __future__ import annotations

import gc
import marshal
import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import NamedTuple, NoReturn

from p2p.runner.confinement import door, kernel, restriction
from p2p.runner.confinement.link import DoorLink
from p2p.runner.linux import processes, tags
from p2p.runner.linux.posix_spawn import LOG_FLAGS, PreparedProcess
from p2p.system.exit_codes import NOT_RUNNABLE

SPARE_NAME = "p2p-spare"  # in ps
SPARE_SECONDS = 30.0  # then it is replaced, because ps shows the time of the fork as the start of the job
REFILL_SECONDS = 0.004  # a fork would compete with the job that has just started
_CONFINING, _ENTERING, _EXECUTING = "confining", "entering", "executing"


class NotConfined(Exception):
    """The job was not started. The message is for its author."""


class ConfinedProcess(NamedTuple):
    """Like `PreparedProcess`."""

    link: DoorLink
    argv: Sequence[str]
    env: Mapping[str, str]
    null: int
    logs: Sequence[str]
    directory: str

    def begin(self, program: str, pipes: Sequence[int] = (), on_pid: Callable[[int], None] = lambda pid: None) -> int:
        """Also raises NotConfined. `on_pid` is called as early as possible."""
        with self.link.open() as theirs:
            if self.link.policy.get("is_in_command"):
                process = PreparedProcess(self.argv, self.env, self.null, self.logs, "/", stdin=theirs.fileno())
                on_pid(pid := process.begin(program, pipes))
                return pid
            policy = dict(self.link.policy)
            order = marshal.dumps((policy, program, [*self.argv], dict(self.env), [*self.logs], self.directory))
            try:
                with closing(_spares.take()) as fork:
                    on_pid(fork.pid)
                    failure = fork.become(order, [theirs.fileno(), *pipes])
            finally:
                _spares.refill()
        if not failure:
            return fork.pid
        step, number, text = failure.split(" ", 2)
        if step == _CONFINING:
            raise NotConfined(f"cannot confine the job: {text}")
        if step == _ENTERING:
            raise NotConfined(f"cannot enter the directory {self.directory!r}: {text}")
        raise OSError(int(number), text)


class _Fork:
    """A child that waits to become a job, and exits when it is closed. Raises OSError."""

    def __init__(self, generation: int) -> None:
        self.generation = generation
        self._socket, theirs = socket.socketpair()
        with theirs:
            try:
                self.pid = os.fork() or _wait_and_become(theirs)
            except OSError:
                self.close()
                raise
        tags.give(self.pid, tags.FOREIGN)

    @property
    def is_alive(self) -> bool:
        with suppress(BlockingIOError):
            return bool(self._socket.recv(1, socket.MSG_DONTWAIT))
        return True

    def become(self, order: bytes, handles: Sequence[int]) -> str:
        """Returns the failure, or "" once the program runs."""
        socket.send_fds(self._socket, [b"\0"], handles)
        self._socket.sendall(order)
        self._socket.shutdown(socket.SHUT_WR)
        return _read_all(self._socket).decode(errors="replace")

    def close(self) -> None:
        self._socket.close()


class _Spares:
    """The thread that forks never ends, or the runner would take its children for orphans."""

    def __init__(self) -> None:
        self.generation = 0  # a fork of an earlier one is not used, even if it was still being made
        self._ready: list[_Fork] = []
        self._is_wanted, self._unstarted = threading.Event(), threading.Lock()

    def take(self) -> _Fork:
        with suppress(IndexError):
            if (fork := self._ready.pop()).is_alive and fork.generation == self.generation:
                return fork
            fork.close()
        return _Fork(self.generation)

    def refill(self) -> None:
        if self._unstarted.acquire(blocking=False):
            threading.Thread(target=self._keep_one, name="spares", daemon=True).start()
        self._is_wanted.set()

    def _keep_one(self) -> None:
        while True:
            if not self._is_wanted.wait(SPARE_SECONDS):
                with suppress(IndexError):
                    self._ready.pop().close()
            time.sleep(REFILL_SECONDS)
            self._is_wanted.clear()
            if not self._ready:
                with suppress(OSError):
                    self._ready.append(_Fork(self.generation))


_spares = _Spares()


def discard_spare() -> None:
    """Call it after a change of the runner's limits or umask, which an existing fork does not get."""
    _spares.generation += 1


def _wait_and_become(runner: socket.socket) -> NoReturn:
    """Runs in the child. The socket closes when the program is executed."""
    step = _EXECUTING
    try:
        _detach(keep=runner.fileno())
        _, handles, _, _ = socket.recv_fds(runner, 1, 3)
        for handle in handles:
            os.set_inheritable(handle, False)
        link, *pipes = handles
        policy, program, argv, env, logs, directory = marshal.loads(_read_all(runner))  # noqa: S302 - from the parent
        for number, handle in enumerate(pipes or [os.open(log, LOG_FLAGS, 0o666) for log in logs], 1):
            os.dup2(handle, number)
        step = _CONFINING
        restriction.apply(policy)
        door.start(link)
        step = _ENTERING
        os.chdir(directory)
        step = _EXECUTING
        os.execve(program, argv, env)  # noqa: S606 - this is the job
    except BaseException as error:
        number, text = (error.errno or 0, error.strerror) if isinstance(error, OSError) else (0, str(error))
        runner.send(f"{step} {number} {text}".encode(errors="replace"))
    finally:
        os._exit(NOT_RUNNABLE)


def _detach(*, keep: int) -> None:
    gc.disable()  # an object of the runner would close a descriptor that has another meaning here
    os.closerange(3, keep)
    try:
        kernel.call("close_range", keep + 1, 2**31 - 1, 0)
    except OSError:
        os.closerange(keep + 1, os.sysconf("SC_OPEN_MAX"))
    nothing = os.open(os.devnull, os.O_RDWR)
    for number in (0, 1, 2):
        os.dup2(nothing, number)
    os.setsid()
    os.chdir("/")
    processes.set_name(SPARE_NAME)
    for number in signal.valid_signals():  # a shell that starts the node with ``&`` makes it ignore some
        if signal.getsignal(number) not in (signal.SIG_DFL, None):
            signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def _read_all(connection: socket.socket) -> bytes:
    return b"".join(iter(lambda: connection.recv(1 << 16), b""))
