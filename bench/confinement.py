"""Measures what confinement adds to the start of a job.

A real runner starts `date` as a node would, alternately as an admin's and as a member's job. The time is from the
moment that the node describes the process to the time that `date` prints.

Usage: python -m bench.confinement [--jobs N]
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

from pydantic import SecretStr

from bench.harness import report
from config.settings import Settings
from coordination.scheduling.fit import Offer
from p2p.runner.client import AttemptReport, RunnerClient
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.confinement import host
from p2p.worker.confinement.site import ConfinementSite
from p2p.worker.folders import overlays
from p2p.worker.hooks import WorkerHooks
from p2p.worker.launch.start_specs import StartSpecs

CASES = {
    "newest_landlock": (sys.maxsize, False),
    "landlock_4": (4, False),
    "landlock_1": (1, False),
    "with_overlay": (sys.maxsize, True),
}


class Node:
    def __init__(self, folder: Path) -> None:
        self._folder, self._reports, self._number = folder, asyncio.Queue[list[AttemptReport]](), 0
        self._settings = Settings(node_id="n", host="127.0.0.1", data_dir=folder, auth_token=SecretStr("x" * 64))
        self.site = ConfinementSite(self._settings, folder, (), None)
        offer = Offer(node="n", cpus=1, memory_mb=1, disk_mb=1)
        self._allocations = Allocations("n", offer, folder / "jobs", 1, confinement=self.site)
        self._specs = StartSpecs(self._allocations, WorkerHooks(), "")
        self.runner = RunnerClient(folder / "runner", on_report=self._reports.put_nowait, on_lost=lambda: None)
        (folder / "input").mkdir()

    async def start_ms(self, *, confined: bool, has_overlay: bool) -> float:
        self._number += 1
        spec = ClaimedSpec({"command": ["/bin/date", "+%s%N"], "user": "ann", "confined": confined})
        job = self._allocations.local_job(str(self._number), 1, spec)
        if has_overlay:
            job.work.mkdir(parents=True)
            job.launch.mounts = [
                overlays.OverlayMount(f"{self._folder}/input", str(job.work), f"{job.folder}/m", "", True)
            ]
        began = time.time_ns()
        await self.runner.start([self._specs.of(job, self._settings.work)])
        while (last := (await self._reports.get())[-1]).state != "exited":
            pass
        if last.error:
            raise SystemExit(last.error)
        await self.runner.ack([job.key])
        await asyncio.sleep(0.01)  # idle again before the next one
        return (int((job.folder / "stdout").read_text()) - began) / 1e6


async def measure(folder: Path, jobs: int) -> dict[str, dict[str, float]]:
    node, figures = Node(folder), {}
    if node.site.obstacle:
        raise SystemExit(f"this machine cannot confine jobs: {node.site.obstacle}")
    await node.runner.connect()
    try:
        for name, (abi, has_overlay) in CASES.items():
            node.site.host = host.examine(None, most_abi=abi)
            node.site.refresh()
            pairs = [
                [await node.start_ms(confined=confined, has_overlay=has_overlay) for confined in (False, True)]
                for _ in range(jobs)
            ]
            plain, confined = map(statistics.median, zip(*pairs, strict=True))
            found = {
                "plain_ms": plain,
                "confined_ms": confined,
                "added_ms": confined - plain,
                "ratio": confined / plain,
            }
            figures[name] = {key: round(value, 2) for key, value in found.items()}
    finally:
        await node.runner.shutdown()
        shutil.rmtree(node.site.of_user("ann").temporary, ignore_errors=True)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=200, help="pairs of jobs in each case")
    jobs = parser.parse_args().jobs
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        figures = asyncio.run(measure(Path(folder), jobs))
    text = "{plain_ms} ms plain, {confined_ms} ms confined: {added_ms} ms more, {ratio} times"
    report("A job's start, median", [(name, text.format(**measured)) for name, measured in figures.items()], figures)


if __name__ == "__main__":
    main()
