"""A machine of the learning simulation, with GPUs and a disk."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.holders import FilesReport
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.scheduling.fit import GpuOffer, Offer
from coordination.space.node_plan import Folder
from tests.simulation.copies.world import MB, OUTPUTS
from tests.simulation.learning import machines
from tests.simulation.learning.leaders import Leaders
from tests.simulation.learning.programs import root_of
from tests.simulation.learning.scenario import DAY
from tests.simulation.learning.world import World
from tests.simulation.world import Violation
from tests.simulation.year.cleaner import Cleaner
from tests.simulation.year.deploys import Deploys
from tests.simulation.year.disks import Disk, Disks, Tree
from tests.simulation.year.fleet import BROKEN, PROGRAMS
from tests.simulation.year.progress import Progress
from tests.simulation.year.results import Results

CRASH_SECONDS = 60.0
LOG_BYTES, LOG_FILES = MB, 2
WINNING = 0.7  # the share of the gauntlets that publish


class Machine(machines.Machine):
    def __init__(
        self,
        world: World,
        leaders: Leaders,
        disks: Disks,
        disk: Disk,
        deploys: Deploys,
        progress: Progress,
        results: Results,
    ) -> None:
        super().__init__(world, leaders, disk.name)
        self.disk, self._disks, self._deploys, self._progress = disk, disks, deploys, progress
        self._cleaner, self._results = Cleaner(disks, disk), results
        self._gpus = tuple(
            GpuOffer(uuid=f"GPU-{disk.name}-{index}", memory_mb=40_000, memory_free_mb=40_000)
            for index in range(world.scenario.slots)
        )
        self._jobs: dict[tuple[str, int], Mapping[str, Any]] = {}
        self._reports = 0

    def disconnect(self, seconds: float, *, loses_power: bool) -> None:
        self._back_at, self._has_lost_power = self._world.now + seconds, loses_power
        self._disks.change("outage", [self.disk], is_up=False, absent_since=self._world.now)

    async def _turn(self, leader: Dispatcher) -> None:
        if not self.disk.is_up:
            self._disks.change("reconnected", [self.disk], is_up=True)
        self._jobs = {key: self._jobs[key] for key in self._attempts}
        await self._cleaner.tidy(leader)
        await super()._turn(leader)

    def _report_files(self, leader: Dispatcher) -> None:
        disk = self.disk
        changed, disk.unreported = disk.unreported, set()
        gained, self._reports = changed & disk.held.keys(), self._reports + 1
        report = FilesReport(
            self.name,
            "",
            self._reports,
            tuple(gained),
            tuple(changed - gained),
            free_bytes=disk.free_bytes,
            space=self._cleaner.take_measurement(),
        )
        if not leader.files.report(report):
            leader.files.report(
                report._replace(gained=tuple(disk.held), lost=(), whole=True, space=self._cleaner.space)
            )

    def _offer(self, slots: int) -> Offer:
        is_total = slots == len(self._gpus)
        taken = {uuid for key in self._attempts for uuid in self._jobs[key]["gpus"]}
        return replace(
            super()._offer(slots), gpus=tuple(gpu for gpu in self._gpus if is_total or gpu.uuid not in taken)
        )

    def _start(self, job: dict[str, Any]) -> None:
        world, key = self._world, (job["id"], job["attempt"])
        has_inputs = all(self._disks.fetch(root, self.disk) for root in _roots_of(job))
        done = c.AttemptDone(*key, self.name, True, None, None, 0, True, world.loop.now_ms(), "exit")
        seconds = PROGRAMS[job["kind"]].mean_seconds * world.rng.uniform(0.5, 1.5)
        if not has_inputs:
            world.note("inputs not fetched", *key)
            done, seconds = _failed(done, "its inputs cannot be fetched"), CRASH_SECONDS
        elif self._deploys.breaks(job):
            done, seconds = _failed(done, BROKEN), CRASH_SECONDS
        elif world.rng.random() < world.scenario.failure:
            done, seconds = _failed(done, "it has crashed"), seconds * world.rng.random()
        elif job["kind"] == "gauntlet":
            done = done._replace(result=json.dumps({"win_rate": 0.6 if world.rng.random() < WINNING else 0.4}).encode())
        else:
            done = done._replace(result=json.dumps(_numbers(job["kind"], world.now / DAY)).encode())
        self._attempts[key], self._jobs[key] = machines.Attempt(done.started_ms, world.now + seconds, done), job

    async def _report_results(self, leader: Dispatcher) -> None:
        for key, attempt in list(self._attempts.items()):
            if attempt.ends_at > self._world.now:
                continue
            job = self._jobs[key]
            done = self._with_outputs(job, attempt.result) if attempt.result.ok else attempt.result
            logs = self._write(root_of("logs", key), LOG_BYTES, LOG_FILES)
            self._report_files(leader)
            (refusal,) = await leader.results.finish((done,))
            del self._attempts[key]
            self.disk.folders.add(Folder(leader.now_ms() / 1000, str(key), failed=not done.ok))
            if refusal is None:
                self._progress.on_result(job, done, is_current=self._deploys.is_current(job))
                self._results.on_result(job, done)
            await leader.reports.keep_logs(self.name, logs, [c.AttemptLog(*key, 0, LOG_BYTES, leader.now_ms(), True)])

    def _with_outputs(self, job: Mapping[str, Any], done: c.AttemptDone) -> c.AttemptDone:
        _, size_bytes, files = PROGRAMS[job["kind"]]
        root = self._write(root_of(done.id, done.attempt), size_bytes, files)
        return done._replace(outputs=Outputs(root, size_bytes, files).packed())

    def _write(self, root: str, size_bytes: int, files: int) -> str:
        if not self._disks.write(Tree(root, OUTPUTS, size_bytes, files=files), self.disk):
            raise Violation("stopped for space", f"{self.name} has only {self.disk.measure().free} free")
        return root


def _numbers(kind: str, days: float) -> dict[str, float]:
    """The result of a fleet that learns, ever more slowly."""
    learned = math.log1p(days / 10) + 0.03 * math.sin(5 * days)
    return {"selfplay": {"games": 500}, "training": {"loss": 3 / (1 + learned)}}.get(kind, {"elo": 700 * learned})


def _failed(done: c.AttemptDone, error: str) -> c.AttemptDone:
    return done._replace(ok=False, error=error, exit_code=1)


def _roots_of(job: Mapping[str, Any]) -> Iterator[str]:
    yield job["working_dir"]
    for given in job.get("inputs", {}).values():
        if "window" in given:
            yield from (root for _, root, *_ in given["window"])
        elif given.get("root"):
            yield given["root"]
