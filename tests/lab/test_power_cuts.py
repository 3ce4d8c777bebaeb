"""Training programs that know nothing about the cluster keep their work through power cuts, with ``--output`` alone.

The programs are in ``trainers/``. To run the campaign and print its figures:

    scripts/test -n 0 -s tests/lab/test_power_cuts.py -k campaign

``P2P_CRASH_ROUNDS`` sets the number of cuts, and ``P2P_SEED`` selects other moments.
"""

from __future__ import annotations

import faulthandler
import os
import random
import re
import shlex
import time
from collections import Counter
from pathlib import Path

import pytest

from tests.lab.lab import eventually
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
CAMPAIGN_CUTS = int(os.environ.get("P2P_CRASH_ROUNDS", "20"))
SEED = int(os.environ.get("P2P_SEED", "1"))
COMPARE = """
import sys, torch
from torch.distributed.checkpoint.format_utils import dcp_to_torch_save

def load(folder):
    dcp_to_torch_save(folder, f"{folder}.pt")
    return torch.load(f"{folder}.pt")["model"]

torch.testing.assert_close(load(sys.argv[1]), load(sys.argv[2]), rtol=0, atol=0)
"""


class Run:
    """A job whose program prints its progress through ``trainers/pace.py``."""

    def __init__(self, lab, job):
        self.lab, self.job = lab, job
        self.attempt, self.cuts = 1, 0

    def expect_retry(self):
        """Note that the current attempt has lost its host."""
        self.attempt, self.cuts = self.attempt + 1, self.cuts + 1

    def steps(self, host):
        """The step counts that the current attempt has printed on `host`. The first is the one it resumed from."""
        output = host.attempt(f"cat p2p-fleet/data/*/jobs/{self.job}.{self.attempt}/stdout").stdout
        return [int(count) for count in re.findall(r"steps done: (\d+)\n", output)]

    def record(self):
        """The job's record. Fails if an attempt has failed without a power cut, as after a corrupt checkpoint."""
        record = self.lab.json(f"job {self.job}")
        if record["failed_attempts"] > self.cuts or record["state"] == "failed":
            log = self.lab.laptop.attempt(f"p2pctl logs --attempt {self.attempt} {self.job} 2>&1").stdout
            pytest.fail(f"attempt {self.attempt} failed without a power cut: {record['history']}\n{log[-3_000:]}")
        self.attempt = max(self.attempt, record["attempt"])  # a claim that reaches no worker uses up a number
        return record

    def wait_for_step(self, host, step=0):
        """Wait until the current attempt has finished `step` steps on `host`, and return the step it resumed from."""

        def reached():
            steps = self.steps(host)
            if steps and steps[-1] >= step:
                return steps
            self.record()
            time.sleep(1)  # each request starts p2pctl, which competes with the programs for the CPU

        return eventually(reached)[0]


@pytest.fixture
def submit(lab, project):
    """A function that submits a job from a folder with the programs, and returns its `Run`."""
    jobs = []

    def submit(arguments):
        retries = "--max-attempts 100 --retry-backoff 0"
        jobs.append(project.run(f"p2pctl submit --working-dir . --output out {retries} {arguments}").strip())
        return Run(lab, jobs[-1])

    project.write(TRAINERS)
    for host in lab.hosts.values():
        host.run("rm -f hurry")
    yield submit
    project.attempt(f"p2pctl cancel {' '.join(jobs)}")
    for name in lab.hosts:
        project.run(f"p2pctl uncordon {name}")


def undisturbed(host, folder, commands):
    """Run each command at full speed in a subfolder of its name, without the cluster."""
    for name, command in commands.items():
        host.write({f"{folder}/{name}/{file}": text for file, text in {**TRAINERS, "hurry": ""}.items()})
        host.run(f"cd {folder}/{name}; HOME=$PWD {command}")


def place_on(lab, target):
    """Cordon the other hosts, so that the next attempts start on `target`. Running jobs are not affected."""
    lab.laptop.run(f"p2pctl uncordon {target.name}")
    for name in lab.hosts.keys() - {target.name}:
        lab.laptop.run(f"p2pctl cordon {name}")


def cut_power(lab, host):
    lab.use(next(other for other in lab.hosts.values() if other is not host))
    host.cut_power()


def power_on(lab, host):
    host.power_on()
    lab.up()


def finish(lab, project, runs):
    """Let the programs run at full speed, and fetch each job into a folder of its name."""
    for host in lab.hosts.values():
        if host.is_on:
            host.run("touch hurry")
    for name, run in runs.items():
        eventually(lambda run=run: run.record()["state"] == "completed")
        project.run(f"p2pctl fetch {run.job} fetched/{name}")


