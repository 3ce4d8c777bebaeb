"""A cluster of the previous release keeps working while it is upgraded node by node. An older node is rejected, and its
cluster continues after the step that the message names."""

from __future__ import annotations

import signal
from collections import Counter
from pathlib import Path

import psutil
import pytest

from coordination.http.endpoint import tls_context
from coordination.releases import IN_CLEAR, too_old
from tests.support.certificates import Authority
from tests.support.cli import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, queue_of, wait_until
from tests.support.platforms.builds import PREVIOUS_RELEASE, TOO_OLD_RELEASE, node_prefix
from tests.support.secured import TOKEN

# The model is the list of all games that it was trained on, so a lost or repeated game shows in it.
LEARNING = """
kinds:
  play:
    command: [sh, -c, 'until [ -e "$OPEN" ]; do sleep 0.1; done; sleep 0.5; echo "$P2P_JOB_ID" > game']
    env: {{OPEN: "{open}"}}
    outputs: [game]
    publish: games
    keep: 10000
    requires: {{cpus: 0.1}}
    populate: {{pending: 1, total: 10000}}
  train:
    command: [sh, -c, "find -L before games -type f -exec cat {{}} + > net; test -s net"]
    inputs: {{games: games@new, before: net@latest}}
    outputs: [net]
    publish: net
    keep: 10000
    requires: {{cpus: 0.1}}
    populate: {{after: {{games: 1}}}}
"""


def test_learning_fleet_of_the_previous_release_is_upgraded_node_by_node(tmp_path: Path) -> None:
    (playing := tmp_path / "playing").touch()
    (tmp_path / "jobs.yaml").write_text(LEARNING.format(open=playing))
    with fleet_with_tls(tmp_path) as cluster:
        for node in cluster.all:
            node.prefix = node_prefix(PREVIOUS_RELEASE, tmp_path / "release")
        first, second, last = cluster.start(voters=3).all
        finished, unfinished = (start_waiting_job(first, tmp_path / name) for name in ("finished", "unfinished"))
        old_runner = runner_of(first)

        first.kill(signal.SIGTERM)
        (tmp_path / "finished").touch()
        start_upgraded(cluster, first)
        assert first.wait_for(finished, "completed", "failed")["result"] == 7
        for leader in (first, last):
            lead(cluster, leader)
            wait_for_training(leader)
            for node in (first, last):  # the old runner and the old node get jobs, whichever release leads
                first.wait_for(first.submit(command=["true"], requires=on(node)), "completed")

        for node in (second, last):
            node.kill(signal.SIGTERM)
            start_upgraded(cluster, node)
            wait_for_training(node)
        held = wait_until(lambda: job_that_waits_for_the_runner(first))
        assert runner_of(first) == old_runner
        (tmp_path / "unfinished").touch()
        record = first.wait_for(unfinished, "completed", "failed")
        assert (record["result"], record["attempt"]) == (7, 1)
        first.wait_for(held, "completed")
        assert runner_of(first) != old_runner

        playing.unlink()
        wait_until(lambda: model_of(first) == Counter(games_of(first)), every=0.5)
        assert {job["state"] for job in queue_of(first).values()}.isdisjoint({"failed"})
        cluster.wait_equal()


@pytest.mark.campaign("variants")
def test_versions_are_read_through_a_leader_of_the_previous_release(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, flags=["--host", "127.0.0.1", "--no-populate"], settings=QUICK) as cluster:
        for node in cluster.all:
            node.prefix = node_prefix(PREVIOUS_RELEASE, tmp_path / "release")
        upgraded, _, leader = cluster.start(voters=3).all
        upgraded.kill(signal.SIGTERM)
        start_upgraded(cluster, upgraded)
        lead(cluster, leader)
        for tag in ("first", "second", "third"):
            (tmp_path / "net").write_text(tag)
            assert p2pctl("files", "put", tmp_path / "net", "net", "--tag", tag, via=upgraded).code == 0
        for name, content in {"net": "third", "net@latest": "third", "net@first": "first", "net@2": "second"}.items():
            assert upgraded.request("GET", f"/download/{name}") == (200, content)
            assert p2pctl("files", "get", name, tmp_path / "got", via=upgraded).code == 0
            assert (tmp_path / "got").read_text() == content
        shown = p2pctl("files", "show", "net", "--limit", "2", via=upgraded)
        assert [line.split()[0] for line in shown.out.splitlines()[1:]] == ["net@3", "net@2"]


def test_cluster_in_clear_is_told_to_restart_together_and_its_jobs_keep_running(tmp_path: Path) -> None:
    short = "passwordpassword"  # only a new cluster needs a longer token
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"]).use_token(short) as cluster:
        for node in cluster.all:
            node.prefix = node_prefix(PREVIOUS_RELEASE, tmp_path / "release")
        early, *others = cluster.start(voters=3).all
        jobs = [start_waiting_job(node, tmp_path / "gate", lost_after_seconds=3_600) for node in cluster.all]

        early.kill(signal.SIGTERM)
        early.prefix = []
        early.start(wait=False)
        wait_until(lambda: IN_CLEAR in (early.status().get("not_ready") or ""))
        assert IN_CLEAR in early.log_text and "p2pctl cluster token rotate" in early.log_text

        for node in others:
            node.kill(signal.SIGTERM)
            node.prefix = []
        cluster.start(*(node.node_id for node in others), voters=3)
        (tmp_path / "gate").touch()
        records = [early.wait_for(job, "completed", "failed") for job in jobs]
        assert [(record["result"], record["attempt"]) for record in records] == [(7, 1)] * 3


