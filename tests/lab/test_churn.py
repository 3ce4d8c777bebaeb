"""Machines leave, vanish and are replaced. The settings are the defaults, except that SIGTERM is a spot notice.

To print the figures of the campaign: ``scripts/test -n 0 -s tests/lab/test_churn.py -k again_and_again``.
``P2P_CRASH_ROUNDS`` sets the number of replacements of each kind.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.lab.lab import PORT, Lab, eventually
from tests.lab.machine import Folder
from tests.lab.spec import Spec
from tests.support.patience import allow_long_run
from tests.support.sources.documents import Page

NOTICE_SECONDS = 20
SPOT = {"work": {"drain_on_sigterm": True, "notice_seconds": NOTICE_SECONDS}}
ROUNDS = int(os.environ.get("P2P_CRASH_ROUNDS", "9"))
# The first attempt saves, and saves again on SIGTERM. A later attempt prints the save that it finds.
TRAIN = """
import os, pathlib, signal, socket, sys
checkpoints = pathlib.Path(os.environ["P2P_CHECKPOINT_DIR"])
if found := sorted(checkpoints.iterdir()):
    print("resumed from", found[-1].read_text(), "on", socket.gethostname())
    sys.exit()

def save(name):
    pathlib.Path("draft").write_text(name)
    pathlib.Path("draft").rename(checkpoints / name)

