"""The programs of `tests.lab.programs` as jobs. They know nothing about the cluster."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from tests.lab.lab import eventually
from tests.lab.machine import Folder
from tests.lab.programs import SOURCES
from tests.lab.trainers.pace import STEPS_PER_SAVE
from tests.lab.users import home_of_member, ran_confined

MAX_SAVES_LOST = 2
# Far more than the programs reach before the first cut and between two cuts, so none finishes early.
SAVES_AT_FIRST, SAVES_PER_CUT = 50, 8
VARIABLES = ("OMP_NUM_THREADS=1", "HF_HUB_OFFLINE=1", "YOLO_OFFLINE=true")


class Job:
    """A job whose program prints its progress through ``trainers/pace.py``. `options` are added to `submit`.
    A ``p2pctl run`` detaches, and takes no GPU, because a host has fewer GPUs than it has jobs."""

    def __init__(self, lab, project, submit, options=""):
        retried = f"--max-attempts 100 --retry-backoff 0 {options}"
        submit = submit.replace("p2pctl submit", f"p2pctl submit {retried}")
        self.id = project.run(submit.replace("p2pctl run", f"p2pctl run -d --gpus 0 {retried}")).strip()
        self.lab, self.project, self.attempt, self.cuts = lab, project, 1, 0

    def expect_retry(self):
        """Note that the current attempt has lost its host."""
        self.attempt, self.cuts = self.attempt + 1, self.cuts + 1

    def steps(self, host):
        """The step counts that the current attempt has printed on `host`. The first is the one it resumed from."""
        output = host.attempt(f"cat p2p-fleet/data/*/jobs/{self.id}.{self.attempt}/stdout").stdout
        return [int(count) for count in re.findall(r"steps done: (\d+)\n", output)]

    def record(self):
        """The job's record. Fails if an attempt has failed without a power cut, as after a corrupt checkpoint."""
        record = self.lab.job(self.id)
        if record["failed_attempts"] > self.cuts or record["state"] == "failed":
            log = self.lab.laptop.attempt(f"p2pctl logs --attempt {self.attempt} {self.id} 2>&1").stdout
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

    def finish(self, options=""):
        """Let all programs run at full speed, and return a new folder into which the completed job was fetched."""
        for host in self.lab.hosts.values():
            if host.is_on:
                host.run(f"for home in . {home_of_member(host)}; do [ ! -d $home ] || touch $home/hurry; done")
        eventually(lambda: self.record()["state"] == "completed")
        fetched = Folder(self.lab.laptop, f"fetched-{self.id}")
        fetched.run(f"p2pctl fetch {options} {self.id} .")
        return fetched


class Run(Job):
    """The job of a `Program`. The script `prepare` runs in its folder. In an `image`, it uses the Python there."""

    def __init__(self, lab, name, program, saves, *, options="", prepare="", image=""):
        self.program, self.name, self.saves = program, f"{name}-{program.name}", saves
        self.lost, self.step_at_cut, self.best_before_cut = Counter(), 0, None
        self._variables, self._bin = [f"SAVES={saves}", *VARIABLES], f"{program.environment()}/bin/"
        if "sitecustomize.py" in program.files:
            self._variables.append("PYTHONPATH=.")
        project = new_project(lab.member if program.is_confined else lab.laptop, self.name, program.files)
        project.run(prepare)
        if program.prepare:
            project.run(f"SAVES={saves} {self._bin}python {program.prepare}")
        options += "".join(f" --env {variable}" for variable in self._variables)
        place = f" --image {image} --image-mode plain -- " if image else f" -- {self._bin}"
        super().__init__(lab, project, program.submit.replace(" -- ", place), f"--cpus 0.4 {options}")

    def run_undisturbed(self):
        """Run the same command on the laptop, for `assert_outcome` to compare the weights."""
        command = f"{' '.join(self._variables)} {self._bin}{self.program.submit.partition(' -- ')[2]}"
        self._undisturbed = undisturbed(self.lab, self.name, self.program.files, command)

    def best_value(self):
        """The best value so far according to ``p2pctl results``, or None."""
        name, _, direction = self.program.metric.partition(":")
        (row,) = self.lab.get(f"/results?jobs={self.id}")["runs"]
        return row["metrics"].get(name, {}).get(direction)

    def wait_for_saves(self, host):
        """After this, starting again from step 0 would lose more than `MAX_SAVES_LOST` saves."""
        self.wait_for_step(host, (MAX_SAVES_LOST + 1) * STEPS_PER_SAVE)
        if self.program.metric:
            self.best_before_cut = eventually(self.best_value)

    def assert_resumed(self, host):
        resumed = self.wait_for_step(host)
        lost = (self.step_at_cut - resumed) // STEPS_PER_SAVE
        assert resumed and 0 <= lost <= MAX_SAVES_LOST, f"{self.name} resumed from {resumed} of {self.step_at_cut}"
        self.lost[lost] += 1

    def assert_outcome(self):
        """The job completes without a warning, and has the result of an undisturbed run."""
        program = self.program
        fetched = self.finish(f"--best {program.metric}" if program.metric else "")
        record = self.record()
        assert (record["warnings"], ran_confined(record)) == ([], program.is_confined), record
        if program.metric:
            assert self.best_value() == self.best_before_cut, self.name
            assert program.best_model(fetched) == pytest.approx(self.best_before_cut, abs=1e-6), self.name
        if file := program.weights.format(steps=self.saves * STEPS_PER_SAVE):
            assert fetched.path(file).read_bytes() == self._undisturbed.path(file).read_bytes(), self.name


class Training:
    """One `Run` with these `options` for each of `programs`, long enough for `cuts` power cuts."""

    def __init__(self, lab, name, programs, *, cuts, **options):
        self.lab, saves = lab, SAVES_AT_FIRST + SAVES_PER_CUT * cuts
        slow_down(lab)
        self.runs = {program.name: Run(lab, name, program, saves, **options) for program in programs}
        for run in self.runs.values():
            if run.program.weights:
                run.run_undisturbed()

    def wait_for_saves(self, host):
        for run in self.runs.values():
            run.wait_for_saves(host)

    def cut_power(self, host):
        for run in self.runs.values():
            run.step_at_cut = run.steps(host)[-1]
        host.cut_power()
        for run in self.runs.values():
            run.expect_retry()

    def assert_resumed(self, host):
        for run in self.runs.values():
            run.assert_resumed(host)

    def assert_outcomes(self):
        for run in self.runs.values():
            run.assert_outcome()

    def close(self):
        self.lab.laptop.attempt(f"p2pctl cancel {' '.join(run.id for run in self.runs.values())}")


def slow_down(lab):
    """Make the programs run slowly on the hosts until `Job.finish`."""
    for host in lab.hosts.values():
        host.run(f"rm -f hurry {home_of_member(host)}/hurry; sync -f .")


def new_project(user, name, files):
    project = Folder(user, name)
    project.write({"pace.py": SOURCES["pace.py"], **files})
    return project


def undisturbed(lab, name, files, command):
    """Run a command at full speed on the laptop, without the cluster, and return its folder."""
    folder = new_project(lab.laptop, f"undisturbed-{name}", {**files, "hurry": ""})
    folder.run(f"HOME=$PWD {command}")
    return folder
