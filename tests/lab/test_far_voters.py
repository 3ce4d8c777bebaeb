"""Voters with default settings that are far apart. With ``-s``, the tests print how long each change took."""

from __future__ import annotations

import subprocess
import time

import pytest

from tests.lab.lab import Lab, eventually
from tests.lab.sites import Link, far_apart, slow_link

pytestmark = pytest.mark.campaign("churn")

ROUND_TRIPS = {("box-1", "box-2"): 0.15, ("box-1", "box-3"): 0.25, ("box-2", "box-3"): 0.08}
HOME = Link(upload_megabits=5, upload_queue_seconds=2)
SINK = """
import socket, threading

def drain(connection):
    while connection.recv(65536):
        pass

server = socket.create_server(("", 9000))
print("ready", flush=True)
for _ in range(8):
    threading.Thread(target=drain, args=[server.accept()[0]]).start()
"""
UPLOAD = """
import socket, sys, threading, time

def upload(connection):
    end = time.monotonic() + 25
    while time.monotonic() < end:
        connection.sendall(bytes(65536))

for connection in [socket.create_connection((sys.argv[1], 9000)) for _ in range(8)]:
    threading.Thread(target=upload, args=[connection]).start()
"""


@pytest.fixture
def own_lab():
    with Lab(preinstalled=True) as lab:
        lab.install()
        yield lab


def formed(lab):
    lab.up()
    eventually(lambda: len(lab.get("/admin/voters")["voters"]) == 3)
    return lab.leader()


def knows_its_distance(lab, host):
    """Whether a node sees both followers as far from the leader, which means that its old measurements have expired."""
    peers = lab.request(host, "GET", "/status")[1]["peers"].values()
    seconds = [peer["network"]["round_trip_seconds"] or 0 for peer in peers]
    return sum(value >= min(ROUND_TRIPS.values()) / 2 for value in seconds) == 2


def wait_for_successor(lab, leader):
    began = time.monotonic()
    eventually(lambda: lab.leader() is not leader)
    print(f"{lab.leader().name} succeeded {leader.name} after {time.monotonic() - began:.1f} s")


def test_leadership_leaves_a_host_that_becomes_far(own_lab):
    leader = formed(own_lab)
    with slow_link(own_lab, leader, round_trip_seconds=0.2, bits_per_second=1e8):
        wait_for_successor(own_lab, leader)
    print(leader.run("grep -rh --include=coordination.log 'LEADER_LOST.*is nearer to the majority' ."))


def test_full_uplink_causes_no_election_and_a_power_cut_does(own_lab):
    """The uploads go to the laptop at the leader's site, so that no packet loss slows them down."""
    lab = own_lab
    leader = formed(lab)
    sites = {name: [lab[name]] for name in (leader.name, *lab.hosts)}
    lab.laptop.write({"sink.py": SINK})
    leader.write({"upload.py": UPLOAD})
    with far_apart(lab, sites, ROUND_TRIPS, loss=0.01, links={leader: HOME}):
        eventually(lambda: all(knows_its_distance(lab, host) for host in lab.hosts.values()))
        before = lab.get("/admin/voters")
        assert before["leader"] == leader.name
        with lab.laptop.start("python3 sink.py", stdout=subprocess.PIPE) as sink:
            sink.stdout.readline()
            leader.run(f"python3 upload.py {lab.laptop.address}")
        assert lab.get("/admin/voters")["term"] == before["term"]
        leader.cut_power()
        wait_for_successor(lab, leader)
