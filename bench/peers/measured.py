"""What is measured of each queue, and how its tasks tell that they are done: a byte in a named pipe, whose path is in
``DONE``. Tasks run in processes that we have not started, so there is no shorter way that all of them share.

Only the standard library, for this runs in the Python of each queue.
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

EMPTY, PROCESSES, STARTS = 4_000, 4_000, 50  # tasks that do nothing, that run /bin/true, that come one at a time
WARM_UP = 10  # so many times fewer, before anything is measured
IDLE_SECONDS = 0.01
_pipe: int | None = None


def _say(what: bytes) -> None:
    global _pipe
    if _pipe is None:
        _pipe = os.open(os.environ["DONE"], os.O_WRONLY)
    os.write(_pipe, what)


def nothing() -> None:
    """A task."""
    _say(b".")


def process() -> None:
    """A task."""
    subprocess.run(["/bin/true"], check=True)
    _say(b".")


def now() -> None:
    """A task."""
    _say(struct.pack("d", time.time()))


class Pipe:
    """Reads what tasks say."""

    def __init__(self) -> None:
        if not os.path.exists(os.environ["DONE"]):  # noqa: PTH110
            os.mkfifo(os.environ["DONE"])
        self._end = os.open(os.environ["DONE"], os.O_RDWR)  # also writing: else reading it ends with the first writer

    def empty(self) -> None:
        """Drops what a queue says that runs some tasks twice."""
        while select.select([self._end], [], [], 0)[0]:
            os.read(self._end, 1 << 16)

    def wait(self, size: int) -> bytes:
        found = b""
        while len(found) < size:
            found += os.read(self._end, size - len(found))
        return found


def rate(run: Callable[[int], object], count: int) -> float:
    """Tasks a second, from the first submit to the last end. `run` returns when all of them have ended."""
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
    """For queues with workers of their own. `submit` sends so many tasks of a name: nothing, process or now."""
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
