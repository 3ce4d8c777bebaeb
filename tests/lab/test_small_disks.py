"""A learning fleet passes 20 times the bytes and the inodes of three small disks through them in an hour.

The leader loses power, and later all nodes restart. After that no process is disturbed, so that a leak has time to
show. ``P2P_SOAK_SECONDS`` sets the duration. The disks and the pace stay the same, so the passes are in proportion.
``P2P_SOAK_SAMPLES`` names the file that gets each sample as a line of JSON.
"""

from __future__ import annotations

import json
import os
import time
from itertools import pairwise
from pathlib import Path

import pytest

from tests.lab.lab import Lab
from tests.lab.unattended_fleet import levels, samples
from tests.lab.unattended_fleet.fleet import HOSTS, Fleet
from tests.support.patience import allow_long_run

pytestmark = pytest.mark.campaign("small-disks")

SECONDS = float(os.environ.get("P2P_SOAK_SECONDS", "3600"))
PASSES = 20 * SECONDS / 3600
POWER_CUT_AT, RESTART_AT, EARLY_FROM, LATE_FROM = (share * SECONDS for share in (0.1, 0.25, 0.4, 0.7))
OFF_SECONDS = max(0.04 * SECONDS, 45)  # `keep` deletes every game that the host has meanwhile
LONGEST_GAP_SECONDS = 60
SAMPLE_SECONDS = 13.0  # not in step with any timer of the nodes


class Run:
    def __init__(self, lab: Lab, file: Path) -> None:
        self._lab, self._file = lab, file
        self.fleet = Fleet(lab)
        self._began = self._observed_at = time.time()
        self._samples: list[tuple[float, levels.Sample]] = []
        self._cpu_seconds: dict[str, float] = {}
        file.write_text("")

    def continue_until(self, seconds: float) -> None:
        while (left := self._began + seconds - time.time()) > 0:
            time.sleep(min(SAMPLE_SECONDS, left))
            self._observed_at = time.time()
            self.fleet.observe()
            hosts = [host for host in self._lab.hosts.values() if host.is_on]
            at, sample = time.time() - self._began, {host.name: samples.measure(host) for host in hosts}
            self._samples.append((at, sample))
            for host in hosts:
                self._cpu_seconds |= samples.cpu_seconds(host)
            work = {"versions": self.fleet.versions, "longest_gap": self.longest_gap(), "alerts": self.fleet.alerts}
            with self._file.open("a") as file:
                print(json.dumps({"at": round(at), **work, "hosts": sample}), file=file)

    def longest_gap(self) -> tuple[float, float]:
        """The longest time without a completion, and the second of the run at which it began."""
        completions = (at for at in self.fleet.completed_at.values() if at > self._began)
        times = sorted([self._began, *completions, self._observed_at])
        return max((later - earlier, earlier - self._began) for earlier, later in pairwise(times))

    def figures(self) -> list[levels.Figure]:
        """A run that has ended early compares its halves."""
        early = [sample for at, sample in self._samples if EARLY_FROM <= at < LATE_FROM]
        late = [sample for at, sample in self._samples if at >= LATE_FROM]
        if not (early and late):
            taken = [sample for _, sample in self._samples]
            early, late = taken[: len(taken) // 2], taken[len(taken) // 2 :]
        return levels.figures(early, late) if early else []

    def report(self) -> str:
        fleet, seconds = self.fleet, time.time() - self._began
        lines = [
            levels.table(self.figures()),
            f"{len(fleet.completed_at)} jobs completed in {seconds:.0f} s; newest versions: {fleet.versions}",
            "passed through the disks: {:.1f} times their bytes, {:.1f} times their inodes".format(*fleet.passes()),
            "longest time without a completion: {:.1f} s, from second {:.0f}".format(*self.longest_gap()),
            f"nodes and jobs used about {sum(self._cpu_seconds.values()) / seconds:.2f} cores",
            *(f"failed: {failure}" for failure in fleet.failures.values()),
            *(f"alert {name}: {message}" for name, message in fleet.alerts.items()),
            f"samples: {self._file}",
        ]
        return "\n".join(lines)


def test_fleet_with_keep_never_stops_and_nothing_grows(tmp_path):
    allow_long_run(SECONDS)
    with Lab(HOSTS, preinstalled=True) as lab:
        run = Run(lab, Path(os.environ.get("P2P_SOAK_SAMPLES", tmp_path / "samples.jsonl")))
        try:
            run.continue_until(POWER_CUT_AT)
            host = run.fleet.cut_power_of_leader()
            run.continue_until(POWER_CUT_AT + OFF_SECONDS)
            host.power_on()
            host.start_node()
            run.continue_until(RESTART_AT)
            run.fleet.restart_all_nodes()
            run.continue_until(SECONDS)
        finally:
            print(run.report())
    assert run.longest_gap()[0] <= LONGEST_GAP_SECONDS
    assert min(run.fleet.passes()) >= PASSES
    assert run.fleet.versions["best"] >= PASSES, "the fleet has stopped learning"
    assert not run.fleet.failures
    assert not [figure for figure in run.figures() if not figure.is_accepted]
