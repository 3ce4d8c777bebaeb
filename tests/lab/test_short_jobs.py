"""Short jobs share their requests and flushes, and still complete only when their outputs are on two disks."""

import os

import pytest

from bench.file_jobs import PLAY
from p2p.transfer.content import digest_of
from p2p.transfer.tree import decode
from tests.lab.lab import Lab, eventually
from tests.lab.machine import Folder

pytestmark = pytest.mark.campaign("power-cuts")

CUTS = int(os.environ.get("P2P_CRASH_ROUNDS", "3"))
JOBS_BEFORE_CUT = 100


@pytest.fixture(scope="module")
def lab():
    """The shared lab has a fourth host, which would hold some of the copies."""
    with Lab(preinstalled=True) as own:
        own.install()
        own.up()
        yield own


def verified_roots(host):
    """The trees on a host's disk. Fails if a small one is not whole."""
    store = host.path(host.run("find ~ -type d -path '*/files/trees'").strip()).parent
    roots = set()
    for file in (store / "trees").iterdir():
        tree = decode(file.read_bytes())
        assert file.name.startswith(tree.root)
        if tree.size < 100_000:
            for id in tree.object_sizes():
                assert digest_of((store / "objects" / id[:2] / id[2:]).read_bytes()).hex() == id
            roots.add(tree.root)
    return roots


def completed_roots(lab, group):
    """The outputs of the newest completed jobs, once there are enough."""
    jobs = lab.get(f"/jobs?group={group}&state=completed&limit={JOBS_BEFORE_CUT}")["jobs"]
    return [job["outputs"][-1]["root"] for job in jobs] if len(jobs) == JOBS_BEFORE_CUT else None


@pytest.mark.parametrize("cut", range(CUTS))
def test_completed_outputs_are_on_two_disks_after_all_hosts_lose_power(lab, cut):
    group = f"games-{cut}"
    project = Folder(lab.laptop, group)
    project.write({"play.sh": PLAY})
    options = f"--group {group} --cpus 0.1 --array 1-5000 --working-dir . --output games"
    array = project.run(f"p2pctl submit {options} -- sh play.sh").strip()
    completed = eventually(lambda: completed_roots(lab, group))
    for host in lab.hosts.values():
        host.cut_power()
    for host in lab.hosts.values():
        host.power_on()
    try:
        disks = [verified_roots(host) for host in lab.hosts.values()]  # before a node can repair anything
    finally:
        lab.up()
        lab.laptop.run(f"p2pctl cancel {array}")
    assert [root for root in completed if sum(root in roots for roots in disks) < 2] == []
