"""Stands in for the GPU: a step takes a tenth of a second without using the CPU, and can fail as on a real one.

It also logs the time of every step to the lab's shared folder, which survives power cuts. With ``UNDISTURBED`` in the
environment it does nothing.
"""

import json
import os
import signal
import socket
import threading
import time
from pathlib import Path

STEP_SECONDS = 0.1
HANG = signal.SIGRTMIN + 7
EVENTS, HURRY = Path("/shared/events"), Path("/shared/hurry")


def lost_file(host: str, *, blocks: bool) -> Path:
    """The file that exists while the host's GPU is lost. A running program then either blocks or crashes."""
    return Path(f"/shared/{host}-{'blocks' if blocks else 'crashes'}")


def now() -> float:
    """Seconds on a clock that the lab's machines share, and on which the kernel records the start of a process."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Gpu:
    def __init__(self, job: str, rank: int) -> None:
        self._job, self._rank, self._due, self._hangs = job, rank, 0.0, False
        self._blocks, self._crashes = (lost_file(socket.gethostname(), blocks=blocks) for blocks in (True, False))
        self._is_real = "UNDISTURBED" not in os.environ
        if self._is_real:
            ticks = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19])
            self._log("start", ticks / os.sysconf("SC_CLK_TCK"), rank=rank, host=socket.gethostname(), pid=os.getpid())
            signal.signal(HANG, lambda *_: setattr(self, "_hangs", True))
            if self._blocks.exists() or self._crashes.exists():
                raise RuntimeError("No CUDA GPUs are available")

    def compute(self, steps_done: int) -> None:
        if not self._is_real:
            return
        while self._hangs:
            pass
        if self._blocks.exists():
            threading.Event().wait()
        if self._crashes.exists():
            raise RuntimeError("CUDA error: unspecified launch failure")
        if self._rank == 0 and not (self._due and HURRY.exists()):
            self._log("step", now(), done=steps_done)
        self._due = max(self._due, now() - STEP_SECONDS / 2) + STEP_SECONDS  # the CPU's part of a step overlaps
        if not HURRY.exists():
            time.sleep(max(0, self._due - now()))

    def _log(self, event: str, at: float, **fields: object) -> None:
        with EVENTS.open("a") as file:
            file.write(json.dumps({"event": event, "at": round(at, 3), "job": self._job, **fields}) + "\n")