signal.signal(signal.SIGTERM, lambda *_: (save("step-2"), sys.exit(143)))
save("step-1")
signal.pause()
"""


class Fleet:
    """Three spot hosts. The oldest one always leaves next."""

    settings = SPOT

    def __init__(self, lab):
        self.lab, self.project, self._count = lab, Folder(lab.laptop, "churn"), 0
        self.project.write({"work/train.py": TRAIN})
        for _ in range(3):
            self.boot()
        lab.install()
        self.up()

    @property
    def oldest(self):
        return next(iter(self.lab.hosts.values()))

    def boot(self):
        self._count += 1
        spec = Spec(name=f"spot-{self._count}", number=20 + self._count, user="spot")
        return self.lab.add_host(spec, settings=self.settings)

    def up(self):
        self.lab.up()
        self.list_addresses()

    def grow(self):
        self.boot()
        self.up()

    def list_addresses(self):
        self.project.write({"addresses.new": " ".join(f"{host.address}:{PORT}" for host in self.lab.hosts.values())})
        self.project.path("addresses.new").replace(self.project.path("addresses"))

    def start_training(self, host):
        """Start the job on this host without pinning it there, and return once its first save is on another node."""
        others = " ".join(name for name in self.lab.hosts if name != host.name)
        self.project.run(f"for node in {others}; do p2pctl nodes cordon $node; done")
        job = self.project.run("p2pctl submit --working-dir work --retry-backoff 0 -- python train.py").strip()
        self.lab.wait_for(job, "running")
        self.project.run(f"for node in {others}; do p2pctl nodes uncordon $node; done")
        eventually(lambda: self.lab.job(job)["checkpoints"])
        return job

    def assert_resumed(self, job, save):
        """Wait for the job to continue from this save, and return its record."""
        record = self.lab.wait_for(job, "completed")
        assert self.project.run(f"p2pctl logs {job}") == f"resumed from {save} on {record['worker']}\n"
        return record


class Stream:
    """``steady_stream.py`` on the laptop."""

    def __init__(self, fleet, *, every):
        self._fleet = fleet
        fleet.project.write({"stream.py": Path(__file__).with_name("steady_stream.py").read_text()})
        self._program = fleet.project.start(f"python stream.py {every}", stdout=subprocess.PIPE)
        eventually(lambda: fleet.lab.get("/files")["files"])

    def report(self):
        self._fleet.list_addresses()
        self._fleet.project.write({"stop": ""})
        report = json.loads(self._program.communicate(timeout=900)[0])
        print(report)
        return report


def voters(lab):
    return {row["node"] for row in lab.get("/admin/voters")["voters"]}


@pytest.mark.campaign("hosts")
class TestOneClusterLosesEveryMachine:
    """The second test continues with the machines that the first one leaves."""

    @pytest.fixture(scope="class")
    @staticmethod
    def fleet():
        with Lab(hosts=(), preinstalled=True) as lab:
            yield Fleet(lab)

    def test_nothing_is_lost_when_machines_leave_by_notice_removal_and_power_cut(self, fleet):
        lab, stream = fleet.lab, Stream(fleet, every=1.5)

        def remove(host):
            lab.laptop.run(f"p2pctl fleet remove --kill-jobs {host.name}")
            lab.forget(host).cut_power()

        for leave in (lambda host: lab.forget(host).spot_notice(NOTICE_SECONDS), remove):
            job = fleet.start_training(fleet.oldest)
            fleet.grow()
            lab.use(list(lab.hosts.values())[-1])
            leave(fleet.oldest)
            assert fleet.assert_resumed(job, "step-2")["failed_attempts"] == 0
        fleet.grow()
        lab.forget(fleet.oldest).cut_power()
        lab.use(fleet.oldest)
        eventually(lambda: voters(lab) == lab.hosts.keys())
        assert stream.report()["lost"] == []

    def test_two_lost_voters_are_recovered_from_and_a_lost_cluster_is_restored_from_its_backup(self, fleet):
        lab, laptop = fleet.lab, fleet.lab.laptop
        laptop.run("echo weights > model; p2pctl files put model models/best")
        holders = eventually(lambda: len(nodes := lab.get("/files/models/best")["versions"][0]["nodes"]) == 2 and nodes)
        (last,) = (host for host in lab.hosts.values() if host.name not in holders)
        job = fleet.start_training(last)
        lab.use(lab[holders[0]])
        laptop.run("p2pctl cluster backup backups/cluster")

        lab.use(last)
        for name in holders:
            lab.forget(lab[name]).cut_power()
        eventually(lambda: lab.request(last, "POST", "/jobs", {"command": ["true"]})[0] == 503)
        assert lab.json("status")["asked"] == last.name
        laptop.run("p2pctl fleet down --keep-jobs")
        last.run(
            f"p2p-fleet/current/bin/p2pctl cluster recover --data-dir p2p-fleet/data/{last.name} --i-accept-data-loss"
        )
        lab.up()
        lost = eventually(lambda: [alert for alert in lab.get("/alerts")["alerts"] if alert["alert"] == "files_lost"])
        assert "lost" in lost[0]["message"] and "models/best" in laptop.attempt("p2pctl files missing").stdout
        assert [lab.job(job)[field] for field in ("state", "attempt")] == ["running", 1]

        lab.forget(last).cut_power()
        new = fleet.boot()
        lab.write_inventory()
        laptop.run(Page("docs/operating/backup.md").take("bash")[2].replace("box-7", new.name))
        fleet.assert_resumed(job, "step-1")
        new.cut_power()  # a new installation and a restored queue must survive this too
        lab.revive()
        assert laptop.run("p2pctl files get models/best restored >&2; cat restored") == "weights\n"


def replace(fleet, *, every, notice):
    """Each new host is installed while the previous one leaves. The cluster is not notified that a host is gone."""

    def take_away(host, interval):
        began = time.monotonic()
        host.spot_notice(NOTICE_SECONDS) if notice else host.cut_power()
        print(f"{host.name} went after {interval:.0f} s, and took {time.monotonic() - began:.0f} s", flush=True)

    last = time.monotonic()
    with ThreadPoolExecutor(1) as provider:
        leaving = provider.submit(lambda: None)
        for _ in range(ROUNDS):
            fleet.grow()
            leaving.result()
            time.sleep(max(last + every - time.monotonic(), 0))  # the provider's pace; it synchronises nothing
            interval, last = time.monotonic() - last, time.monotonic()
            leaving = provider.submit(take_away, fleet.lab.forget(fleet.oldest), interval)
        leaving.result()


@pytest.mark.campaign("churn")
def test_machines_are_replaced_again_and_again_at_a_fixed_pace():
    allow_long_run(ROUNDS * 300)
    with Lab(hosts=(), preinstalled=True) as lab:
        fleet = Fleet(lab)
        stream = Stream(fleet, every=0.5)
        replace(fleet, every=30, notice=True)
        replace(fleet, every=60, notice=False)
        report = stream.report()
    assert report["lost"] == []  # the printed pause of writes depends on the load, and is a figure for the benchmarks
