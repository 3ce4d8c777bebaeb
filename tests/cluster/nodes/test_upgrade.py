"""Clusters of every release keep working while they are upgraded node by node. Voters of different builds apply the
same entries, running jobs survive, and no job runs without a feature that it needs or loses its outputs.

Starting nodes is most of the cost, so each test takes one cluster through a series of checks.
"""

from __future__ import annotations

import json
import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from coordination.queue.commands import LEVEL
from tests.support.cli import REFUSED, Said
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.platforms.builds import FIRST_RELEASE, LATEST_RELEASE, SECOND_RELEASE, THIRD_RELEASE, node_prefix

SMALL = {"cpus": 0.1}
WRITES_OUTPUT = ["sh", "-c", 'echo "$P2P_NODE_ID" > "${P2P_OUTPUT_DIR:?}/node"']
ORDERS = [[("release", 200)], [("cancel", 200), ("cancel", 409), ("retry", 200)], [("cancel", 200)]]  # by attempt
Releases = dict[str, list[str]]  # the prefix that runs each commit


@pytest.fixture(scope="module")
def releases(tmp_path_factory: pytest.TempPathFactory) -> Releases:
    commits = (FIRST_RELEASE, SECOND_RELEASE, THIRD_RELEASE)
    return {commit: node_prefix(commit, tmp_path_factory.mktemp(commit)) for commit in commits}


@pytest.fixture
def project(tmp_path: Path) -> Path:
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "run.sh").write_text(WRITES_OUTPUT[-1])
    return folder


def test_cluster_of_the_latest_release_is_upgraded_node_by_node(project: Path, tmp_path: Path) -> None:
    with cluster_of(node_prefix(LATEST_RELEASE, tmp_path / "release"), tmp_path) as cluster:
        old, second, new = cluster.all
        with upgraded_while_busy(cluster, new):
            check_files_between(cluster, old, new, project)
        earlier = submit_project(project, old, "--node", old.node_id).id
        old.wait_for(earlier, "completed")
        upgrade(cluster, second)
        upgrade(cluster, old)
        assert output_of(earlier, old) == old.node_id
        assert earlier in cluster.wait_equal()


@pytest.mark.campaign("variants")
def test_cluster_of_the_first_release_is_upgraded_node_by_node(
    releases: Releases, project: Path, tmp_path: Path
) -> None:
    with cluster_of(releases[FIRST_RELEASE], tmp_path) as cluster:
        first, second, new = cluster.all
        assert "lost_after_seconds" not in first.job(first.submit(command=["true"])), "it is not the old build"
        with upgraded_while_busy(cluster, new):
            check_job_operations(cluster, leader=new)
        check_folder_field_with_the_first_release(cluster, first, new)
        check_job_operations(cluster, leader=first)

        wait_idle(second)  # the second release would keep a busy runner of the first, which creates no $P2P_OUTPUT_DIR
        upgrade(cluster, second, releases[SECOND_RELEASE])
        held = jobs_whose_outputs_wait_for_the_first_release(cluster, project)
        upgrade(cluster, first)
        assert {job: output_of(job, new) for job in held} == held
        assert output_of(submit_project(project, first).id, new)
        upgrade(cluster, second)
        assert cluster.wait_equal().keys() >= held.keys()


@pytest.mark.campaign("variants")
def test_cluster_of_the_second_and_third_release_is_upgraded_node_by_node(
    releases: Releases, project: Path, tmp_path: Path
) -> None:
    with cluster_of(releases[SECOND_RELEASE], tmp_path) as cluster:
        second, third, new = cluster.all
        upgrade(cluster, third, releases[THIRD_RELEASE])
        upgrade(cluster, new)
        check_files_between(cluster, second, new, project)
        at_home = new.submit(command=["~/" + os.path.relpath("/bin/true", Path.home())], requires=on(second))
        wait_for_reason(new, at_home, "~ in the path of the program; waits for an upgrade of n1")
        with upgraded_while_busy(cluster, second):
            assert new.wait_for(at_home, "completed", "failed")["state"] == "completed"
            lead(cluster, new)
            wait_until(lambda: new.request("POST", "/secrets/KEY?user=ann", {"value": "hidden text"})[0] == 200)
            secret = new.submit(command=["printenv", "KEY"], secrets=["KEY"], user="ann", requires=on(second))
            wait_for_reason(new, secret, "secrets; waits for the old runner on n1 to be replaced")
        assert new.wait_for(secret, "completed", "failed")["state"] == "completed"

        check_files_between(cluster, third, new, project)
        check_job_operations(cluster, leader=third)
        with upgraded_while_busy(cluster, third):
            assert new.request("GET", f"/jobs/{secret}/logs") == (200, "***\n")
        assert secret in cluster.wait_equal()

        check_worker_of_the_first_release(cluster, releases[FIRST_RELEASE], project)
        check_absent_voter_does_not_count_as_older(cluster)


