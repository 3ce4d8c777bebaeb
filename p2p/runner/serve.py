"""Sets up the runner's process (lock, name, signals, umask), then runs the daemon."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
from collections.abc import Callable
from pathlib import Path

from p2p.runner.address import LOCK_NAME
from p2p.runner.daemon import RunnerDaemon, write_log
from p2p.runner.linux import processes, signals
from p2p.runner.orphans import PROCESS_NAME
from p2p.runner.store import RunnerStore
from p2p.system import locks

OBJECTS_A_COLLECTION = 20_000  # the GC threshold; a few dozen starts reach the default of 700


def run(directory: Path, ready: Callable[[], None]) -> int:
    """Runs until the daemon exits. Also returns 0 if another runner already serves this directory."""
    umask = os.umask(0o077)
    os.chdir(directory)
    if (lock := locks.take(directory / LOCK_NAME)) is None:
        write_log(f"another runner serves {directory}; nothing to do")
        ready()
        return 0
    processes.set_name(PROCESS_NAME)
    signals.hold()
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    if not processes.adopt_orphans():
        write_log("this kernel has no subreapers: a process whose parent has exited may outlive its job")
    store = RunnerStore(directory)
    gc.freeze()
    gc.set_threshold(OBJECTS_A_COLLECTION)
    with lock:
        asyncio.run(_serve(directory, store, ready, umask))
    return 0


async def _serve(directory: Path, store: RunnerStore, ready: Callable[[], None], umask: int) -> None:
    def listening() -> None:
        os.umask(umask)  # jobs inherit it; the runner's own files exist by now, or are made with a mode of their own
        ready()

    await RunnerDaemon(directory, store).run(listening)
