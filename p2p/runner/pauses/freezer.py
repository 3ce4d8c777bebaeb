"""Pauses processes of a job that has a cgroup, with the freezer of cgroup v2. This also works under a debugger.

    job-<job>.<attempt>/
        pause-<deadline>/       is frozen
            <pid>/              has one process, so that the kernel reports for each whether it has stopped

These groups enable no controller, so the job's memory limit still applies. A frozen group stays frozen when its creator
dies. A separate process therefore thaws it at the deadline (`thaw`), and so does the runner.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from p2p.runner.linux import groups, processes, thaw
from p2p.runner.pauses import writes
from p2p.runner.pauses.stopping import Stopper


class Freezer(Stopper):
    def __init__(self, group: Path) -> None:
        super().__init__()
        self._group = group
        self.moved: set[int] = set()
        self._threads: dict[Path, set[int]] = {}  # of each group that has frozen

    def is_on(self) -> bool:
        """Whether all paused threads are still frozen. Nothing else moves a thread in, or freezes the group."""
        with suppress(OSError):
            is_whole = all(threads <= _numbers(own / "cgroup.threads") for own, threads in self._threads.items())
            return is_whole and _numbers(self._group / "cgroup.freeze") == {1}
        return False

    def _advance(self, pid: int) -> None:
        own = self._group / str(pid)
        if pid not in self.moved and writes.is_writing(pid):  # it is left to the tracer, which can continue the write
            self.obstacles[pid] = writes.WRITING
            return
        try:
            if pid not in self.moved:
                own.mkdir(exist_ok=True)
                (own / "cgroup.procs").write_text(str(pid))
                self.moved.add(pid)
            if "frozen 1" in (own / "cgroup.events").read_text():
                threads, live = _numbers(own / "cgroup.threads"), processes.live_threads(pid)
                if live and live <= threads:
                    self._threads[own] = threads
                    self.paused |= {pid, *_numbers(own / "cgroup.procs")}  # with its newest children
        except ProcessLookupError:
            pass
        except OSError as error:
            self.obstacles[pid] = f"its cgroup cannot be frozen ({error.strerror})"


@contextmanager
def freezer_in(job_group: Path, deadline: float) -> Iterator[Freezer]:
    """Thaws its processes when the block ends, or at the monotonic `deadline`. Raises OSError before the block."""
    group = job_group / thaw.name_for(deadline)
    group.mkdir()
    guard = None
    try:
        (group / "cgroup.freeze").write_text("1")  # since Linux 5.2
        command = [sys.executable, "-I", "-S", thaw.__file__, str(group)]
        quiet = subprocess.DEVNULL
        guard = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, start_new_session=True)
        yield Freezer(group)
    finally:
        thaw.thaw(str(group))
        if guard is not None:
            with guard:
                guard.kill()


def is_frozen(pid: int) -> bool:
    """Whether a pause has frozen this process."""
    return thaw.is_pause(Path(groups.membership(pid)).parent.name)


def _numbers(file: Path) -> set[int]:
    return set(map(int, file.read_text().split()))
