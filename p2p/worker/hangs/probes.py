"""Examines a silent job closely: whether its busy processes compute, where they are, and what they wait for."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from p2p.job_folder.small_files import opened
from p2p.system.tasks import in_thread
from p2p.worker.hangs import channels, memory
from p2p.worker.hangs.activity import ProcessActivity
from p2p.worker.inspection import python_stack
from p2p.worker.inspection.processes import command_of
from p2p.worker.inspection.python_stack import PythonStack, UnreadableStacks
from p2p.worker.inspection.waits import ThreadWait, wait_of

MOST_PROCESSES = 128  # whose stacks are read
DUMPS = 4  # that must be equal if a process waits for a stuck GPU
MOST_SOURCE_BYTES = 1 << 20
WAIT_READS, WAIT_READ_SECONDS = 20, 0.01  # a thread that only ticks may be running when it is read
_LOOP = re.compile(rb"\s*(while|pass|continue)\b")


class ProbedProcess(NamedTuple):
    command: str
    rank: str = ""  # its $RANK
    stacks: tuple[PythonStack, ...] = ()  # the main thread's first; none unless it runs Python
    problem: str = ""  # why it could not be read
    is_looping: bool = False  # its interpreter is at a loop statement, and so not in a long native call


class HangProbe(NamedTuple):
    """`work` is what shows that the job advances. The other fields are then empty."""

    work: str = ""
    processes: Mapping[int, ProbedProcess] = {}
    waits: Mapping[int, ThreadWait] = {}  # by thread
    outside: Mapping[str, bool] = {}  # see `channels.leading_outside`
    listening: frozenset[str] = frozenset()  # see `channels.open_to_clients`


async def take(activity: ProcessActivity) -> HangProbe:
    """Never returns if a process is stuck in the kernel."""
    sample, problems = activity.last, {}
    busy = {sample.threads[thread].pid for thread in activity.busy}
    for pid in busy:
        if waits_for_gpu(activity, pid):  # the driver and NCCL count their spins, so only Python must stand still
            if await _python_moves(pid):
                return HangProbe("its Python code runs")
            continue
        threads = [thread for thread in activity.busy if sample.threads[thread].pid == pid]
        if changes := await in_thread(memory.changes, pid, threads):
            return HangProbe("its processes compute")
        if changes is None:
            problems[pid] = "the memory of a busy process could not be read"
    probe = await in_thread(_from_proc, activity)
    processes = dict(probe.processes)
    for n, (pid, process) in enumerate(processes.items()):
        try:
            if n >= MOST_PROCESSES:
                raise UnreadableStacks(f"it has more than {MOST_PROCESSES} processes")
            stacks = await python_stack.of_threads(pid, with_locals=pid in busy)
            is_looping = pid in busy and await in_thread(_is_looping, pid, stacks)
            processes[pid] = process._replace(stacks=stacks, problem=problems.get(pid, ""), is_looping=is_looping)
        except UnreadableStacks as error:
            processes[pid] = process._replace(problem=str(error))
    return probe._replace(processes=processes)


def waits_for_gpu(activity: ProcessActivity, pid: int) -> bool:
    if pid in activity.last.on_any_gpu:
        return set(activity.gpus) == {"stuck"}
    gpus = zip(activity.gpus, activity.last.gpus, strict=True)
    return any(state == "stuck" and pid in gpu.pids for state, gpu in gpus)


def has_moved(before: HangProbe, after: HangProbe) -> bool:
    """Whether a local variable of a busy process has changed. This finds loops that are too slow for `memory`."""
    for pid in before.processes.keys() & after.processes.keys():
        for old, new in zip(before.processes[pid].stacks[:1], after.processes[pid].stacks[:1], strict=False):
            frames = zip(reversed(old.frames), reversed(new.frames), strict=False)
            if any(frame.function == other.function and frame.variables != other.variables for frame, other in frames):
                return True
    return False


async def _python_moves(pid: int) -> bool:
    with suppress(UnreadableStacks):  # the next read reports it
        dumps = [await python_stack.of_threads(pid, with_locals=True) for _ in range(DUMPS)]
        return len({stacks[0].frames for stacks in dumps if stacks}) > 1
    return False


def _is_looping(pid: int, stacks: tuple[PythonStack, ...]) -> bool:
    for frame in (frame for stack in stacks if stack.has_gil for frame in stack.frames):
        path = f"/proc/{pid}/{'root' if frame.file.startswith('/') else 'cwd'}/{frame.file}"
        with suppress(OSError, IndexError), opened(path) as source:
            if source is not None and _LOOP.match(os.read(source, MOST_SOURCE_BYTES).splitlines()[frame.line - 1]):
                return True
    return False


def _from_proc(activity: ProcessActivity) -> HangProbe:
    sample, waits = activity.last, dict[int, ThreadWait]()
    for _ in range(WAIT_READS):
        for id, thread in sample.threads.items():
            if id not in waits or not waits[id].is_known:
                waits[id] = wait_of(thread.pid, id, disk=thread.state == "D")
        if all(wait.is_known or id in activity.busy for id, wait in waits.items()):
            break
        time.sleep(WAIT_READ_SECONDS)
    awaited = {name for wait in waits.values() for name in wait.channels or ()}
    processes = {pid: ProbedProcess(command_of(stat), _rank_of(pid)) for pid, stat in sample.processes.items()}
    return HangProbe(
        "", processes, waits, channels.leading_outside(awaited, processes), channels.open_to_clients(awaited)
    )


def _rank_of(pid: int) -> str:
    entries: Collection[bytes] = ()
    with suppress(OSError):
        entries = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    return next((entry[5:].decode() for entry in entries if entry.startswith(b"RANK=") and entry[5:].isdigit()), "")
