"""Four nodes, three of them voters: their responses with and without a majority, and voter changes by operators and the
autopilot.

Forwarding is tested in tests/unit/p2p/api/server/test_forward.py, and the autopilot's decisions in test_autopilot.py.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.histories import Clients, check
from tests.support.nodes import NEVER, ClusterProcesses, NodeProcess, wait_until
from tests.support.patience import HUNG

PAGES = ("/status", "/work_queue_status", "/work_assignment_status", "/nodes")
JOB = {"command": ["true"], "requires": {"cpus": 900}}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("voters"), 4) as cluster:
        cluster.start(voters=3)
        yield cluster


def answer(at: NodeProcess, *what: Any, **more: Any) -> tuple[int, dict[str, str], Any]:
    """Send an idempotent request, retrying while there is no leader or the outcome is unknown. On a busy machine the
    leader may change at any time."""

    def known() -> tuple[int, dict[str, str], Any] | None:
        told = at.exchange(*what, **more, timeout=NEVER)
        return told if told[0] not in (503, 504) else None

    status, headers, body = wait_until(known)
    return status, headers, body


def order(at: NodeProcess, what: str, **body: Any) -> tuple[int, Any]:
    status, _, told = answer(at, "POST", f"/admin/{what}", body)
    return status, told


def voters(at: NodeProcess) -> dict[str, bool]:
    """Map each voter's name to whether it is the leader."""
    return {row["node"]: row["leads"] for row in answer(at, "GET", "/admin/voters")[2]["voters"]}


def test_the_autopilot_replaces_dead_voters_one_after_another(tmp_path: Path) -> None:
    """This is the first test, so that the shared cluster does not run beside its own."""
    settings = {"cluster": {"young_steady_seconds": 0.3, "steady_seconds": 1, "replace_dead_after_seconds": 5}}
    with ClusterProcesses(tmp_path, 4, settings=settings) as cluster, Clients(cluster.start(voters=3).all) as clients:
        clients.wait_acks()
        leader = cluster.leader()
        other = cluster.followers()[0]
        leader.kill()
        wait_until(lambda: leader.node_id not in voters(other))
        cluster.wait_voters(3)
        cluster.leader().kill()  # if the first dead node still counted as a voter, no leader could be elected now
        clients.wait_acks()
        cluster.restore()
        clients.stop()
        check(clients, cluster)


# -- reads and writes --------------------------------------------------------------------------------------------------


@pytest.mark.quick
def test_write_through_one_node_is_visible_through_every_other(cluster: ClusterProcesses) -> None:
    for through in cluster.all:
        key = {"Idempotency-Key": secrets.token_hex(8)}
        status, written, told = answer(through, "POST", "/jobs", JOB, headers=key)
        assert status in (200, 201), told
        for at in cluster.all:
            for query in ("", f"?min_index={written['x-p2p-index']}"):
                status, headers, record = answer(at, "GET", f"/jobs/{told['id']}{query}")
                assert (status, record.get("state")) == (200, "pending"), (through, at, query, record)
                assert int(headers["x-p2p-index"]) >= int(written["x-p2p-index"])
        status, _, again = answer(at, "POST", "/jobs", JOB, headers=key)
        assert (status, again["id"]) == (200, told["id"]), "its key is known everywhere"
    status, headers, _ = answer(cluster.followers()[0], "GET", f"/daemons?node={cluster.leader().node_id}")
    assert status == 200
    assert {"x-p2p-term", "x-p2p-index", "x-p2p-consistency"} <= set(headers)


