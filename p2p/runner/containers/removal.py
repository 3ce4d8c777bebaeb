"""``python -m p2p.runner.containers.removal RECORD``: kills a container's processes, and removes it through its engine.

The runner starts this as a process, because an engine may take long to respond. The record is deleted on success.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from pathlib import Path

from p2p.runner.containers import record as records
from p2p.runner.containers.init import KILL_SECONDS, signal_descendants
from p2p.runner.containers.record import Record
from p2p.runner.linux import processes

PROCESS_SECONDS = 10.0  # for the processes to exit after SIGKILL
ENGINE_SECONDS = 15.0
# The engine may be removing the container itself, or may have done so.
_GONE = ("no such container", "no container with", "already in progress")


def main(path: Path) -> int:
    record = records.read(path)
    if record is not None:
        _kill(record)
        if problem := _remove(record):
            sys.stderr.write(f"the container {path.stem} is not removed yet: {problem}\n")
            return 1
    path.unlink(missing_ok=True)
    return 0


def _kill(record: Record) -> None:
    """The init normally does this itself, and then exits."""
    deadline = time.monotonic() + PROCESS_SECONDS
    while record.init and record.is_alive(record.init) and time.monotonic() < deadline:
        signal_descendants(record.init[0], signal.SIGKILL)
        processes.signal_exactly(record.init[0], record.init[1], signal.SIGCONT)
        time.sleep(KILL_SECONDS)


def _remove(record: Record) -> str:
    """Returns an error message, or ""."""
    if not record.remove:
        return ""
    try:
        done = subprocess.run(record.remove, env=record.env, capture_output=True, check=False, timeout=ENGINE_SECONDS)
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)
    said = done.stderr.decode(errors="replace").strip()
    if done.returncode == 0 or any(words in said.lower() for words in _GONE):
        return ""
    return said or f"exit code {done.returncode}"


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
