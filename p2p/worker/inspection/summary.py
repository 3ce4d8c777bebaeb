"""Summarizes in one sentence what a job is doing, to explain why it seems stuck.

A job's processes mostly wait for each other, so the summary names the process at the end of that chain.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from coordination.wording import span
from p2p.worker.gpu.accounting import SPINNING_CORES
from p2p.worker.gpu.devices import IDLE_BELOW
from p2p.worker.inspection.processes import ENDED, STOPPED, WORKS, Idle, InspectedProcess
from p2p.worker.inspection.waits import CHILD

MOST_COMMAND = 60  # characters
WORTH_TELLING_SECONDS = 10.0  # shorter pauses are usual
SPINNING = 0.5  # cores; below this, a process is not busy-waiting


def story(
    found: Sequence[InspectedProcess],
    *,
    gpus: int = 0,
    gpu_percent: float | None = None,
    silent_seconds: float = math.inf,
) -> str:
    """`gpus` is the job's GPU count, and `gpu_percent` its utilization of the busiest one, if that is known.
    `silent_seconds` is the age of its last output: a program can print with too little CPU to count as working."""
    living = [process for process in found if process.state != ENDED]
    if not living:
        return "all its processes have exited, and its result is about to be reported"
    if any(process.state == WORKS for process in living):
        return _work(living, gpus, gpu_percent)
    idle = min([*(process.idle for process in living), Idle(silent_seconds)], key=lambda idle: idle.seconds)
    long = idle.seconds >= WORTH_TELLING_SECONDS
    return f"it {f'has done nothing for {_span(idle)}' if long else 'waits'}: {_reason(found, living)}"


def says(process: InspectedProcess) -> str:
    if process.state == ENDED:
        return "has exited, and its parent has not reaped it"
    if process.state == STOPPED:
        return f"is stopped; unless the cluster has paused it, `kill -CONT {process.pid}` resumes it"
    return str(process.wait or "works")


def _work(living: Sequence[InspectedProcess], gpus: int, gpu_percent: float | None) -> str:
    cores = sum(process.cpu_percent for process in living) / 100
    busiest = _name(max(living, key=lambda process: process.cpu_percent))
    used = f"{cores:.1f} cores" if cores >= 1.05 else f"{100 * cores:.0f} % of a core"
    idle = bool(gpus) and gpu_percent is not None and gpu_percent < IDLE_BELOW
    if idle and SPINNING <= cores <= gpus * SPINNING_CORES:
        return (
            f"its GPUs are idle, and {busiest} keeps {used} busy, which is typical of a process that only waits for "
            "its GPU or for the other ranks"
        )
    moved = sum((process.read_bytes_per_second or 0) + (process.written_bytes_per_second or 0) for process in living)
    words = [used, *([f"{moved / 1e6:.0f} MB/s of disk I/O"] if moved >= 1e6 else [])]
    if gpus and gpu_percent is not None:
        words.append(f"{gpu_percent:.0f} % of its busiest GPU")
    return f"it is working, and uses {', '.join(words)}; the busiest process is {busiest}"


def _reason(found: Sequence[InspectedProcess], living: Sequence[InspectedProcess]) -> str:
    """Which process the others wait for, and what that one waits for."""
    by_pid, parents = {process.pid: process for process in living}, {process.parent for process in living}
    for process in found:
        parent = by_pid.get(process.parent)
        if process.state == ENDED and parent is not None and parent.pid not in parents:
            ago = f" {_span(process.idle)} ago" if process.idle.seconds >= WORTH_TELLING_SECONDS else ""
            return f"{_name(process)} has exited{ago}, and {_name(parent)}, which started it, still {says(parent)}"
    ends = [process for process in living if process.wait is None or process.wait.kind != CHILD] or list(living)
    last = next((process for process in ends if process.pid not in parents), ends[0])
    return f"{_name(last)} {says(last)}"


def name_of(pid: int, command: str, rank: str = "") -> str:
    shown = f"{command[:MOST_COMMAND]}…" if len(command) > MOST_COMMAND else command
    return f"`{shown}` (rank {rank}, pid {pid})" if rank else f"`{shown}` (pid {pid})"


def _name(process: InspectedProcess) -> str:
    return name_of(process.pid, process.command)


def _span(idle: Idle) -> str:
    return f"{'at least ' * idle.at_least}{span(idle.seconds)}"
