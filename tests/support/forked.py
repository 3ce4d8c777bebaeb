"""Runs ``p2pctl`` and nodes as forks, because starting an interpreter takes longer than most of their work.

There is one parent process per kind (``python -m tests.support.forked NAME orders|fleet|nodes``). It imports only what
every CLI command, every fleet command or every node imports. Each fork gets its own streams, directory and environment,
and exits normally. A test therefore sees the same as with ``python -m p2p`` or ``scripts/p2p_orchestrator.py``: the
exit code, signals, output during interpreter shutdown, and a node's arguments in ``ps``. Each command's own module is
imported in the fork. Anything that depends on startup (variables that Python reads, closed streams, terminals) needs a
real process; `tests.support.cli` and `tests.support.nodes` decide when.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import gc
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.patience import HUNG
from tests.support.processes import readable
from tests.support.repository import ROOT

MOST_BYTES = 128 << 10  # limit for the arguments and environment
START_SECONDS = 6 * HUNG  # only a hung interpreter takes this long to start
ROOM = "-" * 4_000  # a placeholder argument that a fork overwrites with its own
RUN = os.environ.get("PYTEST_XDIST_TESTRUNUID", str(os.getpid()))


class Fork:
    """A forked process with the interface of `subprocess.Popen`."""

    def __init__(self, words: Sequence[str], told: int) -> None:
        self.args = list(words)
        self.returncode: int | None = None
        self._told, self._said, self._lock = told, b"", threading.Lock()
        assert self._hear(1, START_SECONDS), "the fork did not start"
        self.pid = int(self._said.split()[0])

    def _hear(self, lines: int, seconds: float | None) -> bool:
        until = time.monotonic() + seconds if seconds is not None else None
        while self._said.count(b"\n") < lines:
            left = max(until - time.monotonic(), 0.0) if until is not None else None
            if not readable(self._told, left):
                return False
            more = os.read(self._told, 100)
            assert more, "the parent of the forks has exited"
            self._said += more
        return True

    def poll(self) -> int | None:
        """The exit code, -N for signal N; None while it runs."""
        with self._lock:
            return self._ended(0.0)

    def wait(self, timeout: float | None = None) -> int:
        """Its exit code; raises subprocess.TimeoutExpired."""
        with self._lock:
            code = self._ended(timeout)
        if code is None:
            assert timeout is not None
            raise subprocess.TimeoutExpired(self.args, timeout)
        return code

    def _ended(self, seconds: float | None) -> int | None:
        if self.returncode is None and self._hear(2, seconds):
            self.returncode = int(self._said.split()[1])
            os.close(self._told)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):  # it has just exited
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class Parent:
    """The parent process of all forks of one kind, shared by all pytest workers. The first request for a fork starts
    it, and it exits when no client is connected."""

    def __init__(self, kind: str, number: int = 0) -> None:
        self._kind, self._number, self._lock = kind, number, threading.Lock()
        self._door: socket.socket | None = None

    def begin(
        self, words: Sequence[str], streams: Sequence[int], *, env: Mapping[str, str], cwd: Path, **more: Any
    ) -> Fork:
        """Start a fork with these arguments and with `streams` as stdin, stdout and stderr."""
        asked = json.dumps({"words": list(words), "env": dict(env), "cwd": str(cwd), **more}).encode()
        assert len(asked) < MOST_BYTES
        told, says = os.pipe()
        try:
            socket.send_fds(self._opened(), [asked], [*streams, says])
        finally:
            os.close(says)
        return Fork(words, told)

    def _opened(self) -> socket.socket:
        with self._lock:
            while self._door is None:
                self._door = self._connected() or self._started()
                if self._door is not None:
                    atexit.register(self._door.close)
            return self._door

    @property
    def _name(self) -> str:
        return f"p2p-tests-{RUN}-{self._kind}-{self._number}"

    def _connected(self) -> socket.socket | None:
        """Connect to the parent. Returns None if there is none or it is about to exit."""
        door = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        door.settimeout(START_SECONDS)
        with contextlib.suppress(ConnectionError):
            door.connect(f"\0{self._name}")
            if door.recv(1):
                door.settimeout(None)
                return door
        door.close()
        return None

    def _started(self) -> None:
        """Start the parent and wait until one listens. Another worker may start it concurrently."""
        env = {name: value for name, value in os.environ.items() if not name.startswith(("P2P_", "RINGRIFT_"))}
        command = [sys.executable, "-m", "tests.support.forked", self._name, self._kind, ROOM]
        subprocess.run(command, cwd=ROOT, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=True)


orders = Parent("orders")
fleet = Parent("fleet")
nodes = (Parent("nodes"), Parent("nodes", 1))  # different hash seeds: replicas must agree regardless of set order


def run(
    words: Sequence[str],
    *,
    env: Mapping[str, str],
    cwd: Path,
    stdin: str | None,
    seconds: float,
    patience: float | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run a command to completion. `patience` overrides how long it retries requests. Raises subprocess.TimeoutExpired,
    as `subprocess.run` does."""
    with tempfile.TemporaryFile() as given, tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        given.write((stdin or "").encode())
        given.seek(0)
        streams = [given.fileno(), out.fileno(), err.fileno()]
        process = orders.begin(words, streams, env=env, cwd=cwd, patience=patience)
        try:
            code = process.wait(seconds)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            raise
        for file in (out, err):
            file.seek(0)
        return subprocess.CompletedProcess(list(words), code, out.read().decode(), err.read().decode())


