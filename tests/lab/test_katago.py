"""Unchanged KataGo learns on two board sizes from one jobs.yaml, and survives a power cut under its trainer.

conda-forge has the engine, but not the training scripts. KATAGO_SOURCE names a checkout that has them.
"""

from __future__ import annotations

import os
import re
from itertools import pairwise
from pathlib import Path

import pytest

from tests.lab import packages
from tests.lab.lab import Lab, eventually
from tests.support.nodes import wait_until
from tests.support.warned_jobs import warned

pytestmark = pytest.mark.campaign("unattended")

FLEET = Path(__file__).with_name("katago_fleet")
SIZES = (5, 7)
RATED_NETS = 5
LEAST_GAIN_ELO = 200  # over the player without a net; the standard error is about 130
HUNG_SECONDS = 1_200
each_size = pytest.mark.parametrize("size", SIZES)


class Fleet:
    """Records the jobs and versions of the running fleet, because `keep` deletes the older ones."""

    def __init__(self, lab):
        self.lab, self.jobs, self.logs, self.versions = lab, {}, {}, {}
        self.interrupted = {}  # the trainer's record before the power cut
        self.undisturbed = []  # the records of all jobs until then

    def observe_until(self, condition):
        def observe():
            self._observe()
            return condition()

        return wait_until(observe, seconds=HUNG_SECONDS, every=2, longest=2)

    def _observe(self):
        for kind in ("training", "gatekeeper", "tournament"):
            for job in self.lab.get(f"/jobs?kind={kind}&state=completed&limit=1000")["jobs"]:
                if job["id"] not in self.jobs:
                    self.jobs[job["id"]] = self._record(job["id"])
                    self.logs[job["id"]] = self.lab.get(f"/jobs/{job['id']}/logs")
        for name in {file["name"] for file in self.lab.get("/files")["files"]}:
            if name.startswith(("net-", "best-")):
                versions = self.lab.get(f"/files/{name}")["versions"]
                self.versions.setdefault(name, {}).update({version["version"]: version for version in versions})
        for job in self.lab.get("/jobs?state=failed")["jobs"]:
            pytest.fail(self.lab.laptop.run(f"p2pctl job {job['id']}; p2pctl logs {job['id']} 2>&1 | tail -30 || true"))

    def _record(self, job):
        return self.lab.job(job) | {"reported": self.lab.get(f"/results?jobs={job}")["runs"][0]["metrics"]}

    def completed(self, kind, size):
        found = [job for job in self.jobs.values() if job["kind"] == kind and job["params"]["size"] == size]
        return sorted(found, key=lambda job: job["finished_at"])

    def ratings(self, size):
        """The Elo of each player in the newest tournament, relative to the player without a net."""
        log = "".join(self.logs[job["id"]] for job in self.completed("tournament", size)[-1:])
        elos = {name: float(elo) for name, elo in re.findall(r"^(\S+) *: *(\S+) \+/-", log, re.MULTILINE)}
        return {name: round(elo - elos["random"]) for name, elo in sorted(elos.items()) if name != "random"}

    def busy_trainer(self):
        """The record of a job that has loaded an earlier net, and is still far from the end of its training."""
        for job in self.lab.get("/jobs?kind=training&state=running")["jobs"]:
            record = self._record(job["id"])
            if metric(record, "samples_before") and not metric(record, "loss"):
                return record
        return None


def metric(job, name):
    return job["reported"].get(name, {}).get("last")


def files_in(folder, prefix):
    files = (file for file in folder.rglob("*") if file.is_file())
    return {f"{prefix}/{file.relative_to(folder)}": file.read_bytes() for file in files}


