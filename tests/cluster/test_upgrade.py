"""Clusters of both releases keep working while they are upgraded node by node. Voters of different builds apply the
same entries, running jobs survive, and no job runs without a feature that it needs or loses its outputs."""

from __future__ import annotations

import itertools
import json
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from tests.support.builds import FIRST_RELEASE, SECOND_RELEASE, node_prefix
from tests.support.cli import REFUSED, Said, p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until

pytestmark = pytest.mark.campaign("crashes")
SMALL = {"cpus": 0.1}
WRITES_OUTPUT = ["sh", "-c", 'echo "$P2P_NODE_ID" > "${P2P_OUTPUT_DIR:?}/node"']
Releases = dict[str, list[str]]  # the prefix that runs each commit


@pytest.fixture(scope="module")
def releases(tmp_path_factory: pytest.TempPathFactory) -> Releases:
    return {commit: node_prefix(commit, tmp_path_factory.mktemp(commit)) for commit in (FIRST_RELEASE, SECOND_RELEASE)}


@contextmanager
def cluster_of(prefix: list[str], folder: Path) -> Iterator[ClusterProcesses]:
    settings = {"cluster": {"young_steady_seconds": 1.0}}
    with ClusterProcesses(folder, 3, flags=["--no-populate"], settings=settings) as made:
        for node in made.all:
            node.prefix = prefix
            node.start(wait=False)
        made.wait_voters(3)
        yield made


@pytest.fixture
def cluster(releases: Releases, tmp_path: Path) -> Iterator[ClusterProcesses]:
    with cluster_of(releases[FIRST_RELEASE], tmp_path) as made:
        yield made


@pytest.fixture
def project(tmp_path: Path) -> Path:
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "run.sh").write_text(WRITES_OUTPUT[-1])
    return folder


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
    return p2pctl("submit", "--working-dir", project, *options, "--", "sh", "run.sh", via=via)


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


def works(cluster: ClusterProcesses) -> None:
    """Exercise every job operation through every node."""
    for node in cluster.all:
        node.wait_for(node.submit(command=["true"]), "completed")
        node.wait_for(node.submit(command=["false"], max_attempts=1), "failed")
        job = node.submit(command=["sleep", "600"])
        node.wait_for(job, "running")
        orders = [("release", 200), ("cancel", 200), ("cancel", 409), ("retry", 200), ("cancel", 200)]
        assert [(verb, node.request("POST", f"/jobs/{job}/{verb}", {})[0]) for verb, _ in orders] == orders


def test_cluster_is_upgraded_node_by_node(cluster: ClusterProcesses) -> None:
    first, second, third = cluster.all
    assert "lost_after_seconds" not in first.job(first.submit(command=["true"])), "the node does not run the old build"
    upgrade(cluster, third)
    lead(cluster, third)
    works(cluster)
    has_one = {"command": ["sh", "-c", 'test -d "$P2P_JOB_DIR"'], "folder": False, "requires": {"node": first.node_id}}
    third.wait_for(third.submit(**has_one, max_attempts=1), "completed")
    statuses: list[int] = []

    def is_refused_by_the_first_release() -> bool:
        lead(cluster, first)
        status, body = third.request("POST", "/jobs", has_one)
        assert status == 422 or (status == 201 and cluster.leads() is not first), body  # `third` may have taken over
        statuses.append(status)
        return status == 422

    wait_until(is_refused_by_the_first_release)
    works(cluster)
    upgrade(cluster, second)
    upgrade(cluster, first)
    works(cluster)
    assert len(cluster.wait_equal()) == 29 + statuses.count(201)


@pytest.mark.parametrize("release", [FIRST_RELEASE, SECOND_RELEASE])
def test_an_old_runner_serves_new_jobs_and_is_replaced_once_idle(
    releases: Releases, release: str, tmp_path: Path
) -> None:
    with NodeProcess(tmp_path / "n1", ["--no-populate"], prefix=releases[release]) as node:
        gates = [tmp_path / "short", tmp_path / "long"]
        short, long = (node.submit(command=until_exists(gate, n), requires=SMALL) for n, gate in enumerate(gates))
        for job in (short, long):
            node.wait_for(job, "running")
        (old,) = runners(node)
        node.kill(signal.SIGTERM)
        gates[0].touch()
        node.prefix = []
        node.start()
        assert output_of(node.submit(command=WRITES_OUTPUT, requires=SMALL, max_attempts=1), node) == "n1"
        assert runners(node) == {old}
        gates[1].touch()
        wait_until(lambda: (now := runners(node)) and old not in now)
        records = [node.wait_for(job, "completed", "failed") for job in (short, long)]
        assert [(record["result"], record["attempt"]) for record in records] == [(0, 1), (1, 1)]
        assert output_of(node.submit(command=WRITES_OUTPUT, max_attempts=1), node) == "n1"


