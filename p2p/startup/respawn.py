"""Restarts a node that has exited. Jobs belong to the runner and are not affected.

A node that stops cleanly removes its pid from ``node.lock`` and exits with 0. One that cannot start exits with 1 or 2,
and one that has lost its cluster with 3. Any other exit is a crash: the OOM killer, ``kill -9`` or a failed disk.

`NodeSupervisor` runs the node and applies a `RestartRule`. `main` uses it for ``p2pctl node start``, and `NodeKeeper`
for a fleet's host without systemd. Fleet uploads this file alone, as ``keeper.py``, so it uses only the standard
library.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO, NamedTuple

CLUSTER_LOST = 3  # the exit code of a node that has stopped itself because of `cluster.lost_seconds`
FATAL = 70  # the exit code of a node whose disk or state has failed
STEADY_SECONDS, LONGEST_PAUSE = 60.0, 60.0
LOG_BYTES, KEPT_LOGS = 50 * 1024 * 1024, 4
POLL_SECONDS = 0.2
STOP_SECONDS = 90.0  # a clean shutdown normally takes a second or two


class RestartRule(NamedTuple):
    """When a node is restarted. Its exits count as a row until it has run for `STEADY_SECONDS`."""

    restarts_after: Callable[[int], bool] = lambda code: code < 0 or code == FATAL
    pause_seconds: Callable[[int], float] = lambda exits: min(2 ** (exits - 1), LONGEST_PAUSE)
    max_exits: int | None = None


class NodeSupervisor:
    """With a `log`, the node writes to it and has its own session. Otherwise it shares both with this process."""

    def __init__(
        self, name: str, command: Sequence[str], rule: RestartRule, log: Path | None, cwd: Path | None
    ) -> None:
        self._name, self._command, self._rule, self._log, self._cwd = name, command, rule, log, cwd
        self.stopping = False

    def keep_running(self, exits: int = 0) -> int:
        """Returns the node's last exit code as a shell reports it, or 0 if a restart was no longer wanted."""
        while self.is_wanted():
            began, code = time.monotonic(), self._run_node()
            if not self._rule.restarts_after(code):
                return code
            if not self.is_wanted():
                break
            exits = 1 if time.monotonic() - began >= STEADY_SECONDS else exits + 1
            how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
            if exits == self._rule.max_exits:
                self.say(f"the node {how}; giving up after {exits} crashes in a row")
                return code if code > 0 else 128 - code
            self.pause(how, exits)
        return 0

    def is_wanted(self) -> bool:
        return not self.stopping

    def wait_for(self, node: subprocess.Popen[bytes]) -> int:
        return node.wait()

    def pause(self, how: str, exits: int) -> None:
        seconds = self._rule.pause_seconds(exits)
        self.say(f"the node {how}; restarting in {seconds:g} s")
        until = time.monotonic() + seconds
        while self.is_wanted() and time.monotonic() < until:
            time.sleep(POLL_SECONDS)

    def say(self, text: str) -> None:
        with contextlib.suppress(OSError), self._open_log() as log:  # a full disk: the node itself waits for space
            print(time.strftime("%Y-%m-%d %H:%M:%S"), f"{self._name}: {text}", file=log or sys.stderr, flush=True)

    def _run_node(self) -> int:
        with self._open_log() as log:
            try:
                node = subprocess.Popen(
                    self._command,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd=self._cwd,
                    start_new_session=log is not None,
                )
            except OSError as error:
                self.say(f"the node cannot be started: {error}")
                return 1
        return self.wait_for(node)

    def _open_log(self) -> contextlib.AbstractContextManager[IO[str] | None]:
        """Fails if the log's folder is gone, so that a node whose folders were deleted does not return empty."""
        return contextlib.nullcontext() if self._log is None else self._log.open("a", encoding="utf-8")


