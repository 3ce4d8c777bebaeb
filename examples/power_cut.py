"""Imitates the loss of a machine for the tutorial: ``python examples/power_cut.py data/NODE``.

Killing a local node is not enough, because its jobs keep running and `scripts/start` restarts it. This program also
kills the node's runner and jobs, and leaves nothing time to save or to hand over.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import sys
from pathlib import Path

import psutil


def main() -> None:
    parser = argparse.ArgumentParser(description="Kill a local node, its runner and its jobs with SIGKILL.")
    parser.add_argument("data", type=Path, help="the node's data directory, such as data/n1")
    data = parser.parse_args().data
    lock = data / "node.lock"
    if not _is_held(lock):
        sys.exit(f"no node runs with its data in {data}")
    processes = [psutil.Process(int(lock.read_text()))]
    for process in psutil.process_iter(["environ"]):
        if (process.info["environ"] or {}).get("P2P_RUNNER_DIR") == str((data / "runner").resolve()):
            processes += [process, *process.children(recursive=True)]
    lock.write_text("")  # `scripts/start` restarts a node that leaves its pid here
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()
    print(f"killed {data.name}, its runner and its jobs")


def _is_held(lock: Path) -> bool:
    """The pid in a lock file that no process holds may belong to another program by now."""
    try:
        with lock.open() as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


if __name__ == "__main__":
    main()