@pytest.mark.parametrize("left", [pytest.param("leader", marks=pytest.mark.quick), "follower"])
def test_without_a_majority_status_reads_work_and_writes_are_rejected(cluster: ClusterProcesses, left: str) -> None:
    """Every remaining node responds: a leader before and after it steps down, a follower, and a non-voter."""
    leader = cluster.wait_voters(3)
    voting = [cluster[name] for name in voters(leader)]
    worker = next(node for node in cluster.all if node not in voting)
    asked = time.monotonic()
    job = leader.submit(**JOB)
    last = leader if left == "leader" else next(node for node in voting if node is not leader)
    wait_until(lambda: job in str(last.request("GET", "/jobs?consistency=stale")[1]))
    others = [node for node in voting if node is not last]
    for node in others:
        node.freeze()
    try:
        for _ in range(2):
            for node in (last, worker):
                for page in PAGES:
                    status, headers, body = node.exchange("GET", page)
                    assert status == 200, (node, page, body)
            wait_until(lambda: last.status(timeout=HUNG)["leader_id"] is None)
        assert headers["x-p2p-consistency"] == "stale"
        for node in (last, worker):
            status, headers, record = node.exchange("GET", f"/jobs/{job}?consistency=stale")
            assert (status, record["id"], headers["x-p2p-consistency"]) == (200, job, "stale")
            status, headers, told = node.exchange("GET", f"/jobs/{job}")
            assert (status, headers["retry-after"]) == (503, "1"), told
        # A replica's age counts from its last contact with a majority, even on a former leader.
        age = last.status(timeout=HUNG)["as_of"]["age_seconds"]
        assert 0 < age <= time.monotonic() - asked
        status, told = last.request("GET", "/ready")
        assert (status, told["reason"]) == (503, "no leader")
        limits = {"X-P2P-Deadline-Ms": "200", "Idempotency-Key": f"refused-{left}"}
        status, headers, told = last.exchange("POST", "/jobs", JOB | {"name": "refused"}, headers=limits)
        assert (status, headers["retry-after"], told["idempotency_key"]) == (503, "1", f"refused-{left}")
        assert "nothing was done" in told["detail"]
        status, headers, _ = last.exchange("PUT", f"/jobs/{job}/cancel", {})
        assert (status, headers["allow"]) == (405, "POST"), "a wrong method is rejected without a leader"
    finally:
        for node in others:
            node.thaw()
    cluster.wait_voters(3)
    assert "refused" not in [record["name"] for record in cluster.wait_equal().values()]
    wait_until(lambda: last.request("GET", "/ready")[0] == 200)


# -- voter changes -----------------------------------------------------------------------------------------------------


def test_leadership_is_transferred_on_request(cluster: ClusterProcesses) -> None:
    leader = cluster.leader()
    shown = voters(leader)
    assert (len(shown), sum(shown.values())) == (3, 1)
    successor = next(name for name in shown if name != leader.node_id)
    spare = next(node for node in cluster.all if node.node_id not in shown)
    status, told = order(spare, "leadership/transfer", to=successor)
    assert (status, told["leader"]) == (200, successor), told
    assert order(leader, "leadership/transfer", to=spare.node_id)[0] == 409
    status, told = order(spare, "election/start")
    assert (status, told["leader"] != successor) == (200, True), told


def test_voters_are_removed_and_added_through_any_node(cluster: ClusterProcesses) -> None:
    before = voters(cluster["n1"])
    spare = next(node for node in cluster.all if node.node_id not in before)
    gone = next(node for node in cluster.followers() if node.node_id in before)
    assert order(spare, "voters/add", node="nobody")[0] == 404
    assert order(spare, "voters/add", nodes="n1")[0] == 422
    status, told = order(spare, "voters/remove", node=gone.node_id)
    assert status == 200, told
    # The autopilot fills the vacancy, but not with the removed node.
    wait_until(lambda: voters(gone).keys() == before.keys() - {gone.node_id} | {spare.node_id})
    wait_until(lambda: gone.status(timeout=HUNG)["role"] == "worker")
    assert gone.status(timeout=HUNG)["voters"] == [], "a removed voter gets no updates, so it lists no voters"
    assert gone.job(gone.submit(**JOB))["state"] == "pending"
    gone.kill()
    gone.start()  # the removal survives a restart
    assert order(gone, "voters/remove", node=spare.node_id)[0] == 200
    status, told = order(gone, "voters/add", node=gone.node_id)
    assert status == 200, told
    wait_until(lambda: voters(spare).keys() == before.keys())
