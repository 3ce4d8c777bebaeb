"""Jobs survive leader changes: they keep running, their results reach the current leader once, and their logs can be
read through every node, even from a worker that accepts no connections."""

from __future__ import annotations

import http.client
import random
import shlex
import signal
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.cluster.crashes import job_processes
from tests.support.cli import begin, p2pctl
from tests.support.logs import NUMBERS, Reader, numbered
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.processes import wait_ended

LONG = 600  # lease in seconds, long enough never to expire during a test
SETTINGS = {"cluster": {"young_steady_seconds": 0.3}, "queue": {"lease_seconds": LONG, "heartbeat_seconds": 1}}
HIDDEN = "n4"  # makes only outgoing connections


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """Three voters, each with a label of its own, and a worker behind a NAT."""
    folder = tmp_path_factory.mktemp("workers")
    node_flags = {}
    for name in ("n1", "n2", "n3", HIDDEN):
        file = folder / f"{name}.yaml"
        file.write_text(yaml.safe_dump({"cpus": 8, "memory_mb": 8000, "gpus": [], "labels": {"at": name}}))
        node_flags[name] = ["--resources", str(file)]
    node_flags[HIDDEN] += ["--advertise", "none"]
    cluster = ClusterProcesses(folder, 3, flags=["--no-populate"], settings=SETTINGS, each=node_flags)
    hidden = cluster.make(HIDDEN, *node_flags[HIDDEN])
    hidden.flags += ["--peers", cluster["n1"].address]
    with cluster:
        cluster.start("n1", "n2", "n3", voters=3)
        cluster.start(HIDDEN)
        yield cluster


@pytest.fixture(autouse=True)
def whole(cluster: ClusterProcesses) -> Iterator[None]:
    yield
    cluster.restore()


def gated(gate: Path, ledger: Path, at: NodeProcess, **more: Any) -> dict[str, Any]:
    """A job on node `at` that appends to the ledger, prints a line, waits for the gate and writes a result."""
    script = (
        f'echo "$P2P_JOB_ID $P2P_ATTEMPT" >> "{ledger}"; echo begun; while [ ! -e "{gate}" ]; do sleep 0.1; done; '
        'echo opened; echo \'{"answer": 42}\' > "$P2P_JOB_DIR/result.json"'
    )
    return {
        "command": ["/bin/sh", "-c", script],
        "requires": {"cpus": 0.1, "labels": {"at": at.node_id}},
        "max_attempts": 2,
        **more,
    }


def test_jobs_survive_the_death_of_the_leader_and_run_once(cluster: ClusterProcesses, tmp_path: Path) -> None:
    """This includes jobs on the leader's own node, and an array that is partly done."""
    leader = cluster.leader()
    gate, ledger = tmp_path / "gate", tmp_path / "ledger"
    jobs = [leader.submit(**gated(gate, ledger, at)) for at in cluster.all]
    member = f"echo x >> {shlex.quote(str(tmp_path / 'members'))}"
    array = leader.submit(command=["/bin/sh", "-c", member], array="1-16%2", requires={"cpus": 0.1})
    after = leader.submit(command=["true"], depends_on=[array], requires={"cpus": 0.1})
    for job in jobs:
        leader.wait_for(job, "running")
    wait_until(lambda: leader.job(array)["counts"]["completed"] > 2)
    processes = [process for at, job in zip(cluster.all, jobs, strict=True) for process in job_processes(at, job)]
    leader.kill()
    survivor = cluster.leader(other_than=leader)
    gate.touch()
    wait_ended(processes)
    assert survivor.job(jobs[cluster.all.index(leader)])["state"] == "running", "it waits for its node"
    leader.start()
    for at, job in zip(cluster.all, jobs, strict=True):
        record = survivor.wait_for(job, "completed")
        assert (record["attempt"], record["result"], record["worker"]) == (1, {"answer": 42}, at.node_id)
    assert sorted(ledger.read_text().splitlines()) == sorted(f"{job} 1" for job in jobs)
    survivor.wait_for(after, "completed")
    assert survivor.job(array)["counts"]["completed"] == 16
    assert len((tmp_path / "members").read_text().split()) == 16
    cluster.wait_equal()