@contextmanager
def upgraded_while_busy(cluster: ClusterProcesses, node: NodeProcess) -> Iterator[None]:
    """Upgrades a node with two jobs. One finishes while the node is down, and the other after the block. Until then,
    the old runner also serves new jobs. It is then replaced."""
    gates = [node.folder / "short", node.folder / "long"]
    jobs = [node.submit(command=until_exists(gate, n), requires=on(node)) for n, gate in enumerate(gates)]
    for job in jobs:
        node.wait_for(job, "running")
    (old,) = runners(node)
    node.kill(signal.SIGTERM)
    gates[0].touch()
    node.prefix = []
    node.start(wait=False)
    cluster.wait_voters(3)
    node.wait_for(node.submit(command=["sh", "-c", 'test -d "$P2P_OUTPUT_DIR"'], requires=on(node)), "completed")
    yield
    assert runners(node) == {old}
    gates[1].touch()
    records = [node.wait_for(job, "completed", "failed") for job in jobs]
    assert [(record["result"], record["attempt"]) for record in records] == [(0, 1), (1, 1)]
    wait_until(lambda: (now := runners(node)) and old not in now)


def check_job_operations(cluster: ClusterProcesses, *, leader: NodeProcess) -> None:
    """Every operation works through every node."""
    lead(cluster, leader)
    for node in cluster.all:
        node.wait_for(node.submit(command=["true"], requires=SMALL), "completed")
        node.wait_for(node.submit(command=["false"], requires=SMALL, max_attempts=1), "failed")
        job = node.submit(command=["sleep", "600"], requires=SMALL)
        for attempt, orders in enumerate(ORDERS, start=1):
            wait_for_start(node, job, attempt)  # a worker of 0.2.0 or older may miss a stop that precedes the start
            assert [(verb, node.request("POST", f"/jobs/{job}/{verb}", {})[0]) for verb, _ in orders] == orders


def check_folder_field_with_the_first_release(cluster: ClusterProcesses, old: NodeProcess, new: NodeProcess) -> None:
    """An old worker creates a folder despite ``folder: false``, and an old leader rejects the field."""
    job = {"command": ["sh", "-c", 'test -d "$P2P_JOB_DIR"'], "folder": False, "requires": on(old)}
    lead(cluster, new)
    new.wait_for(new.submit(**job, max_attempts=1), "completed")

    def is_refused() -> bool:
        lead(cluster, old)
        status, body = new.request("POST", "/jobs", job)
        assert status == 422 or (status == 201 and cluster.leads() is not old), body  # `new` may have taken over
        return status == 422

    wait_until(is_refused)


def jobs_whose_outputs_wait_for_the_first_release(cluster: ClusterProcesses, project: Path) -> dict[str, str]:
    """Returns the node of each job. The voters run the first release, the second and this build."""
    first, second, new = cluster.all

    def is_held(job: str) -> bool:
        record = new.job(job)
        assert record["state"] not in ("completed", "failed"), f"{record['state']}: {record['error']}"
        return "upgrade of n1" in str(record.get("progress"))

    def is_refused_for_the_old_leader() -> bool:
        lead(cluster, first)
        status, body = new.request("POST", "/jobs", {"command": WRITES_OUTPUT, "requires": on(first)})
        assert status != 201 or cluster.leads() is not first, body  # another node may have taken over
        return status == 409 and "the leader n1 runs an older release" in body["detail"]

    wait_until(is_refused_for_the_old_leader)
    held = {}
    for leader, worker in ((first, new), (second, new), (new, new), (new, second)):
        lead(cluster, leader)
        held[job := new.submit(command=WRITES_OUTPUT, requires=on(worker))] = worker.node_id
        wait_until(lambda: is_held(job))
        new.wait_for(new.submit(command=["true"], requires=on(worker)), "completed")
        for via in cluster.all if leader is first else [new]:
            refused = submit_project(project, via)
            assert refused.code == REFUSED and "older release" in refused.err, refused.err

    assert "its files are stored after an upgrade of n1" in p2pctl("why", job, via=new).out
    pinned = new.submit(command=WRITES_OUTPUT, requires=on(first))
    wait_for_reason(new, pinned, "$P2P_OUTPUT_DIR; waits for an upgrade of n1")
    plain = new.wait_for(new.submit(command=["true"], requires=on(first)), "completed")
    assert "keeps no outputs" in plain["error"]
    return held | {pinned: first.node_id}


