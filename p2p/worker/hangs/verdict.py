"""Says where a silent, inactive job is stuck, and whether anything could explain that. Pure.

The *drivers* are the processes that run the job's main loop: the topmost ones that are not launchers. A job certainly
hangs if each driver spins in place or waits for the job itself, and no thread may be waiting for a timer or for
anything outside the job.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from p2p.worker.hangs.activity import ProcessActivity
from p2p.worker.hangs.probes import HangProbe, waits_for_gpu
from p2p.worker.inspection import summary
from p2p.worker.inspection.python_stack import PythonStack
from p2p.worker.inspection.waits import CHILD

MOST_NAMED = 2  # processes
NO_PAST = "it has not made regular progress before"  # the last doubt, so it is given only if there is no other
# These match the frames of a stack, as ``FILE FUNCTION``.
_COLLECTIVE = re.compile(r"/(distributed_c10d|parallel/distributed|deepspeed/comm/\w+|horovod/.*|multihost_utils)\.py ")
_BACKWARD = re.compile(r"/torch/autograd/\w+\.py \w*backward$")  # where DistributedDataParallel reduces the gradients
_DATA_LOADER = re.compile(r"/dataloader\.py _try_get_data$")
_FOR_PRODUCER = re.compile(r"/(queue|threading|multiprocessing/\w+)\.py (?!is_set)")
_FOR_SERVER = re.compile(r"/(socket|ssl)\.py (?!accept)|/asyncio/base_events\.py _run_once|/grpc/")
_TELEMETRY = re.compile(r"/wandb/")  # it is always connected
_TELEMETRY_SERVICE = "wandb-core"
_LIBRARY = re.compile(r"/(site|dist)-packages/|/lib/python3[.\d]*/|^<frozen")


class HangEvidence(NamedTuple):
    """`doubt` is why the job may be healthy after all, or "" if it certainly hangs."""

    evidence: str
    doubt: str
    in_collective: bool = False  # all its drivers wait for other ranks


def judge(activity: ProcessActivity, probe: HangProbe, silent_since: float, *, is_gang: bool) -> HangEvidence:
    """`activity` has shown no work, and `probe` has the same processes."""
    case = _Case(activity, probe, silent_since)
    outside = [pid for pid in case.drivers if not case.is_in_collective(pid)]
    named = sorted(case.busy.difference(case.drivers)) + (outside or case.drivers or list(probe.processes))
    evidence = [*map(case.describe, named[:MOST_NAMED])]
    if 0 < len(outside) < len(case.drivers):
        evidence.append("its other ranks wait in a collective")
    evidence += ["it does little or no I/O", *case.gpu_evidence()]
    return HangEvidence(", and ".join(evidence), next(case.doubts(is_gang), ""), bool(case.drivers) and not outside)


class _Case:
    def __init__(self, activity: ProcessActivity, probe: HangProbe, silent_since: float) -> None:
        self._activity, self._probe, self._silent_since = activity, probe, silent_since
        self._stats = activity.last.processes
        self._threads = {id: thread for id, thread in activity.last.threads.items() if id in probe.waits}
        self.busy = {activity.last.threads[thread].pid for thread in activity.busy}
        self._launchers: set[int] = set()
        self.drivers = list(self._drivers([pid for pid, stat in self._stats.items() if stat.parent not in self._stats]))

    def _drivers(self, pids: list[int]) -> Iterator[int]:
        for pid in filter(self._threads.__contains__, pids):
            children = [child for child, stat in self._stats.items() if stat.parent == pid]
            is_bystander = self._activity.is_bystander(pid)
            if children and (is_bystander or self._probe.waits[pid].kind == CHILD):
                self._launchers.add(pid)
                yield from self._drivers(children)
            elif not is_bystander:
                yield pid

    def _is_in(self, pid: int, place: re.Pattern[str]) -> bool:
        return any(_has(stack, place) for stack in self._probe.processes[pid].stacks[:1])

    def is_in_collective(self, pid: int) -> bool:
        if self._holds_interpreter(pid):
            return False
        return self._is_in(pid, _COLLECTIVE) or self._is_in(pid, _BACKWARD) or waits_for_gpu(self._activity, pid)

    def _holds_interpreter(self, pid: int) -> bool:
        return pid in self.busy and any(stack.has_gil for stack in self._probe.processes[pid].stacks)

    # -- why it may be healthy -----------------------------------------------------------------------------------------

    def doubts(self, is_gang: bool) -> Iterator[str]:
        yield from (process.problem for process in self._probe.processes.values() if process.problem)
        if "unknown" in self._activity.gpus:
            yield "the use of its GPU is unknown"
        for pid in self.busy:
            if not (self._probe.processes[pid].is_looping or self.is_in_collective(pid)):
                yield "native code may compute without writing to memory"
        yield from filter(None, map(self._doubt_of_driver, self.drivers))
        for id in sorted(self._threads.keys() - self._activity.busy):
            if self._may_wait_outside(id, is_gang):
                yield f"{self._name(self._threads[id].pid)} may be waiting for something outside the job"
        yield from filter(None, map(self._doubt_of_thread, self._threads.keys() - {*self.drivers, *self._launchers}))
        stacks = [stack for process in self._probe.processes.values() for stack in process.stacks]
        if any(_has(stack, _FOR_SERVER) and not _has(stack, _TELEMETRY) for stack in stacks):
            yield "it may be waiting for a server"
        if self._probe.listening and any(map(self._awaits_input, self.drivers)):
            yield "it may be waiting for a client"
        if not self.drivers:
            yield "its processes behave as they did before"
        if not self._activity.has_past:
            yield NO_PAST

    def _doubt_of_driver(self, pid: int) -> str:
        wait = self._probe.waits[pid]
        if pid in self._activity.busy:
            return ""
        if not self._probe.processes[pid].stacks:
            return "it is not a Python program, so its wait cannot be examined"
        if self._is_in(pid, _DATA_LOADER) or (wait.kind == "lock" and self.is_in_collective(pid)):
            return ""  # their timeouts only serve to detect failures
        if wait.kind == "pause" or wait.has_timeout:
            return "it waits for a timer"
        if wait.kind not in ("lock", "pipe") or self._is_in(pid, _TELEMETRY):
            return "it may be waiting for something outside the job"
        return "it still wakes up" if self._activity.now[pid].wakes else ""

    def _may_wait_outside(self, id: int, is_gang: bool) -> bool:
        """A dormant thread counts too, because the job may have lived on its buffers since that thread's wait began."""
        pid, wait = self._threads[id].pid, self._probe.waits[id]
        family = (self._probe.processes.get(relative) for relative in (pid, self._stats[pid].parent))
        if any(process and process.command.partition(" ")[0] == _TELEMETRY_SERVICE for process in family):
            return False
        if not wait.is_known or wait.kind in ("disk", "network disk", "file lock"):
            return True
        has_ranks = is_gang and (pid in self.drivers or pid in self._launchers)
        outside = self._probe.outside
        if any(name in outside and not (has_ranks and outside[name]) for name in wait.channels or ()):
            return True
        # Without a stack, a pause before the next request looks like any other wait.
        is_opaque = id == pid and not self._probe.processes[pid].stacks and wait.kind not in ("pipe", CHILD)
        return is_opaque and pid not in self._launchers and not self._activity.is_dormant(id)

    def _doubt_of_thread(self, id: int) -> str:
        """A driver may wait for any other thread."""
        activity, thread, wait = self._activity, self._threads[id], self._probe.waits[id]
        if id in activity.busy or activity.is_dormant(id):
            return ""
        if wait.kind == "network":
            return f"one of its threads {wait}"
        if id != thread.pid and not self._probe.processes[thread.pid].stacks:
            return ""  # a runtime's own thread, such as Go's
        is_new = thread.started_at > self._silent_since
        if wait.kind == "pause" and (not activity.is_steady(id) or any(map(self._awaits_producer, self.drivers))):
            return "one of its threads waits for a timer"
        # A thread of Gloo carries out each collective, with a timeout that only serves to detect failures.
        awaits_ranks = self.is_in_collective(thread.pid) and not self._awaits_producer(thread.pid)
        is_unusual = not (activity.is_steady(id) or awaits_ranks)
        if wait.has_timeout and (is_unusual or any(map(self._awaits_input, self.drivers))):
            return "one of its threads waits for a timer"
        if is_new and id != thread.pid and (wait.has_timeout or wait.kind == "input"):
            return "a thread that started during the silence waits for a timer or for input"
        return ""

    def _awaits_input(self, pid: int) -> bool:
        """Only then are idle listeners and regular timeouts a doubt, because most programs have some."""
        return self._awaits_producer(pid) and not (self.is_in_collective(pid) or self._is_in(pid, _DATA_LOADER))

    def _awaits_producer(self, pid: int) -> bool:
        return self._probe.waits[pid].kind == "pipe" or self._is_in(pid, _FOR_PRODUCER)

    # -- in words ------------------------------------------------------------------------------------------------------

    def _name(self, pid: int) -> str:
        return summary.name_of(pid, self._probe.processes[pid].command, self._probe.processes[pid].rank)

    def describe(self, pid: int) -> str:
        process, name = self._probe.processes[pid], self._name(pid)
        frames = process.stacks[0].frames if process.stacks else ()
        own = [frame for frame in frames if not _LIBRARY.search(frame.file)] or frames
        place = f" at {own[0].file.rpartition('/')[2]}:{own[0].line} in {own[0].function}" if own else ""
        if self.is_in_collective(pid):
            return f"{name}{place} waits {'for its GPU' if waits_for_gpu(self._activity, pid) else 'in a collective'}"
        if pid in self.busy:
            spins = process.is_looping and not process.problem
            return f"{name}{place} {'spins without changing its memory' if spins else 'keeps a core busy'}"
        if self._is_in(pid, _DATA_LOADER):
            return f"{name}{place} waits for its DataLoader"
        if (wait := self._probe.waits.get(pid)) is not None and wait.has_timeout:
            return f"{name}{place} waits for a timer, or for another thread or process"
        return f"{name}{place} {wait or 'sleeps'}"

    def gpu_evidence(self) -> list[str]:
        activity = self._activity
        for index, (state, gpu) in enumerate(zip(activity.gpus, activity.last.gpus, strict=True)):
            if state in ("stuck", "still"):
                earlier = f" (earlier {activity.earlier_watts(index):.0f} W)" if state == "stuck" else ""
                return [f"its GPU shows {gpu.percent:.0f} % use at a constant {gpu.watts:.0f} W{earlier}"]
        return ["its GPUs are idle"] if set(activity.gpus) == {"idle"} else []


def _has(stack: PythonStack, place: re.Pattern[str]) -> bool:
    return any(place.search(f"{frame.file} {frame.function}") for frame in stack.frames)
