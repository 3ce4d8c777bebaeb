"""Stops everything that a demo has started: its nodes, their runners, and the jobs.

Runners and jobs outlive their node by design, so stopping the nodes is not enough. This file runs as a process of its
own, which waits until the demo closes its standard input. That also happens when the demo crashes or is killed.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

import psutil

MARK = "ORCHESTRATOR_DEMO_FOLDER"  # set for the nodes, and inherited by their jobs
GRACE_SECONDS = 20.0


def stop_all(folder: Path) -> None:
    """Stops the processes of the demo in `folder`. The nodes go first, because a node would restart its runner."""
    _stop(lambda: [process for process in _processes(folder) if _is_node(process)])
    _stop(lambda: _processes(folder))


def _stop(find: Callable[[], list[psutil.Process]]) -> None:
    """Sends SIGTERM once to each process, and SIGKILL to those that are left after the grace period."""
    kill_at = time.monotonic() + GRACE_SECONDS
    signalled: set[psutil.Process] = set()
    while (found := find()) and time.monotonic() < kill_at + GRACE_SECONDS:
        late = time.monotonic() > kill_at
        for process in found:
            if late or process not in signalled:
                with contextlib.suppress(psutil.Error):
                    process.send_signal(signal.SIGKILL if late else signal.SIGTERM)
        signalled.update(found)
        time.sleep(0.1)


def _processes(folder: Path) -> list[psutil.Process]:
    """A runner does not inherit the mark, but its environment names its directory. Zombies have no environment."""
    found = []
    for process in psutil.process_iter(["environ"]):
        environment = process.info["environ"] or {}
        runner = Path(environment.get("P2P_RUNNER_DIR", "/"))
        if environment.get(MARK) == str(folder) or runner.is_relative_to(os.path.realpath(folder)):
            found.append(process)
    return found


def _is_node(process: psutil.Process) -> bool:
    with contextlib.suppress(psutil.Error):
        return "--node-id" in process.cmdline()
    return False


if __name__ == "__main__":
    sys.stdin.read()
    stop_all(Path(sys.argv[1]))
