"""Injects the faults of `tests.tools.regressions` into copies of the project, one at a time, and runs the test that
detects each.

A copy has the tracked files and local changes, but no .venv. This interpreter runs its tests, and PYTHONPATH points
their subprocesses at the copy. The tests first run without any fault, because a test that already fails proves nothing.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from queue import SimpleQueue
from typing import NamedTuple

from tests.support.repository import GIT, ROOT
from tests.tools.regressions import FAULTS, Fault

LONGEST_SECONDS = 600.0  # for one run of pytest
GREEN, RED = 0, 1  # pytest's exit codes when tests have run


class Verdict(NamedTuple):
    name: str
    found: bool
    seconds: float
    why: str  # the test's failure message, or why there was none

    def __str__(self) -> str:
        return f"{'found' if self.found else 'NOT FOUND':9}  {self.name}"


def exam(names: Sequence[str], *, jobs: int = 1) -> Iterator[Verdict]:
    """Yield the verdict for each of these faults as soon as it is known."""
    with tempfile.TemporaryDirectory(prefix="fixed-") as folder:
        first = Path(folder, "0")
        _copy(first)
        ended, said = _pytest(first, "-m", "not campaign", *sorted({FAULTS[name].test for name in names}))
        if ended not in (GREEN, RED):
            raise RuntimeError(f"the tests do not run:\n{said}")
        red = {line.split()[1].partition("[")[0] for line in _summary(said)}
        copies: SimpleQueue[Path] = SimpleQueue()
        copies.put(first)
        for number in range(1, min(jobs, len(names))):
            copies.put(shutil.copytree(first, Path(folder, str(number)), symlinks=True))

        def judge(name: str) -> Verdict:
            if FAULTS[name].test in red:
                return Verdict(name, found=False, seconds=0.0, why="its test fails even without the fault")
            copy = copies.get()
            try:
                return _judge(copy, name)
            finally:
                copies.put(copy)

        with ThreadPoolExecutor(max(jobs, 1)) as pool:
            yield from pool.map(judge, names)


def _judge(copy: Path, name: str) -> Verdict:
    fault, began = FAULTS[name], time.monotonic()
    with planted(copy, fault):
        ended, said = _pytest(copy, fault.test, "-x", "-m", "not campaign")
    told = [line.partition(" - ")[2] for line in _summary(said)] or said.strip().splitlines()[-1:]
    return Verdict(name, found=ended == RED, seconds=time.monotonic() - began, why=" ".join(told))


@contextmanager
def planted(copy: Path, fault: Fault) -> Iterator[None]:
    """Apply the fault for the duration of the block."""
    path = copy / fault.file
    right, about = path.read_text(encoding="utf-8"), path.stat()
    if right.count(fault.right) != 1:
        raise LookupError(f"{fault.file} must contain {fault.right!r} exactly once: update tests/tools/regressions.py")
    path.write_text(right.replace(fault.right, fault.wrong), encoding="utf-8")
    try:
        yield
    finally:
        path.write_text(right, encoding="utf-8")
        os.utime(path, ns=(about.st_atime_ns, about.st_mtime_ns))  # keeps the cached bytecode valid


def _copy(to: Path) -> None:
    listed = [*GIT, "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.run(listed, check=True, capture_output=True, text=True).stdout.split("\0"):
        if name and (ROOT / name).is_file():  # skips uncommitted deletions
            (to / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, to / name, follow_symlinks=False)


def _pytest(copy: Path, *words: str) -> tuple[int | None, str]:
    """Run pytest and return (exit code or None on timeout, output)."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    env |= {"PYTHONPATH": str(copy), "COLUMNS": "400"}  # pytest omits failure messages in a narrow terminal
    env.pop("PYTHONDONTWRITEBYTECODE", None)
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "-p", "no:schemathesis", *words]
    with tempfile.TemporaryFile("w+", encoding="utf-8", errors="replace") as said:
        process = subprocess.Popen(
            command, cwd=copy, env=env, stdout=said, stderr=subprocess.STDOUT, start_new_session=True
        )
        try:
            ended = process.wait(LONGEST_SECONDS)
        except BaseException as error:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            if not isinstance(error, subprocess.TimeoutExpired):
                raise
            return None, f"it took longer than {LONGEST_SECONDS:.0f} s"
        said.seek(0)
        return ended, said.read()


def _summary(said: str) -> list[str]:
    """A line for each failed test: ``FAILED file::test[…] - why``."""
    return [line for line in said.splitlines() if line.startswith(("FAILED ", "ERROR "))]


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.tools.regressions", description="Check that the tests still detect past bugs."
    )
    parser.add_argument(
        "names", nargs="*", metavar="name", help="a fault's title in tests/tools/regressions.py (default: all)"
    )
    parser.add_argument(
        "--jobs", type=int, default=1, metavar="N", help="number of faults to check in parallel (default: 1)"
    )
    asked = parser.parse_args()
    if unknown := sorted(set(asked.names) - FAULTS.keys()):
        parser.error(f"there is no fault called {unknown[0]!r}")
    verdicts = []
    for verdict in exam(asked.names or list(FAULTS), jobs=asked.jobs):
        verdicts.append(verdict)
        print(f"{verdict}: {verdict.why[:100]}", flush=True)
    print()
    for verdict in verdicts:
        print(f"{verdict.seconds:5.1f} s  {FAULTS[verdict.name].commit}  {verdict}")
    lost = sum(not verdict.found for verdict in verdicts)
    print(f"\n{len(verdicts) - lost} of {len(verdicts)} found")
    return 1 if lost else 0