@pytest.fixture(scope="module")
def project_files():
    source = os.environ.get("KATAGO_SOURCE")
    if not source:  # also in CI, which has no such checkout
        pytest.skip(f"KataGo is not installed: set KATAGO_SOURCE to a checkout of its tag v{packages.KATAGO_VERSION}")
    files = files_in(FLEET / "game", "game")
    for folder in ("python", "cpp/configs"):
        files |= files_in(Path(source, folder), f"game/KataGo/{folder}")
    assert "game/KataGo/python/train.py" in files, f"{source} is not a checkout of KataGo"
    return files | {"jobs.yaml": (FLEET / "jobs.yaml").read_text().replace(": PROGRAMS", f": {packages.katago()}")}


@pytest.fixture(scope="module")
def fleet(project_files):
    """The fleet after a power cut, once a tournament has rated enough nets of each size."""
    with Lab(preinstalled=True) as lab:
        lab.install()
        lab.inventory["settings"] = {"populator": {"enabled": True}}
        lab.up()
        eventually(lambda: len(lab.get("/status?brief=1")["voters"]) == 3)
        lab.laptop.write(project_files)
        lab.laptop.run("p2pctl jobs apply jobs.yaml")
        fleet = Fleet(lab)
        fleet.observe_until(lambda: all(fleet.completed("gatekeeper", size) for size in SIZES))

        fleet.undisturbed = [*fleet.jobs.values(), *lab.get("/jobs?limit=1000")["jobs"]]

        trainer = fleet.interrupted = fleet.observe_until(fleet.busy_trainer)
        print(f"{trainer['worker']} loses power under {trainer['id']}; the leader is {lab.leader().name}")
        lab[trainer["worker"]].cut_power()
        fleet.observe_until(lambda: trainer["id"] in fleet.jobs)
        lab.revive()

        fleet.observe_until(lambda: all(len(fleet.ratings(size)) >= RATED_NETS for size in SIZES))
        yield fleet


def ingredients(version):
    return {
        ingredient["name"]: ingredient["versions"]
        for ingredient in version["made_by"]["made_from"]
        if "name" in ingredient
    }


def test_no_job_has_a_warning_until_the_power_cut(fleet):
    assert warned(fleet.undisturbed) == {}


def test_interrupted_training_completes_on_another_host_with_the_same_inputs(fleet):
    before, after = fleet.interrupted, fleet.jobs[fleet.interrupted["id"]]
    assert after["worker"] != before["worker"]
    assert after["inputs"] == before["inputs"]
    assert after["published"] == before["inputs"]["previous"]["version"] + 1


@each_size
def test_each_training_continues_the_previous_net(fleet, size):
    trainings = fleet.completed("training", size)
    assert len(trainings) >= RATED_NETS
    for generation, job in enumerate(trainings, start=1):
        net = fleet.versions[f"net-{size}"][generation]
        assert net["made_by"]["job"] == job["id"]
        assert ingredients(net)[f"net-{size}"] == str(generation - 1 or "")
        assert ingredients(net)[f"games-{size}"]
    for earlier, later in pairwise(trainings):  # KataGo's own count of the samples that a net has seen
        assert 0 < metric(earlier, "samples_after") == metric(later, "samples_before") < metric(later, "samples_after")


@each_size
def test_gatekeeper_promotes_exactly_the_winners(fleet, size):
    """KataGo rejects a candidate without a match if its file is older than that of the best net."""
    promoted = 0
    for job in fleet.completed("gatekeeper", size):
        log = fleet.logs[job["id"]]
        verdict = re.search(r"Candidate (won|lost) match", log)
        assert verdict, log
        assert job["inputs"]["best"]["version"] == promoted
        promoted += verdict[1] == "won"
        assert job.get("published") == (promoted if verdict[1] == "won" else None)
    assert promoted >= RATED_NETS


@each_size
def test_tournament_rates_the_best_net_above_the_player_without_a_net(fleet, size):
    ratings = fleet.ratings(size)
    trained, gated = (len(fleet.completed(kind, size)) for kind in ("training", "gatekeeper"))
    print(f"{size}x{size} after {trained} trainings and {gated} matches of the gatekeeper: {ratings}")
    assert ratings[max(ratings)] >= LEAST_GAIN_ELO