# -- the parent process ------------------------------------------------------------------------------------------------


def listen(name: str) -> socket.socket | None:
    """Bind the socket and daemonize, which signals the caller that it can connect. Returns None if another parent
    already has the name."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    try:
        listener.bind(f"\0{name}")
    except OSError:
        return None
    listener.listen(100)
    if os.fork():
        os._exit(0)
    os.setsid()
    return listener


def serve(listener: socket.socket) -> dict[str, Any] | None:
    """Serve fork requests. Returns the request in each fork, and None in the parent once all clients have
    disconnected."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reap the intermediate processes automatically
    doors = [listener]
    while True:
        for door in select.select(doors, [], [])[0]:
            if door is listener:
                doors.append(listener.accept()[0])
                doors[-1].send(b".")
                continue
            asked, streams, _, _ = socket.recv_fds(door, MOST_BYTES, 4)
            if not asked:
                door.close()
                doors.remove(door)
                if len(doors) == 1:
                    return None
            elif not os.fork():
                for door in doors:
                    door.close()
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return _begun(json.loads(asked), streams)
            for stream in streams:
                os.close(stream)


def _begun(asked: dict[str, Any], streams: list[int]) -> dict[str, Any]:
    """Fork again and return in the child. This process reports the child's pid and exit code."""
    told = streams.pop()
    os.setsid()  # see `NodeProcess.start`
    process = os.fork()
    if process:
        for stream in streams:
            os.close(stream)  # a pipe's reader gets EOF only when all writers have closed it
        os.write(told, b"%d\n" % process)
        os.write(told, b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(process, 0)[1]))
        os._exit(0)
    os.close(told)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.chdir(asked["cwd"])
    os.environ.clear()
    os.environ.update(asked["env"])
    return asked


def _say(command: Sequence[str]) -> None:
    """Set the command line that ``ps`` and ``/proc`` show, by overwriting the original arguments in memory."""
    of_it = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    first, end = int(of_it[45]), int(of_it[46])  # arg_start and arg_end of proc(5)
    text = b"\0".join(word.encode() for word in command)
    assert len(text) < end - first, "the command line is too long"
    ctypes.memmove(first, text.ljust(end - first, b"\0"), end - first)


def main() -> int:
    """Run the parent process. Each fork continues as the real program of its kind."""
    name, kind = sys.argv[1:3]
    listener = listen(name)
    if listener is None:
        return 0
    gc.disable()  # imports create little garbage
    if kind == "nodes":
        from p2p.api import dashboard
        from p2p.main import main as go_on

        dashboard.assets()  # every node would compress the same files
    else:
        from p2p.cli import app, client, lazy  # noqa: F401 - what `main` imports before it knows which order it is
        from p2p.cli.main import main as go_on
    if kind == "fleet":
        from p2p.cli.fleet import commands as cli  # noqa: F401 - with asyncssh and all it needs
    gc.freeze()
    gc.enable()
    asked = serve(listener)
    if asked is None:
        return 0
    if asked.get("patience") is not None:
        client.PATIENCE_SECONDS = asked["patience"]
    if kind == "nodes":
        _say([sys.executable, str(ROOT / "scripts/p2p_orchestrator.py"), *asked["words"]])
    sys.argv[1:] = asked["words"]
    return go_on()


if __name__ == "__main__":
    sys.exit(main())
