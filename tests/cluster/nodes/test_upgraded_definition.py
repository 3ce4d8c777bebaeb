"""A cluster's jobs.yaml keeps its effect during an upgrade, and newer keys can be applied afterwards."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.cluster.nodes.test_upgrade import lead, upgrade
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, queue_of, wait_until
from tests.support.platforms.builds import FIFTH_RELEASE, SIXTH_RELEASE, node_prefix

BEFORE_DEFINITIONS, BEFORE_TRIGGERS = FIFTH_RELEASE, SIXTH_RELEASE
JOBS = """
kinds:
  selfplay:
    command: [echo, "{seed}", "{sims}"]
    params: {seed: 1, sims: 100}
    timeout_seconds: 7200
    requires: {cpus: 0.1}
    populate: {pending: 1, seed_param: seed}
schedules:
  tick: {cron: "* * * * *", overlap: true, job: {command: [date], name: tick, requires: {cpus: 0.1}}}
loops:
  count:
    jobs:
      - {command: [sh, -c, 'echo {iteration} > "$P2P_OUTPUT_DIR/count"'], requires: {cpus: 0.1}}
"""
CHANGED = JOBS.replace("sims: 100", "sims: 800")
TRIGGERED = """
kinds:
  play:
    command: [sh, -c, 'echo "$P2P_JOB_ID" > game']
    outputs: [game]
    publish: games
    requires: {cpus: 0.1}
    populate: {pending: 1, total: 2}
  train:
    command: [sh, -c, "ls games > net"]
    inputs: {games: games@last2}
    outputs: [net]
    publish: net
    keep: 5
    requires: {cpus: 0.1}
    populate: {after: {games: 2}}
"""


@pytest.mark.campaign("unattended")
def test_files_keep_their_effect_during_an_upgrade_and_a_definition_applies_afterwards(tmp_path: Path) -> None:
    (file := tmp_path / "jobs.yaml").write_text(JOBS)
    settings = {**QUICK, "jobs_file": str(file), "populator": {"interval_seconds": 1}}
    old = node_prefix(BEFORE_DEFINITIONS, tmp_path / "old")
    with ClusterProcesses(tmp_path, 3, flags=[], settings=settings) as cluster:
        for node in cluster.all:
            node.prefix, node.environment = old, {"RINGRIFT_SELFPLAY_TIMEOUT": "14400"}
        cluster.start(voters=3)
        first, second, last = cluster.all
        check_new_jobs(last, sims=100, timeout=14_400)
        changed_at = schedule(last)["changed_at"]

        for node in (first, second):
            upgrade(cluster, node)
            for leader in (node, last):
                lead(cluster, leader)
                status, refusal = apply(node)
                assert status >= 400 and "upgrade" in str(refusal) and last.node_id in str(refusal), (leader, refusal)
                check_new_jobs(node, sims=100, timeout=14_400)

        upgrade(cluster, last)
        check_new_jobs(last, sims=100, timeout=14_400)
        runs = schedule(last)["runs"]
        wait_until(lambda: schedule(last)["runs"] > runs, seconds=600, longest=1)
        assert schedule(last)["changed_at"] == changed_at
        assert [row for row in last.request("GET", "/alerts")[1]["alerts"] if "differ" in row["alert"]] == []

        wait_until(lambda: apply(last)[0] == 200)
        lead(cluster, cluster.followers()[0])
        check_new_jobs(first, sims=800, timeout=7_200)
        minutes = [job["created_at"] // 60 for job in queue_of(first).values() if job["name"] == "tick"]
        assert len(minutes) == len(set(minutes))


@pytest.mark.campaign("unattended")
def test_kind_with_a_trigger_waits_for_the_last_voter_and_then_uses_the_earlier_versions(tmp_path: Path) -> None:
    (file := tmp_path / "jobs.yaml").write_text("kinds: {}")
    settings = {**QUICK, "jobs_file": str(file), "populator": {"interval_seconds": 1}}
    old = node_prefix(BEFORE_TRIGGERS, tmp_path / "old")
    with ClusterProcesses(tmp_path, 3, flags=[], settings=settings) as cluster:
        for node in cluster.all:
            node.prefix = old
        cluster.start(voters=3)
        first, second, last = cluster.all
        (file := tmp_path / "triggered.yaml").write_text(TRIGGERED)
        for node in (first, second):
            node.settings = {**node.settings, "jobs_file": str(file)}
            upgrade(cluster, node)
        lead(cluster, first)

        status, refusal = apply(first, TRIGGERED)
        assert status >= 400 and "upgrade" in str(refusal) and last.node_id in str(refusal), refusal
        wait_until(lambda: len(first.request("GET", "/files/games")[1].get("versions", ())) == 2)
        assert f"need an upgrade of {last.node_id}" in str(first.request("GET", "/populator")[1])
        assert {job["kind"] for job in queue_of(first).values()} == {"play"}

        last.settings = first.settings
        upgrade(cluster, last)
        (net,) = wait_until(lambda: first.request("GET", "/files/net")[1].get("versions"))
        assert net["made_by"]["made_from"][0]["versions"] == "1-2"
        wait_until(lambda: apply(last, TRIGGERED)[0] == 200)


def apply(node: NodeProcess, text: str = CHANGED) -> tuple[int, Any]:
    headers = {"Content-Type": "application/octet-stream"}
    return node.request("POST", "/definition", raw=text.encode(), headers=headers)


def schedule(node: NodeProcess) -> dict[str, Any]:
    return wait_until(lambda: node.request("GET", "/schedules")[1].get("schedules"))[0]


def check_new_jobs(node: NodeProcess, *, sims: int, timeout: int) -> None:
    """The populator and the loop each complete a job that was submitted after this call began."""
    since = node.job(node.submit(command=["true"], requires={"cpus": 0.1}))["number"]

    def completed(group: str) -> list[dict[str, Any]]:
        jobs = queue_of(node).values()
        return [job for job in jobs if job["number"] > since and (job["group"], job["state"]) == (group, "completed")]

    wait_until(lambda: completed("loops/count"), every=0.5)
    for job in wait_until(lambda: completed("populator"), every=0.5):
        assert (job["command"][-1], job["timeout_seconds"]) == (str(sims), timeout)
