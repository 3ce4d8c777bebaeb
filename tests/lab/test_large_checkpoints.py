"""Small versions of two rows of `bench.checkpoints`. They count bytes and attempts, never seconds.

They have a lab of their own, because in the shared one a power cut also moves the files of all earlier tests.
"""

from __future__ import annotations

import time

import pytest

from tests.lab import checkpoints
from tests.lab.checkpoints import Run, Traffic
from tests.lab.lab import Lab
from tests.support.nodes import wait_until

pytestmark = pytest.mark.campaign("hosts")

MEGABYTES = 40
SIZE = MEGABYTES * 1_000_000
# A third of the defaults, so that the repair of copies still starts before the next attempt.
SETTINGS = {"queue": {"lease_seconds": 10, "heartbeat_seconds": 2}, "files": {"replace_after_seconds": 5}}


@pytest.fixture(scope="module")
def own_lab():
    with Lab(checkpoints.HOSTS, preinstalled=True) as lab:
        lab.install()
        lab.inventory["settings"] = SETTINGS
        lab.up()
        yield lab


@pytest.fixture
def start(own_lab):
    """Starts the test's job, whose files are deleted afterwards so that they cause no traffic in another test."""
    own_lab.revive()
    runs = []

    def start(name, **options):
        runs.append(Run(own_lab, name, MEGABYTES, seconds=0, **options))
        return runs[-1]

    yield start
    for run in runs:
        run.close()
        own_lab.wait_for(run.id, "completed", "failed", "cancelled")
        own_lab.laptop.run(f"p2pctl jobs rm {run.id}")


def test_program_completes_in_its_first_attempt_on_disks_with_little_more_room_than_it_needs(own_lab, start):
    hosts, room = list(own_lab.hosts.values()), int((checkpoints.PROGRAM_NEEDS + 0.25) * SIZE)
    with checkpoints.small_disks(hosts, room):
        run = start("small-disks", saves=4, arguments="--hold 1 --pause 3 --hold 3 --pause 4")
        for protected, next_peak in ((1, 3), (3, 4)):
            run.wait_until(lambda protected=protected: run.protected_save() == protected)
            run.go(protected)
            run.wait_for("paused", saves=next_peak)
            # The program has three checkpoints now. At this size, any copy of ours would be inside the node's reserve.
            wait_until(lambda: min(map(checkpoints.free_bytes, hosts)) >= checkpoints.RESERVE_BYTES)
            assert checkpoints.is_healthy_voter(own_lab, run.host())
            run.unpause(next_peak)
        run.finish()
    assert run.record()["attempt"] == 1
    assert run.has_right_weights()


def test_hosts_of_a_gang_receive_only_what_they_lack_after_a_power_cut(own_lab, start):
    run = start("gang", saves=3, ranks=2, arguments="--hold 2", options="--lost-after 10s")
    run.wait_until(lambda: run.protected_save() == 2)
    doomed = run.host(rank=1)
    hosts = [host for host in own_lab.hosts.values() if host is not doomed]
    for host in hosts:
        host.limit_download(megabits=100)  # so that transfers overlap, as those of large files do
    everything = {(save, rank) for save in (1, 2) for rank in (0, 1)}
    lacked = {host.name: len(everything - run.shards_on(host)) * SIZE // 2 for host in hosts}
    traffic, cut = Traffic(hosts), time.time()
    doomed.cut_power()

    assert run.wait_for("working", after=cut, attempts=2)["saves"] == 2
    received = traffic.received()
    # The margin is for headers, gossip and the journal, and is smaller than one shard.
    assert all(received[name] < lacked[name] + 0.4 * SIZE for name in lacked), (received, lacked)
    run.go(2)
    run.finish(attempts=2)
    assert run.has_right_weights()
