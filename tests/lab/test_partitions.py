"""A host that is cut off for less than a lease keeps its jobs, although their snapshots are fresh."""

from __future__ import annotations

import time

import pytest

from tests.lab.lab import eventually

PARTITION_SECONDS, LEASE_SECONDS = 20, 30
HOSTS = ("box-1", "box-2", "box-3")

# The ranks of a gang advance in step, so a partition blocks all of them.
TRAINER = """
import itertools, os, pathlib, socket, time

rank, size = int(os.environ.get("RANK", 0)), int(os.environ.get("WORLD_SIZE", 1))
peers = []
if size > 1 and rank == 0:
    server = socket.create_server(("", int(os.environ["MASTER_PORT"])))
    peers = [server.accept()[0] for _ in range(size - 1)]
while rank and not peers:
    try:
        peers = [socket.create_connection((os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])))]
    except OSError:
        time.sleep(0.1)
for step in itertools.count():
    for peer in peers:
        peer.sendall(b".")
    for peer in peers:
        peer.recv(1)
    print("step", step, flush=True)
    if rank == 0 and step % 25 == 0:
        pathlib.Path("checkpoint.pt").write_text(str(step))
    time.sleep(0.2)
"""


@pytest.mark.campaign("power-cuts")
def test_partition_of_twenty_seconds_restarts_nothing(lab, project):
    project.write({"train.py": TRAINER})
    places = [*(f"--node {name}" for name in HOSTS), "--nodes 3"]
    run = "p2pctl run -d --gpus 0 --cpus 0.1"
    jobs = [project.run(f"{run} {place} -- python3 train.py").strip() for place in places]
    try:
        eventually(lambda: all(lab.job(job)["snapshot"] for job in jobs))
        for turn in range(4):
            leader = lab.leader()
            host = leader if turn % 2 else next(lab[name] for name in HOSTS if name != leader.name)
            host.disconnect()
            try:
                time.sleep(PARTITION_SECONDS)
            finally:
                host.reconnect()
            # Its leases would have lapsed by then. The remainder starts each partition at another phase of a heartbeat.
            time.sleep(LEASE_SECONDS - PARTITION_SECONDS + 5 + 1.25 * turn)
            assert [(record["state"], record["attempt"]) for record in map(lab.job, jobs)] == [("running", 1)] * 4
    finally:
        project.run(f"p2pctl cancel {' '.join(jobs)}")