def test_results_and_readers_wait_for_a_leader(cluster: ClusterProcesses, tmp_path: Path) -> None:
    """Without a leader, a finished job is still shown as running. A node that starts during that time does not know
    which jobs it runs, so it keeps their followed logs open."""
    leader, hidden = cluster.leader(), cluster[HIDDEN]
    at, other = (node for node in cluster.followers() if node is not hidden)
    gates = {node: tmp_path / node.node_id for node in (at, hidden)}
    jobs = {node: leader.submit(**gated(gate, tmp_path / "ledger", node)) for node, gate in gates.items()}
    for job in jobs.values():
        leader.wait_for(job, "running")
    cluster.wait_equal()
    processes = job_processes(at, jobs[at])
    leader.freeze()
    other.freeze()
    wait_until(lambda: at.status(timeout=HUNG)["leader_id"] is None)
    gates[at].touch()
    wait_ended(processes)
    hidden.kill()
    hidden.start(wait=False)
    wait_until(lambda: at.request("GET", f"/jobs/{jobs[hidden]}/logs") == (200, "begun\n"))
    pieces = Reader(at, jobs[hidden], follow=1).pieces()
    seen = next(pieces)
    assert at.job_stale(jobs[at])["state"] == "running"
    leader.thaw()
    other.thaw()
    hidden.wait_ready()
    gates[hidden].touch()
    assert seen + b"".join(pieces) == b"begun\nopened\n"
    for job in jobs.values():
        record = at.wait_for(job, "completed")
        assert (record["attempt"], record["result"]) == (1, {"answer": 42})


def test_logs_and_cancel_work_through_every_node(cluster: ClusterProcesses, tmp_path: Path) -> None:
    """The job's node accepts no incoming connections."""
    at = cluster[HIDDEN]
    job = cluster["n2"].submit(**gated(tmp_path / "gate", tmp_path / "ledger", at))
    followed: dict[str, str] = {}

    def follow(node: NodeProcess) -> None:
        connection = http.client.HTTPConnection(node.host, node.port, timeout=HUNG)
        try:
            connection.request("GET", f"/jobs/{job}/logs?follow=1")
            response = connection.getresponse()
            first = response.readline()
            reading.release()
            followed[node.node_id] = (first + response.read()).decode()
        finally:
            connection.close()

    at.wait_for(job, "running")
    for node in cluster.all:
        wait_until(lambda node=node: node.request("GET", f"/jobs/{job}/logs") == (200, "begun\n"))
    reading = threading.Semaphore(0)
    readers = [threading.Thread(target=follow, args=(node,)) for node in cluster.all]
    for thread in readers:
        thread.start()
    for _ in readers:
        assert reading.acquire(timeout=HUNG), "the log is streamed as it is written"
    (tmp_path / "gate").touch()
    for thread in readers:
        thread.join(HUNG)
    assert followed == {node.node_id: "begun\nopened\n" for node in cluster.all}
    for node in cluster.all:
        status, headers, body = node.exchange("GET", f"/jobs/{job}/logs", headers={"Range": "bytes=2-4"})
        assert (status, headers["content-range"], str(body)) == (206, "bytes 2-4/13", "gun"), node
        assert headers["x-p2p-node"] == HIDDEN
    endless = cluster["n2"].submit(**gated(tmp_path / "never", tmp_path / "ledger", at, grace_seconds=1))
    at.wait_for(endless, "running")
    processes = job_processes(at, endless)
    assert cluster["n3"].request("POST", f"/jobs/{endless}/cancel")[0] == 200
    wait_ended(processes)


