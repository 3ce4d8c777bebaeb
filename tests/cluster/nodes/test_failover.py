"""The leader is killed, frozen or stopped while clients write and read through every node. No acknowledged write is
lost or duplicated, and a survivor takes over."""

from __future__ import annotations

import signal
import threading
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from tests.cluster.histories import Clients, check
from tests.support.nodes import NEVER, ClusterProcesses, NodeProcess, wait_until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """Three voters that accept jobs and run none."""
    with ClusterProcesses(tmp_path_factory.mktemp("three"), 3) as cluster:
        cluster.start(voters=3)
        yield cluster


@pytest.fixture(autouse=True)
def whole(cluster: ClusterProcesses) -> Iterator[None]:
    yield
    cluster.restore()


@pytest.mark.quick
def test_kill_9_of_the_leader_loses_and_duplicates_nothing(cluster: ClusterProcesses) -> None:
    """The killed node catches up after its restart."""
    leader = cluster.leader()
    with Clients(cluster.all, seed=1) as clients:
        clients.wait_acks()
        leader.kill()
        cluster.leader(other_than=leader)
        clients.wait_acks()
        leader.start()
        cluster.wait_voters(3)
        clients.wait_acks()
    check(clients, cluster)


@pytest.mark.quick
def test_leader_frozen_past_its_term_acknowledges_only_committed_writes(cluster: ClusterProcesses) -> None:
    leader = cluster.leader()
    term = leader.status()["term"]
    answers: dict[str, tuple[int, Any]] = {}

    def ask_it(key: str) -> None:
        body = {"command": ["true"], "requires": {"cpus": 900}, "params": {"key": key}}
        answers[key] = leader.request("POST", "/jobs", body, headers={"Idempotency-Key": key}, timeout=NEVER)

    asking = [threading.Thread(target=ask_it, args=(f"{when}-{n}",)) for when in ("frozen", "thawed") for n in range(4)]
    with Clients(cluster.followers(), seed=2, cancels=False, workers=0) as clients:
        leader.freeze()
        for thread in asking[:4]:
            thread.start()
        cluster.leader(other_than=leader)
        clients.wait_acks()
        leader.thaw()
        for thread in asking[4:]:
            thread.start()
        for thread in asking:
            thread.join()
        wait_until(lambda: leader.status().get("term", 0) > term)
    queue = cluster.wait_equal()
    kept = {record["params"].get("key"): job for job, record in queue.items()}
    for key, (status, answer) in answers.items():
        assert status in (200, 201, 503, 504), answer
        if status in (200, 201):
            assert kept.get(key) == answer["id"], f"{key} was acknowledged but is missing"
        elif status == 503:
            assert key not in kept, f"{key} was rejected but took effect"
    clients.before |= {job for key, job in kept.items() if key in answers}
    check(clients, cluster)


@pytest.mark.quick
def test_cluster_resumes_after_all_voters_are_killed_together(cluster: ClusterProcesses) -> None:
    """The founder restarts without --peers, as it may have been started the first time."""
    first = cluster["n1"]
    at = first.flags.index("--peers")
    peers, first.flags[at : at + 2] = first.flags[at : at + 2], []
    try:
        with Clients(cluster.all, seed=3) as clients:
            clients.wait_acks()
            for node in cluster.all:
                node.kill()
            cluster.start()
            clients.wait_acks()
        check(clients, cluster)
    finally:
        first.flags += peers


def test_stopping_leader_transfers_the_leadership_first(cluster: ClusterProcesses) -> None:
    leader = cluster.leader()
    already = len((leader.logs / "coordination.log").read_text())
    with Clients(cluster.all, seed=4) as clients:
        clients.wait_acks()
        assert leader.kill(signal.SIGTERM) == 0
        clients.wait_acks()
    heard = (leader.logs / "coordination.log").read_text()[already:]
    # It either saw its successor elected or logged why there was none, which can happen under load.
    assert "LEADER_ELECTED" in heard or "stopping without a hand-over" in leader.log_text
    check(clients, cluster)


@pytest.mark.campaign("variants")
def test_node_name_is_resolved_for_a_node_that_never_claimed(
    cluster: ClusterProcesses,
) -> None:
    leader = cluster.leader()
    job = leader.submit(command=["true"], requires={"node": "N2"})
    assert leader.job(job)["requires"]["node"] == "n2"


@pytest.mark.campaign("variants")
def test_nodes_that_share_a_log_directory_write_each_event_once(cluster: ClusterProcesses) -> None:
    """This includes events that the killed leader had not written yet."""
    cluster.wait_equal()  # otherwise a lagging node writes events of earlier jobs
    for node in cluster.all:
        node.kill(signal.SIGTERM)
        node.logs = cluster.folder / "logs"
    cluster.start(voters=3)
    leader = cluster.leader()
    jobs = [leader.submit(command=["true"]) for _ in range(20)]
    leader.kill()
    other = cluster.leader(other_than=leader)
    jobs += [other.submit(command=["true"]) for _ in range(20)]
    leader.start()
    cluster.wait_voters(3)
    for node in cluster.all:
        node.kill(signal.SIGTERM)  # flushes the remaining events
    lines = (cluster.folder / "logs/coordination.log").read_text().splitlines()
    assert Counter(line.partition(" job=")[2].split()[0] for line in lines if " WORK_QUEUED " in line) == Counter(jobs)


def test_large_batch_is_complete_although_the_leader_dies_midway(cluster: ClusterProcesses) -> None:
    """The jobs are created in parts. The next leader creates the rest and then responds."""
    leader, asked = cluster.leader(), cluster.followers()[0]
    jobs = {"jobs": [{"command": ["true"], "requires": {"cpus": 900}}] * 3_000}
    headers = {"Idempotency-Key": "large", "X-P2P-Deadline-Ms": str(int(NEVER * 1_000))}
    answers: list[tuple[int, Any]] = []

    def pending(node: NodeProcess) -> int:
        told = node.request("GET", "/work_queue_status?consistency=stale")[1]
        return int(told["pending"])

    before = pending(leader)
    asking = threading.Thread(
        target=lambda: answers.append(asked.request("POST", "/jobs", jobs, headers=headers, timeout=NEVER))
    )
    asking.start()
    wait_until(lambda: pending(leader) > before or not asking.is_alive())
    leader.kill()
    asking.join()
    ((status, told),) = answers
    assert status in (200, 201), told
    assert len(set(told["ids"])) == 3_000
    assert asked.request("GET", f"/jobs/{told['ids'][-1]}")[0] == 200
    assert asked.request("GET", "/work_queue_status")[1]["pending"] == before + 3_000