def test_outputs_and_working_directories_while_a_voter_runs_the_first_release(
    cluster: ClusterProcesses, releases: Releases, project: Path
) -> None:
    first, second, new = cluster.all
    upgrade(cluster, second, releases[SECOND_RELEASE])
    upgrade(cluster, new)

    def is_held(job: str) -> bool:
        record = new.job(job)
        assert record["state"] not in ("completed", "failed"), record
        return "upgrade of n1" in str(record.get("progress"))

    def is_refused_for_the_old_leader() -> bool:
        lead(cluster, first)
        status, body = new.request("POST", "/jobs", {"command": WRITES_OUTPUT, "requires": {"node": "n1"}})
        assert status != 201 or cluster.leads() is not first, body  # another node may have taken over
        return status == 409 and "the leader n1 runs an older release" in body["detail"]

    wait_until(is_refused_for_the_old_leader)
    held = []
    for leader, worker in ((first, new), (second, new), (new, new), (new, second)):
        lead(cluster, leader)
        there = {"node": worker.node_id, **SMALL}
        held.append(job := new.submit(command=WRITES_OUTPUT, requires=there))
        wait_until(lambda: is_held(job))
        new.wait_for(new.submit(command=["true"], requires=there), "completed")
        for via in cluster.all if leader is first else [new]:
            refused = submit_project(project, via)
            assert refused.code == REFUSED and "older release" in refused.err, refused.err

    assert "its files are stored after an upgrade of n1" in p2pctl("why", held[-1], via=new).out
    pinned = new.submit(command=WRITES_OUTPUT, requires={"node": "n1"})
    wait_until(lambda: "$P2P_OUTPUT_DIR; waits for an upgrade of n1" in p2pctl("why", pinned, via=new).out)
    plain = new.wait_for(new.submit(command=["true"], requires={"node": "n1"}), "completed")
    assert "keeps no outputs" in plain["error"]

    upgrade(cluster, first)
    assert [output_of(job, new) for job in (*held, pinned)] == ["n3", "n3", "n3", "n2", "n1"]
    assert output_of(submit_project(project, first).id, new)


def test_working_directories_and_outputs_work_between_the_second_release_and_this_one(
    releases: Releases, project: Path, tmp_path: Path
) -> None:
    with cluster_of(releases[SECOND_RELEASE], tmp_path) as cluster:
        old, _, new = cluster.all
        upgrade(cluster, new)
        for leader, worker, via in itertools.product((old, new), repeat=3):
            lead(cluster, leader)
            assert output_of(submit_project(project, via, "--node", worker.node_id).id, via) == worker.node_id
        job = new.submit(command=["~/" + os.path.relpath("/bin/true", Path.home())], requires={"node": "n1"})
        wait_until(lambda: "~ in the path of the program; waits for an upgrade of n1" in new.job(job)["why_pending"])
        upgrade(cluster, old)
        assert new.wait_for(job, "completed", "failed")["state"] == "completed"


def test_a_worker_of_the_first_release_gets_no_job_with_a_working_directory(
    releases: Releases, project: Path, tmp_path: Path
) -> None:
    with ClusterProcesses(tmp_path, 1, flags=["--no-populate"]) as cluster:
        (new,) = cluster.start().all
        old = cluster.make("old", "--peers", new.address, prefix=releases[FIRST_RELEASE])
        old.start()
        new.wait_for(new.submit(command=["true"], requires={"node": "old"}), "completed")
        submitted = submit_project(project, new, "--node", "old")
        assert "only n1 has it" not in submitted.err, "it waited for a node that cannot store files"
        assert "working directories and inputs; waits for an upgrade of old" in new.job(submitted.id)["why_pending"]
        old.kill(signal.SIGTERM)
        old.prefix = []
        old.start()
        assert output_of(submitted.id, new) == "old"


def test_a_voter_that_stays_down_after_a_restart_of_all_nodes_does_not_count_as_older(tmp_path: Path) -> None:
    with cluster_of([], tmp_path) as cluster:
        first, second, _ = cluster.all
        for node in (first, second):
            file = node.data / "voter_levels.json"
            wait_until(lambda: file.exists() and json.loads(file.read_text()).get("n3", 1) > 1)  # noqa: B023
        for node in cluster.all:
            node.kill()
        cluster.start("n1", "n2")
        assert output_of(first.submit(command=WRITES_OUTPUT), first)
