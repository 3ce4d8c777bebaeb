"""How nodes form a cluster, and when they refuse to. The rules are tested in
tests/unit/p2p/cluster/test_bootstrap.py."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.nodes import NEVER, ClusterProcesses, NodeProcess, wait_until

LOCAL = ("--host", "127.0.0.1")


def give_token(node: NodeProcess, token: str) -> None:
    node.token = token
    node.folder.mkdir(parents=True, exist_ok=True)
    file = node.folder / "token"
    file.write_text(token)
    file.chmod(0o600)
    node.flags += ["--auth-token-file", str(file)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """Three nodes that list each other as peers and share a token. The first test starts them."""
    folder = tmp_path_factory.mktemp("boxes")
    with ClusterProcesses(folder, 3, flags=["--no-populate", "--no-worker", *LOCAL]) as cluster:
        for node in cluster.all:
            give_token(node, "the-secret-of-these-three-nodes-alone")
        cluster["n2"].flags += ["--priority", "7"]
        yield cluster


@pytest.fixture
def extra_node(cluster: ClusterProcesses, tmp_path: Path) -> Iterator[Callable[..., NodeProcess]]:
    """A factory for an extra node, not yet started, that lists the cluster as its peers. Destroyed at teardown."""
    made: list[NodeProcess] = []

    def make(node_id: str, *flags: str, token: str = "the-secret-of-these-three-nodes-alone") -> NodeProcess:
        cluster.restore()
        words = [*cluster.flags, "--peers", cluster.peers(), *flags]
        made.append(NodeProcess(tmp_path / f"new-{node_id}", words, cluster.settings, node_id=node_id))
        give_token(made[-1], token)
        return made[-1]

    yield make
    for node in made:
        node.destroy()


def reason(node: NodeProcess) -> str:
    """Why the node is not ready. Empty if it is ready or does not respond yet."""
    try:
        status, told = node.request("GET", "/ready")
    except OSError:
        return ""
    return str(told["reason"]) if status == 503 else ""


def cluster_id(node: NodeProcess) -> str:
    return str(node.status()["cluster_id"])


# The next three tests come before those of the shared cluster, so that only one cluster runs at a time.
def test_node_that_restarts_without_the_token_is_told_to_use_it(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 2) as cluster:
        without_token = list(cluster["n2"].flags)
        node = cluster.use_token("the-secret-of-these-two-nodes-alone").start()["n2"]
        node.kill()
        node.flags, node.token = without_token, None
        node.start(wait=False)
        wait_until(lambda: "give both nodes the same token (--auth-token-file" in node.log_text)


def test_two_clusters_never_merge_and_a_second_node_joins_as_a_learner(tmp_path: Path) -> None:
    """Two voters would tolerate no failure, and losing either one would stop the cluster."""
    with ClusterProcesses(tmp_path, 0) as nodes:
        one, two, blank = (nodes.make(name) for name in ("n1", "n2", "n3"))
        one.start()
        two.start()
        ids = cluster_id(one), cluster_id(two)
        jobs = one.submit(command=["true"]), two.submit(command=["true"])
        assert two.kill(15) == 0
        two.flags += ["--peers", one.address]
        two.start()
        blank.flags += ["--peers", f"{one.address},{two.address}"]
        blank.start(wait=False)
        for node in (one, two):
            wait_until(lambda node=node: all(cluster in node.log_text for cluster in ids))
        wait_until(lambda: all(cluster in reason(blank) for cluster in ids))
        assert "never merge" in reason(blank)
        for node, cluster, job in zip((one, two), ids, jobs, strict=True):
            assert cluster_id(node) == cluster
            assert [record["id"] for record in node.request("GET", "/jobs")[1]["jobs"]] == [job]
        two.kill()
        blank.kill()
        blank.flags[-1] = one.address
        blank.start()
        wait_until(lambda: one.status().get("learners") == ["n3"])
        assert set(nodes.wait_equal()) == {jobs[0]}
        assert one.status()["voters"] == ["n1"]


@pytest.mark.campaign("variants")
def test_idle_wan_nodes_started_together_vote_without_a_stabilization_wait(tmp_path: Path) -> None:
    settings = {"cluster": {"profile": "wan", "young_steady_seconds": 3600}}
    with ClusterProcesses(tmp_path, 3, settings=settings) as nodes:
        leader = nodes.start().wait_voters(3)
        wait_until(lambda: leader.request("GET", "/admin/voters")[1]["fault_tolerance"]["failures"] == 1)
        leader.kill()
        survivor = nodes.leader(other_than=leader, seconds=NEVER)
        assert survivor.submit(command=["true"])
        tolerance = survivor.request("GET", "/admin/voters")[1]["fault_tolerance"]
        assert tolerance["failures"] == 0
        assert tolerance["warning"].startswith("the cluster cannot survive another failure")


def test_three_nodes_found_one_cluster_once_all_are_up(cluster: ClusterProcesses) -> None:
    early = [cluster["n1"], cluster["n2"]]
    for node in early:
        node.start(wait=False)
    for node in early:
        lone = f"waiting: no peer belongs to a cluster yet, and {cluster['n3'].address} cannot be reached"
        wait_until(lambda node=node, lone=lone: reason(node).startswith(lone) and lone in node.log_text)
        status, told = node.request("POST", "/jobs", {"command": ["true"]}, headers={"X-P2P-Deadline-Ms": "300"})
        assert (status, "nothing was done" in told["detail"]) == (503, True), told
        assert node.request("GET", "/health")[0] == 200
        assert node.request("GET", "/status?consistency=stale")[1]["cluster_id"] is None
    cluster["n3"].start()
    cluster.wait_voters(3)
    assert len({cluster_id(node) for node in cluster.all}) == 1
    wait_until(lambda: cluster.leads() is cluster["n2"])  # its priority is the highest


def test_wrong_token_is_rejected_with_a_hint(cluster: ClusterProcesses, extra_node: Callable[..., NodeProcess]) -> None:
    other = extra_node("n5", token="the-secret-of-somebody-else")
    other.start(wait=False)
    wait_until(
        lambda: "has another token or CA than this node: give all nodes the same --auth-token-file" in reason(other)
    )
    wait_until(lambda: "n5 cannot join: it has another token" in str(cluster["n1"].request("GET", "/alerts")))
    assert "n5" not in cluster["n1"].request("GET", "/nodes")[1]["nodes"]
    for node in (other, *cluster.all):
        assert "the-secret-of" not in node.log_text


def test_skewed_clock_is_rejected_with_a_hint(extra_node: Callable[..., NodeProcess]) -> None:
    late = extra_node("n6")
    late.shift_clock(90)
    late.start(wait=False)
    wait_until(lambda: "s off from this node's: set both by NTP" in reason(late))


@pytest.mark.campaign("variants")
def test_node_with_a_duplicate_id_exits_with_an_error(
    cluster: ClusterProcesses, extra_node: Callable[..., NodeProcess]
) -> None:
    twin = extra_node("n1")
    twin.start(wait=False)
    assert twin.process is not None
    assert twin.process.wait(NEVER) != 0, "a supervisor must see that it failed"
    assert "already has the node id n1" in twin.log_text
    assert "Traceback" not in twin.log_text
    assert all(node.running for node in cluster.all)