def check_files_between(cluster: ClusterProcesses, old: NodeProcess, new: NodeProcess, project: Path) -> None:
    """Working directories and outputs work with every pair of builds as leader, worker and the client's node."""
    for leader, worker, via in ((old, old, new), (old, new, old), (new, old, old), (new, new, new)):
        lead(cluster, leader)
        assert output_of(submit_project(project, via, "--node", worker.node_id).id, via) == worker.node_id


def check_worker_of_the_first_release(cluster: ClusterProcesses, prefix: list[str], project: Path) -> None:
    """It gets no job with a working directory until it is upgraded, although all voters support them."""
    new = cluster["n1"]
    old = cluster.make("old", "--peers", new.address, prefix=prefix)
    old.start()
    new.wait_for(new.submit(command=["true"], requires=on(old)), "completed")
    job = submit_project(project, new, "--node", "old").id
    wait_for_reason(new, job, "working directories and inputs; waits for an upgrade of old")
    upgrade(cluster, old)
    assert output_of(job, new) == "old"


def check_absent_voter_does_not_count_as_older(cluster: ClusterProcesses) -> None:
    """After a restart of all nodes, the others still know the level of a voter that stays down."""
    for file in (cluster[name].data / "voter_levels.json" for name in ("n1", "n2")):
        wait_until(lambda: file.exists() and json.loads(file.read_text()).get("n3") == LEVEL)  # noqa: B023
    for node in cluster.all:
        node.kill()
    first = cluster.start("n1", "n2")["n1"]
    assert output_of(first.submit(command=WRITES_OUTPUT, requires=on(first)), first) == "n1"


@contextmanager
def cluster_of(prefix: list[str], folder: Path) -> Iterator[ClusterProcesses]:
    settings = {"cluster": {"young_steady_seconds": 1.0}}
    with ClusterProcesses(folder, 3, flags=["--no-populate"], settings=settings) as made:
        for node in made.all:
            node.prefix = prefix
            node.start(wait=False)
        made.wait_voters(3)
        yield made


def on(node: NodeProcess) -> dict[str, object]:
    return {"node": node.node_id, **SMALL}


def wait_for_start(via: NodeProcess, job: str, attempt: int) -> None:
    wait_until(lambda: (record := via.job(job))["state"] == "running" and record["attempt"] >= attempt)


def wait_for_reason(via: NodeProcess, job: str, text: str) -> None:
    wait_until(lambda: text in (via.job(job)["why_pending"] or ""))


def wait_idle(node: NodeProcess) -> None:
    """Waits until the worker has no attempts. A job is cancelled in the queue before its worker has stopped it."""
    node.wait_for(node.submit(command=["true"], requires=on(node)), "completed")  # earlier claims have now arrived

    def is_idle() -> bool:
        page = node.request("GET", "/metrics")[1]
        counts = re.findall(r"^p2p_worker_(?:running_attempts|outbox_ends)\S* (\S+)$", page, re.MULTILINE)
        return list(map(float, counts)) == [0, 0]

    wait_until(is_idle)


def upgrade(cluster: ClusterProcesses, node: NodeProcess, to: list[str] | None = None) -> None:
    node.kill(signal.SIGTERM)
    node.prefix = to or []
    node.start(wait=False)
    cluster.wait_voters(3)


def runners(node: NodeProcess) -> set[int]:
    return {
        process.pid
        for process in psutil.process_iter(["environ"])
        if (process.info["environ"] or {}).get("P2P_RUNNER_DIR") == str(node.data / "runner")
    }


def until_exists(gate: Path, result: int) -> list[str]:
    """A command that completes with this result once the file exists."""
    return ["sh", "-c", f'until [ -e {gate} ]; do sleep 0.05; done; echo {result} > "$P2P_JOB_DIR/result.json"']


def submit_project(project: Path, via: NodeProcess, *options: str) -> Said:
    return p2pctl("submit", "--working-dir", project, "--cpus", "0.1", *options, "--", "sh", "run.sh", via=via)


def output_of(job: str, via: NodeProcess) -> str:
    """What a job wrote with `WRITES_OUTPUT`, once it has completed."""
    record = via.wait_for(job, "completed", "failed")
    assert (record["state"], record["error"]) == ("completed", None)
    into = via.folder / "fetched" / job
    assert p2pctl("fetch", job, into, via=via).code == 0
    (file,) = into.rglob("node")
    return file.read_text().strip()


def lead(cluster: ClusterProcesses, node: NodeProcess) -> None:
    """Transfer the leadership to `node`. Retries, because on a busy machine it may lose it again immediately."""

    def leads() -> bool:
        status, _ = node.request("POST", "/admin/leadership/transfer", {"to": node.node_id})
        return status == 200 and cluster.leads() is node

    wait_until(leads)