def test_port_forward_works_through_the_leader_and_a_follower(cluster: ClusterProcesses, tmp_path: Path) -> None:
    """The job's node accepts no incoming connections. `port-forward` waits until the job listens."""
    page = random.Random(1).randbytes(1_000_000)
    (tmp_path / "page").write_bytes(page)
    listens = "while ! test -e gate; do sleep 0.02; done; exec python3 -m http.server 0 --bind 127.0.0.1"
    wanted = {"cpus": 0.1, "labels": {"at": HIDDEN}}
    job = cluster["n2"].submit(command=["sh", "-c", listens], cwd=str(tmp_path), requires=wanted)
    orders = [begin("jobs", "port-forward", job, via=node) for node in (cluster.leader(), cluster.followers()[0])]
    try:
        for order in orders:
            assert order.stderr.readline().endswith(b"; waiting\n")
        (tmp_path / "gate").touch()
        for order in orders:
            line = order.stdout.readline().decode()
            assert line, order.stderr.read()
            url = line.split()[0]
            with urllib.request.urlopen(f"{url}/page", timeout=HUNG) as answer:
                assert answer.read() == page
            order.send_signal(signal.SIGINT)
            assert order.wait(HUNG) == 0
    finally:
        for order in orders:
            order.kill()
            order.communicate()
    assert cluster["n3"].request("POST", f"/jobs/{job}/cancel")[0] == 200


@pytest.mark.parametrize("at", ["n1", HIDDEN])
def test_exec_reaches_a_job_through_every_voter(cluster: ClusterProcesses, at: str) -> None:
    job = cluster["n2"].submit(command=["sleep", "1000"], requires={"cpus": 0.1, "labels": {"at": at}})
    for name in ("n1", "n2", "n3"):
        cluster[name].wait_for(job, "running")
        assert p2pctl("jobs", "exec", job, "--", "printenv", "P2P_NODE_ID", via=cluster[name]).out == f"{at}\n"
    assert cluster["n3"].request("POST", f"/jobs/{job}/cancel")[0] == 200


@pytest.mark.campaign("variants")
def test_log_resumes_when_its_node_restarts(cluster: ClusterProcesses, tmp_path: Path) -> None:
    """While the node is down the job keeps writing, and readers get a 503 with Retry-After and the node's name.
    Afterwards nothing is missing or repeated. The node's anchors may still consider its previous process alive."""
    at = cluster[HIDDEN]
    through = next(node for node in cluster.followers() if node is not at)
    gate = tmp_path / "gate"
    job = at.submit(
        command=["python", "-c", NUMBERS, str(gate), "10", "0.05"],
        requires={"cpus": 0.1, "labels": {"at": at.node_id}},
        max_attempts=1,
    )
    at.wait_for(job, "running")
    reader = Reader(through, job)
    pieces = reader.pieces(follow=1)
    next(pieces)
    at.kill()
    with pytest.raises((http.client.HTTPException, OSError)):
        for piece in pieces:
            assert piece == numbered(reader.at, reader.at + len(piece))
    status, headers, told = through.exchange("GET", f"/jobs/{job}/logs?offset={reader.at}")
    assert (status, told["field"]) == (503, "node")
    assert f"node {HIDDEN} is unreachable" in told["detail"] and int(headers["retry-after"]) >= 1
    before = reader.at
    at.start()
    for offset, piece in reader.all():
        assert piece == numbered(offset, offset + len(piece))
        if reader.at > before + 500:
            gate.touch()
    record = through.wait_for(job, "completed")
    assert (record["attempt"], reader.skipped) == (1, 0)
    size = int(through.exchange("HEAD", f"/jobs/{job}/logs", raw=b"")[1]["x-p2p-log-size"])
    assert reader.at == size


def test_every_node_shows_every_node(cluster: ClusterProcesses) -> None:
    def shown(node: NodeProcess) -> dict[str, Any]:
        told = node.request("GET", "/nodes")[1]["nodes"]
        return {name: (worker["state"], (worker["resources"] or {}).get("labels")) for name, worker in told.items()}

    for node in cluster.all:
        wait_until(lambda node=node: shown(node) == {name: ("alive", {"at": name}) for name in cluster.nodes})
        hidden = node.request("GET", "/nodes")[1]["nodes"][HIDDEN]
        assert (hidden["address"], hidden["role"]) == (None, "worker")
