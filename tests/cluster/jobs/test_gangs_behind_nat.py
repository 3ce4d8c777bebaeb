"""Gangs on real nodes at two sites behind NAT, which use the same private addresses."""

from __future__ import annotations

import sys

import pytest

from tests.cluster import sites
from tests.support.nodes import wait_until
from tests.support.patience import HUNG

SITES = {"east": ["w1", "w3"], "west": ["w2", "w4"]}  # among equal nodes, placement goes by name
# Each member listens, connects to the other, and checks that this is a member of the same job.
MEMBER = f"""
import os, socket, time
env, rank = os.environ, int(os.environ["RANK"])
addresses, port = env["P2P_GANG_ADDRESSES"].split(","), int(env["MASTER_PORT"])
assert (addresses[0], env["GLOO_SOCKET_IFNAME"], env["NCCL_SOCKET_IFNAME"]) == (env["MASTER_ADDR"], "eth0", "=eth0")
socket.setdefaulttimeout({HUNG})
listener = socket.create_server((addresses[rank], port if rank == 0 else 0))
if rank == 1:
    while (first := socket.socket()).connect_ex((addresses[0], port)):
        time.sleep(0.02)
    first.sendall(f"{{env['P2P_JOB_ID']}} {{listener.getsockname()[1]}}".encode())
    listener.accept()
else:
    job, its_port = listener.accept()[0].recv(100).decode().split()
    assert job == env["P2P_JOB_ID"]
    socket.create_connection((addresses[1], int(its_port)))
"""


@pytest.fixture(scope="module")
def hub(tmp_path_factory):
    if why := sites.why_not():
        pytest.skip(why)
    with sites.behind_nat(tmp_path_factory.mktemp("sites"), SITES) as made:
        yield made


@pytest.mark.parametrize("count", [4, pytest.param(50, marks=pytest.mark.campaign("properties"))])
def test_every_gang_starts_within_a_site_at_its_first_attempt(hub, count):
    for job in [hub.submit(command=[sys.executable, "-ISc", MEMBER], nodes=2) for _ in range(count)]:
        members = hub.wait_for(job, "running", "completed", "failed")["members"]
        assert sorted(member["worker"] for member in members) in SITES.values()
        record = hub.wait_for(job, "completed", "failed")
        assert (record["state"], record["attempt"], record["error"]) == ("completed", 1, None)


@pytest.mark.campaign("variants")
def test_gang_that_is_larger_than_a_site_waits_and_names_a_missing_route(hub):
    job = hub.submit(command=["true"], nodes=3, requires={"routes": "require"})
    why = wait_until(lambda: "there are none" in (text := hub.job(job)["why_pending"]) and text)
    assert " cannot connect to w" in why and f"({sites.LAN}." in why
    assert hub.request("POST", f"/jobs/{job}/cancel", {})[0] == 200
    independent = hub.submit(command=["true"], nodes=3, requires={"routes": "ignore"})
    assert hub.wait_for(independent, "completed", "failed")["state"] == "completed"
