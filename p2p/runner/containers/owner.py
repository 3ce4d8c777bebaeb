"""The runner's side of containers: removes each one whose keeper is gone, whichever runner or node started it."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

from p2p.runner.containers import record as records
from p2p.runner.containers.record import Record
from p2p.runner.linux import tags

AGAIN_SECONDS = 30.0  # after a failed removal, for example while the engine's daemon is down


class Containers:
    """`folder` holds the records. The caller reaps the processes that this starts, and reports them to `on_exit`."""

    def __init__(self, folder: Path, log: Callable[[str], None]) -> None:
        self._folder, self._log = folder, log
        self.removals: dict[int, tuple[str, Callable[[], None]]] = {}  # (container, what follows), by pid
        self._failed_at: dict[str, float] = {}

    def read(self, name: str) -> Record | None:
        return records.read(self._path(name))

    def remove(self, name: str, then: Callable[[], None]) -> None:
        """Calls `then` once the container is gone, or its removal has failed and is left to `sweep`."""
        record = self.read(name)
        try:
            if record is not None and not record.removed:
                self.removals[_spawn_removal(self._path(name))] = (name, then)
                return
            self._path(name).unlink(missing_ok=True)
        except OSError as error:
            self._failed_at[name] = time.monotonic()
            self._log(f"cannot remove the container {name}: {error}")
        then()

    def on_exit(self, pid: int, status: int) -> None:
        name, then = self.removals.pop(pid)
        self._failed_at.pop(name, None)
        if status:
            self._failed_at[name] = time.monotonic()
        then()

    def sweep(self, in_use: Callable[[], Collection[str]]) -> None:
        """Removes the containers of setups, of earlier runners, and of failed removals. `in_use` returns the containers
        whose records the runner will still read."""
        names: set[str] = set()
        with suppress(OSError):
            names = {path.stem for path in self._folder.iterdir() if path.suffix == records.SUFFIX}
        for name in names and names - {*in_use(), *(name for name, _ in self.removals.values())}:
            if time.monotonic() >= self._failed_at.get(name, -AGAIN_SECONDS) + AGAIN_SECONDS:
                record = self.read(name)
                if record is None or not record.is_alive(record.keeper):
                    self.remove(name, lambda: None)

    def _path(self, name: str) -> Path:
        return self._folder / f"{name}{records.SUFFIX}"


def _spawn_removal(record: Path) -> int:
    """Its errors go to the runner's log."""
    command = [sys.executable, "-S", "-P", "-m", "p2p.runner.containers.removal", str(record)]
    env = {**os.environ, "PYTHONPATH": str(Path(__file__).resolve().parents[3])}
    pid = os.posix_spawn("/proc/self/exe", command, env, setsigmask=())
    tags.give(pid, tags.FOREIGN)
    return pid