def test_older_node_is_rejected_with_the_upgrade_step_after_which_its_cluster_continues(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"]) as cluster:
        for node in cluster.all:
            node.prefix = node_prefix(TOO_OLD_RELEASE, tmp_path / "release")
        first, second, old = cluster.start(voters=3).all
        job = start_waiting_job(old, tmp_path / "gate", lost_after_seconds=3_600)

        first.kill(signal.SIGTERM)
        first.prefix = []
        first.start(wait=False)
        wait_until(lambda: first.status().get("not_ready") in (too_old("node n2"), too_old("node n3")))

        second.kill(signal.SIGTERM)
        second.prefix = []
        second.start()
        old.kill(signal.SIGTERM)
        logged = len(old.log_text)
        old.start(wait=False)
        wait_until(lambda: too_old("node n3") in old.log_text[logged:])
        wait_until(lambda: f"node n3 cannot join: {too_old('it')}" in str(second.request("GET", "/alerts")))
        second.wait_for(second.submit(command=["true"]), "completed")
        wait_until(lambda: old.request("GET", "/ready")[0] == 503)

        old.kill(signal.SIGTERM)
        start_upgraded(cluster, old)
        (tmp_path / "gate").touch()
        record = old.wait_for(job, "completed", "failed")
        assert (record["result"], record["attempt"]) == (7, 1)
        assert job in cluster.wait_equal()


def fleet_with_tls(folder: Path) -> ClusterProcesses:
    authority, token_file, resources = Authority(folder / "tls"), folder / "token", folder / "resources.yaml"
    token_file.touch(mode=0o600)
    token_file.write_text(TOKEN)
    resources.write_text("{cpus: 0.3, memory_mb: 4000, gpus: []}")
    flags = ["--host", "127.0.0.1", "--auth-token-file", str(token_file), "--resources", str(resources)]
    settings = {**QUICK, "jobs_file": str(folder / "jobs.yaml"), "populator": {"interval_seconds": 1}}
    certificates = {name: authority.flags(name) for name in ("n1", "n2", "n3")}
    cluster = ClusterProcesses(folder, 3, flags=flags, settings=settings, each=certificates)
    for node in cluster.all:
        node.token, node.tls = TOKEN, tls_context(authority.ca)
    return cluster


def on(node: NodeProcess) -> dict[str, object]:
    return {"node": node.node_id, "cpus": 0.1}


def start_waiting_job(node: NodeProcess, gate: Path, **fields: object) -> str:
    """The job completes with the result 7 once the file exists."""
    script = f'until [ -e {gate} ]; do sleep 0.1; done; echo 7 > "$P2P_JOB_DIR/result.json"'
    job = node.submit(command=["sh", "-c", script], requires=on(node), **fields)
    node.wait_for(job, "running")
    return job


def job_that_waits_for_the_runner(node: NodeProcess) -> str | None:
    """None if the job still ran, because the leader had not yet heard that the last voter is upgraded."""
    job = node.submit(command=["true"], requires=on(node))
    wait_until(lambda: (record := node.job(job))["state"] == "completed" or "runner" in (record["why_pending"] or ""))
    return job if node.job(job)["state"] == "pending" else None


def start_upgraded(cluster: ClusterProcesses, node: NodeProcess) -> None:
    node.prefix = []
    node.start(wait=False)
    cluster.wait_voters(3)


def lead(cluster: ClusterProcesses, node: NodeProcess) -> None:
    """Transfers the leadership to `node`. Retries, because on a busy machine it may lose it again immediately."""

    def leads() -> bool:
        status, _ = node.request("POST", "/admin/leadership/transfer", {"to": node.node_id})
        return status == 200 and cluster.leads() is node

    wait_until(leads)


def runner_of(node: NodeProcess) -> set[int]:
    return {
        process.pid
        for process in psutil.process_iter(["environ"])
        if (process.info["environ"] or {}).get("P2P_RUNNER_DIR") == str(node.data / "runner")
    }


def games_of(node: NodeProcess) -> list[str]:
    """The completed players."""
    return [id for id, job in queue_of(node).items() if (job["kind"], job["state"]) == ("play", "completed")]


def model_of(node: NodeProcess) -> Counter[str]:
    status, text = node.request("GET", "/download/net?path=net")
    return Counter(str(text).split() if status == 200 else ())


def wait_for_training(node: NodeProcess) -> None:
    """Waits until the model has learned from a game that is played after this call."""
    before = set(games_of(node))
    wait_until(lambda: model_of(node).keys() - before, every=0.5)