def rotate(log: Path, copies: Path, kept: int) -> None:
    """Moves a large log to ``COPIES.1`` by copying and truncating, because the node keeps the file open."""
    with contextlib.suppress(OSError):  # a full disk; the caller tries again later
        if log.stat().st_size < LOG_BYTES:
            return
        for number in range(kept - 1, 0, -1):
            if (older := Path(f"{copies}.{number}")).exists():
                older.rename(f"{copies}.{number + 1}")
        shutil.copyfile(log, f"{copies}.1")
        os.truncate(log, 0)


def main() -> None:
    """Restarts a node that `p2p.background` has started, after each crash.

    The task is on stdin, so that ``pkill -f p2p_orchestrator`` does not match this process.
    """
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    task = json.load(sys.stdin)
    if _died(task["pid"], Path(task["lock"])):
        supervisor = NodeSupervisor("scripts/start", task["command"], RestartRule(), Path(task["log"]), None)
        supervisor.pause("died", exits=1)
        supervisor.keep_running(exits=1)


def _died(pid: int, lock: Path) -> bool:
    """Waits for a process that is not a child. Returns True if it left its pid in the lock file and no node has the
    lock."""
    from p2p.system.syscalls import ProcessHandle  # not at the top, because ``keeper.py`` runs without the project

    with contextlib.suppress(ProcessLookupError), ProcessHandle(pid) as node:
        node.wait()
    try:
        with lock.open() as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return bool(file.read().strip())
    except OSError:
        return False


def is_keeper(pid: int) -> bool:
    try:
        return b"fleet/keeper.py\0" in Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False


class NodeKeeper(NodeSupervisor):
    """``python -I keeper.py DIR`` runs ``DIR/fleet/run`` while ``DIR/run/wanted`` exists, holding
    ``DIR/run/keeper.lock``. It restarts the node after any exit, unless the cluster is lost.

    The keeper has its own session and ignores SIGHUP, so it outlives the login. SIGTERM stops the node cleanly first,
    while SIGKILL leaves it running.
    """

    def __init__(self, folder: Path) -> None:
        self._run, self._node_log, self._ends = folder / "run", folder / "logs/p2p.log", 0
        rule = RestartRule(restarts_after=lambda code: code != CLUSTER_LOST)
        super().__init__("keeper", ["/bin/sh", str(folder / "fleet/run")], rule, self._node_log, folder)

    def run(self) -> None:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, self._on_signal)
        signal.signal(signal.SIGINT, self._on_signal)
        lock = (self._run / "keeper.lock").open("a+")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return  # another keeper has it
        except OSError as error:
            remedy = "mount its file system with support for flock, or choose a `dir` on a local disk"
            sys.exit(f"keeper: cannot lock {lock.name}: {error.strerror}; {remedy}")
        lock.truncate(0)
        lock.write(str(os.getpid()))
        lock.flush()
        self._record_ends()
        self.keep_running()

    def is_wanted(self) -> bool:
        return not self.stopping and (self._run / "wanted").exists()

    def wait_for(self, node: subprocess.Popen[bytes]) -> int:
        while not self.stopping:
            rotate(self._node_log, self._node_log, KEPT_LOGS)
            with contextlib.suppress(subprocess.TimeoutExpired):
                return node.wait(POLL_SECONDS)
        node.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            return node.wait(STOP_SECONDS)
        self.say(f"killing the node, which did not exit within {STOP_SECONDS:g} s of SIGTERM; no data is lost")
        node.kill()
        return node.wait()

    def pause(self, how: str, exits: int) -> None:
        self._ends += 1
        self._record_ends()
        super().pause(how, exits)

    def _open_log(self) -> contextlib.AbstractContextManager[IO[str] | None]:
        self._node_log.parent.mkdir(parents=True, exist_ok=True)
        return super()._open_log()

    def _record_ends(self) -> None:
        """Records the number of exits, so that `wait_ready` can detect a crash loop."""
        with contextlib.suppress(OSError):  # a full disk
            (self._run / "ends").write_text(str(self._ends))

    def _on_signal(self, *_: object) -> None:
        self.stopping = True


if __name__ == "__main__":
    NodeKeeper(Path(sys.argv[1])).run()
