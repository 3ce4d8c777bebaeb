"""Injects a job's faults, watches each recovery, and repairs the host afterwards."""

from __future__ import annotations

import signal
import threading
import time
from contextlib import nullcontext

from bench.goodput.cluster import Training
from bench.goodput.project import gpu
from bench.goodput.project.gpu import now
from bench.goodput.record import Record
from bench.goodput.schedule import HANG, LOST_GPU, POWER_CUT, Fault
from tests.lab.lab import Lab
from tests.lab.machine import Machine

OPERATOR_SECONDS = 120  # after this long without a step, an operator restarts a job that is stuck or has failed
POLL_SECONDS = 0.2
SETTLE_SECONDS = 10  # after a recovery and after a repair, so that the next event has its own cost


class Faults:
    """Each job calls `inject` from its own thread. Nothing new is injected after `deadline`."""

    def __init__(self, lab: Lab, record: Record, begin: float, deadline: float, megabits: int | None) -> None:
        self._lab, self._record, self._begin, self._deadline = lab, record, begin, deadline
        self._megabits = megabits
        self._one_node_down = threading.Lock()  # so that the voters keep a majority

    def inject(self, training: Training, faults: list[Fault]) -> None:
        name = training.job.name
        for fault in faults:
            time.sleep(max(0, self._begin + fault.due - now()))
            if not self._wait_until_working(training):
                self._record.say(f"{name}: no {fault.kind}, because the job was not working or had no snapshot")
                continue
            with self._one_node_down if fault.kind == POWER_CUT else nullcontext():
                attempt = self._lab.job(training.id)["attempt"]
                host, at = self._break(name, fault)
                self._watch(training, attempt, at)
                time.sleep(SETTLE_SECONDS)
                self._repair(host, fault)

    def _wait_until_working(self, training: Training) -> bool:
        while now() < self._deadline:
            is_working = now() - self._record.newest("step", training.job.name)["at"] < 1
            snapshot = self._lab.job(training.id)["snapshot"] if is_working else None
            # Under `run`, the first snapshot has only the project's files.
            if snapshot and snapshot["size"] >= training.job.megabytes * 1_000_000:
                return True
            time.sleep(1)
        return False

    def _break(self, job: str, fault: Fault) -> tuple[Machine, float]:
        """Inject the fault, and return its host and time."""
        process = self._record.newest("start", job, fault.rank)
        host = self._lab[process["host"]]
        notes = [f"rank {fault.rank} on {host.name}", *["the leader"] * (host is self._lab.leader())]
        notes += ["the program blocks" if fault.blocks else "the program crashes"] * (fault.kind == LOST_GPU)
        at = self._record.add("fault", job=job, host=host.name, notes=notes, **fault._asdict())
        if fault.kind == POWER_CUT:
            host.cut_power()
        elif fault.kind == LOST_GPU:
            assert host.gpus
            host.gpus.lose(0)
            self._lab.laptop.path(str(gpu.lost_file(host.name, blocks=fault.blocks))).touch()
        else:
            host.run(f"kill -{gpu.HANG if fault.kind == HANG else signal.SIGKILL:d} {process['pid']}")
        self._record.say(f"{job}: {fault.kind} ({', '.join(notes)})")
        return host, at

    def _repair(self, host: Machine, fault: Fault) -> None:
        if fault.kind == POWER_CUT:
            host.power_on()
            if self._megabits:
                host.limit_download(megabits=self._megabits)
            host.start_node()
            time.sleep(SETTLE_SECONDS)
        elif fault.kind == LOST_GPU:
            assert host.gpus
            host.gpus.repair()
            self._lab.laptop.path(str(gpu.lost_file(host.name, blocks=fault.blocks))).unlink()
            with self._one_node_down:  # a node remembers the GPU's error until it restarts
                self._p2pctl(f"fleet restart --limit {host.name}")

    def _p2pctl(self, arguments: str) -> None:
        """A command that fails is reported, and does not end the run."""
        if (done := self._lab.laptop.attempt(f"p2pctl {arguments} 2>&1")).returncode:
            self._record.say(f"`p2pctl {arguments}` failed: {done.stdout}")

    def _watch(self, training: Training, attempt: int, since: float) -> None:
        """Record the job's states until a new process makes a step."""
        name, seen, helped = training.job.name, ("running", attempt), since
        while not self._record.newest("step", name)["at"] > self._record.newest("start", name)["at"] > since:
            job = self._lab.job(training.id)
            if (job["state"], job["attempt"]) != seen:
                seen = job["state"], job["attempt"]
                self._record.add("state", job=name, state=seen[0], attempt=seen[1])
            if now() - helped > OPERATOR_SECONDS and (seen == ("running", attempt) or seen[0] == "failed"):
                command = "retry" if seen[0] == "failed" else "jobs release"
                helped = self._record.add("operator", job=name, command=command)
                self._record.say(f"{name}: the operator runs `p2pctl {command}`")
                self._p2pctl(f"{command} {training.id}")
            time.sleep(POLL_SECONDS)
        host = self._record.newest("start", name)["host"]
        self._record.say(f"{name}: works again on {host} after {now() - since:.0f} s")
