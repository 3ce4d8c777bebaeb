"""A fleet at three sites, with default settings and no labels, loses a whole site permanently."""

from __future__ import annotations

import time

import pytest

from tests.lab.lab import Lab, eventually
from tests.lab.sites import far_apart
from tests.lab.spec import Spec

pytestmark = pytest.mark.campaign("far-apart")

SITES = {site: (f"{site}-1", f"{site}-2") for site in ("us", "eu", "asia")}
ROUND_TRIP_SECONDS = {("us", "eu"): 0.08, ("us", "asia"): 0.16, ("eu", "asia"): 0.25}
HOSTS = [Spec(name=name, number=number) for number, name in enumerate(sum(SITES.values(), ()), start=11)]
PROMISED_SECONDS = 60
PLAY = 'head -c {size} /dev/urandom > "$P2P_OUTPUT_DIR/games"; sha256sum < "$P2P_OUTPUT_DIR/games"'
TRAIN = """
import os, time
from pathlib import Path

checkpoint = Path(os.environ["P2P_CHECKPOINT_DIR"], "model")
step = int(checkpoint.read_bytes()[:8]) if checkpoint.exists() else 0
print("starts at", step, flush=True)
while os.environ["P2P_ATTEMPT"] == "1":
    step += 1
    checkpoint.with_suffix(".tmp").write_bytes(b"%8d" % step + os.urandom(5_000_000))
    checkpoint.with_suffix(".tmp").replace(checkpoint)
    time.sleep(5)
"""


@pytest.fixture
def far_lab():
    with Lab(HOSTS, preinstalled=True) as lab:
        lab.install()
        sites = {site: [lab[name] for name in names] for site, names in SITES.items()}
        with far_apart(lab, sites, ROUND_TRIP_SECONDS, loss=0.005):
            lab.up()
            yield lab


def site_of(node):
    return node.partition("-")[0]


def has_one_vote_at_each_site(lab):
    return sorted(site_of(voter["node"]) for voter in lab.get("/admin/voters")["voters"]) == sorted(SITES)


def submit(lab, **job):
    status, body = lab.request(next(host for host in lab.hosts.values() if host.is_on), "POST", "/jobs", job)
    assert status < 300, body
    return body["id"]


def test_queue_goes_on_and_jobs_keep_their_outputs_and_checkpoints(far_lab):
    lab = far_lab
    eventually(lambda: has_one_vote_at_each_site(lab))
    assert sorted(lab.get("/admin/voters")["sites"].values()) == sorted(map(list, SITES.values()))
    training = submit(lab, command=["python3", "-c", TRAIN])
    lost = SITES[site_of(lab.wait_for(training, "running")["worker"])]  # usually the leader's
    games = [
        submit(lab, command=["sh", "-c", PLAY.format(size=size)], requires={"node": node})
        for node in lost
        for size in (*[1_000] * 10, 300_000, 10_000_000)
    ]
    for job in games:
        assert not lab.wait_for(job, "completed")["warnings"]
    digests = {job: lab.get(f"/jobs/{job}/logs") for job in games}
    time.sleep(PROMISED_SECONDS)  # the promise under test is a time

    for name in lost:
        lab.forget(lab[name]).cut_power()
    lab.use(next(iter(lab.hosts.values())))
    began = time.monotonic()
    lab.wait_for(training, "completed")
    resumed_at = int(lab.get(f"/jobs/{training}/logs").split()[-1])
    print(f"the training has resumed from save {resumed_at} after {time.monotonic() - began:.0f} s")
    assert resumed_at > 0
    for job, digest in digests.items():
        assert lab.laptop.run(f"p2pctl fetch {job} {job} >&2 && sha256sum < {job}/games") == digest
        assert lab.get(f"/jobs/{job}/logs") == digest
