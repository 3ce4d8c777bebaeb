"""The programs of ``trainers/`` as jobs. They know nothing about the cluster, and keep their work with ``--output``."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

import pytest

from tests.lab.lab import eventually
from tests.lab.machine import Folder
from tests.lab.trainers.pace import STEPS_PER_SAVE

TRAINERS = {file.name: file.read_text() for file in Path(__file__).with_name("trainers").glob("*.py")}
# Each program, and the file with its final weights.
WEIGHTS = {
    "with_lightning.py": "out/final.pt",
    "with_transformers.py": "out/model.safetensors",
    "with_torch.py": "out/final.pt",
}
MAX_SAVES_LOST = 2
# Far more than the programs reach before the first cut and between two cuts, so none finishes early.
SAVES_AT_FIRST, SAVES_PER_CUT = 50, 8


class Run:
    """A job whose program prints its progress through ``trainers/pace.py``."""

    def __init__(self, lab, project, arguments):
        retries = "--max-attempts 100 --retry-backoff 0"
        self.job = project.run(f"p2pctl submit --working-dir . --output out {retries} {arguments}").strip()
        self.lab, self.attempt, self.cuts = lab, 1, 0

    def expect_retry(self):
        """Note that the current attempt has lost its host."""
        self.attempt, self.cuts = self.attempt + 1, self.cuts + 1

    def steps(self, host):
        """The step counts that the current attempt has printed on `host`. The first is the one it resumed from."""
        output = host.attempt(f"cat p2p-fleet/data/*/jobs/{self.job}.{self.attempt}/stdout").stdout
        return [int(count) for count in re.findall(r"steps done: (\d+)\n", output)]

    def record(self):
        """The job's record. Fails if an attempt has failed without a power cut, as after a corrupt checkpoint."""
        record = self.lab.job(self.job)
        if record["failed_attempts"] > self.cuts or record["state"] == "failed":
            log = self.lab.laptop.attempt(f"p2pctl logs --attempt {self.attempt} {self.job} 2>&1").stdout
            pytest.fail(f"attempt {self.attempt} failed without a power cut: {record['history']}\n{log[-3_000:]}")
        self.attempt = max(self.attempt, record["attempt"])  # a claim that reaches no worker uses up a number
        return record

    def wait_for_step(self, host, step=0):
        """Wait until the current attempt has finished `step` steps on `host`, and return the step it resumed from."""

        def reached():
            self.record()
            steps = self.steps(host)
            return steps if steps and steps[-1] >= step else None

        return eventually(reached)[0]


class Training:
    """One job for each of `programs`, long enough for `cuts` power cuts.

    The script `prepare` runs in their folder, and `options` are those of ``p2pctl submit``. The undisturbed runs use
    `python` too, unless `laptop_python` is given.
    """

    def __init__(self, lab, name, python, *, cuts, programs=tuple(WEIGHTS), options="", prepare="", laptop_python=""):
        self.lab, self.project = lab, new_project(lab, name)
        self.project.run(prepare)
        saves = SAVES_AT_FIRST + SAVES_PER_CUT * cuts
        self.runs = {
            file: Run(lab, self.project, f"--cpus 0.5 {options} -- {python} {file} {saves}") for file in programs
        }
        self.lost = {file: Counter() for file in programs}
        self._saved = {}
        self._expected = {
            file: undisturbed(lab, f"{name}-{file}", f"{laptop_python or python} {file} {saves}").path(WEIGHTS[file])
            for file in programs
        }

    def wait_for_saves(self, host):
        """After this, starting again from step 0 would lose more than `MAX_SAVES_LOST` saves."""
        for run in self.runs.values():
            run.wait_for_step(host, (MAX_SAVES_LOST + 1) * STEPS_PER_SAVE)

    def cut_power(self, host):
        self._saved = {file: run.steps(host)[-1] // STEPS_PER_SAVE for file, run in self.runs.items()}
        host.cut_power()
        for run in self.runs.values():
            run.expect_retry()

    def assert_resumed(self, host):
        for file, run in self.runs.items():
            resumed, rest = divmod(run.wait_for_step(host), STEPS_PER_SAVE)
            lost = self._saved[file] - resumed
            assert rest == 0 and 0 <= lost <= MAX_SAVES_LOST, f"{file} resumed from {resumed} of {self._saved[file]}"
            self.lost[file][lost] += 1

    def assert_same_weights(self):
        finish(self.lab, self.project, self.runs)
        for file in self.runs:
            fetched = self.project.path(f"fetched/{file}/{WEIGHTS[file]}")
            assert fetched.read_bytes() == self._expected[file].read_bytes(), f"{file}: the weights differ"

    def close(self):
        self.project.attempt(f"p2pctl cancel {' '.join(run.job for run in self.runs.values())}")


def new_project(lab, name):
    """Return a folder on the laptop with the programs, which run slowly on the hosts until `finish`."""
    for host in lab.hosts.values():
        host.run("rm -f hurry; sync -f .")
    project = Folder(lab.laptop, name)
    project.write(TRAINERS)
    return project


def undisturbed(lab, name, command):
    """Run a command at full speed on the laptop, without the cluster, and return its folder."""
    folder = Folder(lab.laptop, f"undisturbed-{name}")
    folder.write({**TRAINERS, "hurry": ""})
    folder.run(f"HOME=$PWD {command}")
    return folder


def finish(lab, project, runs):
    """Let the programs run at full speed, and fetch each job into a folder of its name."""
    for host in lab.hosts.values():
        if host.is_on:
            host.run("touch hurry")
    for name, run in runs.items():
        eventually(lambda run=run: run.record()["state"] == "completed")
        project.run(f"p2pctl fetch {run.job} fetched/{name}")
