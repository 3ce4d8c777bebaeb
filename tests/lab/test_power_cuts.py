"""Training programs keep their work through repeated power cuts. test_lost_hosts.py has the short version.

To print the figures: ``scripts/test -n 0 -s tests/lab/test_power_cuts.py``. ``P2P_CRASH_ROUNDS`` sets the number of
cuts, and ``P2P_SEED`` selects other moments.
"""

from __future__ import annotations

import faulthandler
import os
import random
import shlex
import time
from contextlib import closing

import pytest

from tests.lab import training
from tests.lab.lab import eventually
from tests.lab.programs import LIGHTNING, SOURCES, TORCH, TRANSFORMERS
from tests.lab.trainers.pace import STEPS_PER_SAVE

pytestmark = [pytest.mark.campaign("power-cuts"), pytest.mark.usefixtures("mounts_on_every_host")]

CUTS = int(os.environ.get("P2P_CRASH_ROUNDS", "20"))
SEED = int(os.environ.get("P2P_SEED", "1"))
MAX_DELAY_SECONDS = 20  # two saves
COMPARE = """
import sys, torch
from torch.distributed.checkpoint.format_utils import dcp_to_torch_save

def load(folder):
    dcp_to_torch_save(folder, f"{folder}.pt")
    return torch.load(f"{folder}.pt")["model"]

torch.testing.assert_close(load(sys.argv[1]), load(sys.argv[2]), rtol=0, atol=0)
"""


def place_on(lab, target):
    """Cordon the other hosts, so that the next attempts start on `target`. Running jobs are not affected."""
    lab.laptop.run(f"p2pctl nodes uncordon {target.name}")
    for name in lab.hosts.keys() - {target.name}:
        lab.laptop.run(f"p2pctl nodes cordon {name}")


def train_through_power_cuts(lab, name, programs, *, cuts, **options):
    """Run the programs on one host, and cut its power `cuts` times. After every other cut, beginning with the first,
    the jobs move to another host. After the others, the same host boots again and gets them back."""
    rng, host = random.Random(SEED), lab["box-2"]
    place_on(lab, host)
    try:
        with closing(training.Training(lab, name, programs, cuts=cuts, **options)) as jobs:
            jobs.wait_for_saves(host)
            for cut in range(cuts):
                other = rng.choice([other for other in lab.hosts.values() if other is not host])
                target, delay = host if cut % 2 else other, rng.uniform(0, MAX_DELAY_SECONDS)
                print(f"seed {SEED}, cut {cut + 1} after {delay:.1f} s: from {host.name} to {target.name}", flush=True)
                place_on(lab, target)
                lab.use(other)
                time.sleep(delay)
                jobs.cut_power(host)
                if target is host:
                    lab.revive()
                jobs.assert_resumed(target)
                lab.revive()
                host = target
            jobs.assert_outcomes()
            for program, run in jobs.runs.items():
                print(f"{program}: {cuts} cuts, by number of saves lost: {dict(sorted(run.lost.items()))}")
    finally:
        lab.laptop.run(f"for node in {' '.join(lab.hosts)}; do p2pctl nodes uncordon $node; done")


def test_campaign_of_power_cuts(lab, torch_python):
    faulthandler.cancel_dump_traceback_later()  # many cuts take longer than the limit for one test
    train_through_power_cuts(lab, "campaign", (LIGHTNING, TRANSFORMERS, TORCH), cuts=CUTS)


def test_a_gang_with_sharded_checkpoints_loses_a_host_and_resumes_from_one_save(lab, torch_python):
    saves, files = training.SAVES_AT_FIRST, {"train.py": SOURCES["with_fsdp.py"]}
    training.slow_down(lab)
    submit = f"p2pctl submit --working-dir . --output out --nodes 2 --torchrun -- {torch_python} train.py {saves}"
    run = training.Job(lab, training.new_project(lab.laptop, "sharded", files), submit)
    first, second = (lab[member["worker"]] for member in lab.wait_for(run.id, "running")["members"])
    (spare,) = (host for host in lab.hosts.values() if host not in (first, second))
    torchrun = f"{torch_python} -m torch.distributed.run --nproc-per-node 2 --master-addr 127.0.0.1"
    training.undisturbed(lab, "sharded", files, f"{torchrun} train.py {saves}")
    eventually(lambda: (run.record()["snapshot"] or {}).get("files", 0) >= 3)  # two shards and their metadata

    lab.use(spare)
    first.cut_power()  # rank 0 is the only one that writes the metadata
    run.expect_retry()
    assert run.wait_for_step(second) == run.wait_for_step(spare) > 0

    fetched, last = run.finish(), f"out/{saves * STEPS_PER_SAVE}"
    assert {file.name for file in fetched.path(last).iterdir()} == {".metadata", "__0_0.distcp", "__1_0.distcp"}
    fetched.run(f"{torch_python} -c {shlex.quote(COMPARE)} {last} ~/undisturbed-sharded/{last}")
