"""Keeps a node running on a host without systemd. Uploaded as ``keeper.py``; uses only the standard library.

``python -I keeper.py DIR`` runs ``DIR/fleet/run`` while ``DIR/run/wanted`` exists, holding ``DIR/run/keeper.lock``. It
restarts the node indefinitely, with a backoff of 1 to 60 seconds that resets after a minute of uptime.

The keeper has its own session and ignores SIGHUP, so it outlives the login. SIGTERM stops the node cleanly first, while
SIGKILL leaves it running. Jobs belong to the runner and are not affected.
"""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import IO

STEADY_SECONDS = 60.0
FIRST_PAUSE, LONGEST_PAUSE = 1.0, 60.0
LOG_BYTES, KEPT_LOGS = 50 * 1024 * 1024, 4
LOOK_SECONDS = 0.2
CLUSTER_LOST = 3  # the exit code of a node that has stopped itself because of `cluster.lost_seconds`
FAREWELL_SECONDS = 90.0  # a clean shutdown normally takes a second or two


class Respawner:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._wanted = folder / "run/wanted"
        self._log = folder / "logs/p2p.log"
        self._told_to_end = False

    def run(self) -> int:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, self._on_sigterm)
        signal.signal(signal.SIGINT, self._on_sigterm)
        lock = (self._folder / "run/keeper.lock").open("a+")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            return 0  # another keeper has it
        lock.truncate(0)
        lock.write(str(os.getpid()))
        lock.flush()
        pause, ends = FIRST_PAUSE, 0
        self._count(ends)
        while self._goes_on():
            began = time.monotonic()
            code = self._one_life()
            if code == CLUSTER_LOST or not self._goes_on():
                break
            pause = FIRST_PAUSE if time.monotonic() - began >= STEADY_SECONDS else pause
            ends += 1
            self._count(ends)
            self._say(f"the node exited with code {code}; restarting in {pause:g} s")
            self._wait(pause)
            pause = min(pause * 2, LONGEST_PAUSE)
        return 0

    def _count(self, ends: int) -> None:
        """Records the number of exits, so that `wait_ready` can detect a crash loop."""
        try:
            (self._folder / "run/ends").write_text(str(ends))
        except OSError:
            pass  # a full disk

    def _goes_on(self) -> bool:
        return not self._told_to_end and self._wanted.exists()

    def _one_life(self) -> int:
        """Runs the node once and returns its exit code."""
        with self._open_log() as log:
            try:
                node = subprocess.Popen(
                    ["/bin/sh", str(self._folder / "fleet/run")],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd=self._folder,
                    start_new_session=True,
                )
            except OSError as error:
                self._say(f"the node cannot be started: {error}")
                return 1
        while node.poll() is None:
            if self._told_to_end:
                return self._farewell(node)
            self._bound_log()
            self._nap(node)
        return node.returncode

    def _farewell(self, node: subprocess.Popen[bytes]) -> int:
        node.terminate()
        try:
            return node.wait(FAREWELL_SECONDS)
        except subprocess.TimeoutExpired:
            self._say(f"killing the node, which did not exit within {FAREWELL_SECONDS:g} s of SIGTERM; no data is lost")
            node.kill()
            return node.wait()

    def _nap(self, node: subprocess.Popen[bytes]) -> None:
        try:
            node.wait(LOOK_SECONDS)
        except subprocess.TimeoutExpired:
            pass

    def _wait(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while self._goes_on() and time.monotonic() < until:
            time.sleep(LOOK_SECONDS)

    def _on_sigterm(self, *_: object) -> None:
        self._told_to_end = True

    # -- the log -----------------------------------------------------------------------------------------------------

    def _open_log(self) -> IO[bytes]:
        self._log.parent.mkdir(parents=True, exist_ok=True)
        return self._log.open("ab")

    def _say(self, text: str) -> None:
        with self._open_log() as log:
            log.write(f"{time.strftime('%Y-%m-%d %H:%M:%S')} keeper: {text}\n".encode())

    def _bound_log(self) -> None:
        """Rotates by copying and truncating, because the node keeps the file open."""
        try:
            if self._log.stat().st_size < LOG_BYTES:
                return
            for number in range(KEPT_LOGS - 1, 0, -1):
                older = Path(f"{self._log}.{number}")
                if older.exists():
                    older.rename(f"{self._log}.{number + 1}")
            Path(f"{self._log}.1").write_bytes(self._log.read_bytes())
            os.truncate(self._log, 0)
        except OSError:
            pass  # a full disk; retried at the next poll


if __name__ == "__main__":
    sys.exit(Respawner(Path(sys.argv[1])).run())