def train_through_power_cuts(lab, project, submit, python, *, cuts, max_delay):
    """Run all programs on one host, and cut its power `cuts` times. After every other cut, beginning with the first,
    the jobs move to another host. After the others, the same host boots again and gets them back. Each cut comes up to
    `max_delay` seconds after the programs have resumed."""
    rng, saves = random.Random(SEED), SAVES_AT_FIRST + SAVES_PER_CUT * cuts
    host = lab["box-2"]
    place_on(lab, host)
    runs = {name: submit(f"-- {python} {name} {saves}") for name in WEIGHTS}
    folder = f"undisturbed-{cuts}"
    home = lab["box-1"].spec.home
    undisturbed(lab["box-1"], folder, {name: f"{home}/venvs/torch/bin/python {name} {saves}" for name in WEIGHTS})
    expected = {name: lab["box-1"].path(f"{folder}/{name}/{file}").read_bytes() for name, file in WEIGHTS.items()}
    for run in runs.values():  # from here on, starting again from step 0 loses too much
        run.wait_for_step(host, (MAX_SAVES_LOST + 1) * STEPS_PER_SAVE)

    lost = {name: Counter() for name in runs}
    for cut in range(cuts):
        moves = cut % 2 == 0
        target = rng.choice([other for other in lab.hosts.values() if other is not host]) if moves else host
        place_on(lab, target)
        delay = rng.uniform(0, max_delay)
        time.sleep(delay)
        saved = {name: run.steps(host)[-1] // STEPS_PER_SAVE for name, run in runs.items()}
        cut_power(lab, host)
        if not moves:
            power_on(lab, host)
        for name, run in runs.items():
            run.expect_retry()
            resumed, rest = divmod(run.wait_for_step(target), STEPS_PER_SAVE)
            outcome = f"{name} made save {saved[name]} on {host.name} and resumed from {resumed} on {target.name}"
            print(f"cut {cut + 1} after {delay:.1f} s: {outcome}", flush=True)
            assert rest == 0 and 0 <= saved[name] - resumed <= MAX_SAVES_LOST, f"seed {SEED}, cut {cut + 1}: {outcome}"
            lost[name][saved[name] - resumed] += 1
        if moves:
            power_on(lab, host)
        host = target

    finish(lab, project, runs)
    for name, file in WEIGHTS.items():
        print(f"{name}: {cuts} cuts, by number of saves lost: {dict(sorted(lost[name].items()))}")
        assert project.path(f"fetched/{name}/{file}").read_bytes() == expected[name], f"{name}: the weights differ"


def test_frameworks_resume_after_a_power_cut_and_reach_the_same_weights(lab, project, submit, frameworks_python):
    train_through_power_cuts(lab, project, submit, frameworks_python, cuts=1, max_delay=10)


@pytest.mark.campaign("power-cuts")
def test_campaign_of_power_cuts(lab, project, submit, frameworks_python):
    faulthandler.cancel_dump_traceback_later()  # a busy machine needs more than the limit for one test
    train_through_power_cuts(lab, project, submit, frameworks_python, cuts=CAMPAIGN_CUTS, max_delay=50)


@pytest.mark.campaign("power-cuts")
def test_a_gang_with_sharded_checkpoints_loses_a_host_and_resumes_from_one_save(lab, project, submit, torch_python):
    saves = SAVES_AT_FIRST
    run = submit(f"--nodes 2 --torchrun -- {torch_python} with_fsdp.py {saves}")
    first, second = (lab[member["worker"]] for member in lab.wait_for(run.job, "running")["members"])
    (spare,) = (host for host in lab.hosts.values() if host not in (first, second))
    python = f"{spare.spec.home}/venvs/torch/bin/python"
    torchrun = f"{python} -m torch.distributed.run --nproc-per-node 2 --master-addr 127.0.0.1"
    undisturbed(spare, "undisturbed", {"gang": f"{torchrun} with_fsdp.py {saves}"})
    eventually(lambda: (run.record()["snapshot"] or {}).get("files", 0) >= 3)  # two shards and their metadata

    cut_power(lab, first)  # rank 0 is the only one that writes the metadata
    run.expect_retry()
    assert run.wait_for_step(second) == run.wait_for_step(spare) > 0

    finish(lab, project, {"gang": run})
    last = f"out/{saves * STEPS_PER_SAVE}"
    fetched = {file.name: file.read_bytes() for file in project.path(f"fetched/gang/{last}").iterdir()}
    assert fetched.keys() == {".metadata", "__0_0.distcp", "__1_0.distcp"}
    spare.write({f"fetched-gang/{name}": content for name, content in fetched.items()})
    spare.run(f"{python} -c {shlex.quote(COMPARE)} fetched-gang undisturbed/gang/{last}")
