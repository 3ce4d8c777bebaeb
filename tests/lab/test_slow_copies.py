"""Copies between hosts whose links are slow, long or lossy. With ``-s``, the tests print their figures."""

from __future__ import annotations

import itertools
import time

import pytest

from tests.lab.lab import eventually
from tests.lab.sites import far_apart

pytestmark = pytest.mark.campaign("workloads")
SERIALS = itertools.count()


def submit(lab, host, megabytes):
    """Returns the job, and the size of its output, which identifies that file."""
    size_bytes = megabytes * 1_000_000 + next(SERIALS)
    script = f"head -c {size_bytes} /dev/urandom > $P2P_OUTPUT_DIR/out"
    return lab.laptop.run(f"p2pctl submit --no-cwd --node {host.name} -- sh -c '{script}'").strip(), size_bytes


def holders(lab, submitted, hosts):
    """Waits for the job, and returns those of the hosts that have its output."""
    job, size_bytes = submitted
    began = time.monotonic()
    lab.wait_for(job, "completed")
    seconds = time.monotonic() - began
    search = f"find p2p-fleet/data/*/files/ -size {size_bytes}c -not -path '*/incoming/*' 2>/dev/null || true"
    found = [host for host in hosts if host.run(search).strip()]
    print(f"{seconds:.1f} s, on {[host.name for host in found]}", flush=True)
    return found


def receiver(hosts, *, since):
    """Waits until one of the hosts has received part of a large file."""
    search = f"find p2p-fleet/data/*/files/incoming/ -size +1M -newermt @{since} 2>/dev/null || true"
    return eventually(lambda: next((host for host in hosts if host.run(search).strip()), None))


@pytest.fixture
def hosts(lab, hidden):
    """The leader comes first, and the host behind NAT last."""
    leader = lab.leader()
    lab.use(leader)
    found = [leader, *(host for host in lab.hosts.values() if host is not leader), hidden]
    yield found
    for host in found:
        if host.is_on:
            host.limit_download(megabits=1000)  # only a limit that exists can be removed
            host.limit_download(megabits=None)


def test_no_copy_stays_on_a_slow_host(lab, hosts):
    writer, fast, *slow = hosts
    for host in slow:
        host.limit_download(megabits=10)
    for _ in range(8):
        assert holders(lab, submit(lab, writer, 30), hosts) == [writer, fast]


def test_copy_from_behind_nat_finishes_on_a_long_slow_and_lossy_link(lab, hosts):
    *others, writer = hosts
    for host in hosts:
        host.limit_download(megabits=10)
    with far_apart(lab, {"cloud": others, "home": [writer]}, {("cloud", "home"): 0.25}, loss=0.01, seed=1):
        assert holders(lab, submit(lab, writer, 2), others)


def test_copy_finishes_after_its_target_loses_power(lab, hosts):
    *others, writer = hosts
    for host in others:
        host.limit_download(megabits=20)
    began = time.time()
    job = submit(lab, writer, 30)
    target = receiver(others, since=began)
    target.cut_power()
    others.remove(target)
    assert holders(lab, job, others)
