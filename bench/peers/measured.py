"""The measurements that all queues share. A task reports completion by writing a byte to the named pipe ``$DONE``,
which is the cheapest channel that works from every queue's worker processes.

This module runs in each queue's environment, so it uses only the standard library.
"""

from __future__ import annotations

import json
import os
import select
import struct
import subprocess
import time
from collections.abc import Callable
from statistics import median

EMPTY, PROCESSES, STARTS = 4_000, 4_000, 50  # numbers of no-op, /bin/true and sequential tasks
WARM_UP = 10  # the warm-up runs 1/WARM_UP as many tasks
IDLE_SECONDS = 0.01
_pipe: int | None = None


def _say(what: bytes) -> None:
    global _pipe
    if _pipe is None:
        _pipe = os.open(os.environ["DONE"], os.O_WRONLY)
    os.write(_pipe, what)


def nothing() -> None:
    _say(b".")


def process() -> None:
    subprocess.run(["/bin/true"], check=True)
    _say(b".")


def now() -> None:
    _say(struct.pack("d", time.time()))


class Pipe:
    """Reads the tasks' reports."""

    def __init__(self) -> None:
        if not os.path.exists(os.environ["DONE"]):  # noqa: PTH110
            os.mkfifo(os.environ["DONE"])
        self._end = os.open(os.environ["DONE"], os.O_RDWR)  # O_RDWR avoids EOF when a writer closes

    def empty(self) -> None:
        """Discards extra reports from a queue that ran some tasks twice."""
        while select.select([self._end], [], [], 0)[0]:
            os.read(self._end, 1 << 16)

    def wait(self, size: int) -> bytes:
        found = b""
        while len(found) < size:
            found += os.read(self._end, size - len(found))
        return found


def rate(run: Callable[[int], object], count: int) -> float:
    """Tasks per second from the first submit to the last completion. `run` returns when all have finished."""
    run(count // WARM_UP)
    began = time.perf_counter()
    run(count)
    return count / (time.perf_counter() - began)


def start_ms(start: Callable[[], float]) -> float:
    """Milliseconds from a submit to the start of the task, which `start` returns as unix seconds."""
    taken = []
    for _ in range(STARTS):
        time.sleep(IDLE_SECONDS)
        began = time.time()
        taken.append((start() - began) * 1000)
    return median(taken[STARTS // WARM_UP :])


def report(
    *,
    empty: Callable[[int], object] | None = None,
    processes: Callable[[int], object] | None = None,
    start: Callable[[], float] | None = None,
) -> None:
    """Measures, and prints a line of JSON."""
    told = {
        "empty": rate(empty, EMPTY) if empty else None,
        "processes": rate(processes, PROCESSES) if processes else None,
        "start_ms": start_ms(start) if start else None,
    }
    print(json.dumps(told), flush=True)


def report_by_pipe(submit: Callable[[str, int], object]) -> None:
    """For queues with their own workers. `submit(name, count)` enqueues tasks named nothing, process or now."""
    pipe = Pipe()

    def run(name: str) -> Callable[[int], object]:
        def all_of(count: int) -> None:
            pipe.empty()
            submit(name, count)
            pipe.wait(count)

        return all_of

    def start() -> float:
        pipe.empty()
        submit("now", 1)
        return float(struct.unpack("d", pipe.wait(8))[0])

    report(empty=run("nothing"), processes=run("process"), start=start)
