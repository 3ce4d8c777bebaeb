"""Selecting one user's jobs, and limiting them with a quota, from the command line."""

from __future__ import annotations

import json

from tests.support.cli import USAGE
from tests.support.inside import p2pctl


def test_jobs_are_listed_and_cleared_by_user(idle_node):
    def listed(*words):
        said = p2pctl("jobs", *words, via=idle_node, P2P_USER="ann")
        return [line.split() for line in said.out.splitlines()]

    single = idle_node.submit(command=["true"], user="ann")
    array = idle_node.submit(command=["true"], user="ann", array="1-2000%5")
    assert "USER" not in listed()[0]
    other = idle_node.submit(command=["true"], user="bob", array="1-3%1")
    assert [row[4] for row in listed()] == ["USER", "bob", "ann", "ann"]
    assert [row[0] for row in listed("--mine")] == ["ID", array, single]
    assert [row[0] for row in listed("--user", "bob", "--members")] == ["ID", f"{other}.1"]
    top = json.loads(p2pctl("cluster", "top", "--mine", "--json", via=idle_node, P2P_USER="bob").out)
    assert [(job["id"], job["user"]) for job in top["jobs"]] == [(other, "bob")]
    p2pctl("jobs", "--mine", "--user", "bob", via=idle_node).refused(USAGE, "cannot be combined")
    assert idle_node.request("GET", "/job_list?mine=1")[1]["field"] == "mine"

    assert p2pctl("cancel", "--queued", "--mine", "--yes", via=idle_node, P2P_USER="ann").out == "2001 jobs cancelled\n"
    assert [idle_node.job(id)["state"] for id in (single, array, other)] == ["cancelled", "cancelled", "pending"]
    assert idle_node.job(other)["to_come"] == 2


def test_quota_holds_back_a_claim_until_it_is_cleared(idle_node):
    def run(*words):
        return p2pctl(*words, via=idle_node, P2P_USER="cy")

    def claim():
        body = {"worker": "w", "max_jobs": 9, "wait_seconds": 0, "resources": {"cpus": 8, "labels": {"own": "yes"}}}
        status, response = idle_node.request("POST", "/worker/claim", body)
        assert status == 200, response
        return [job["id"] for job in response["jobs"]]

    run("cancel", "--queued", "--yes")
    assert (
        run("cluster", "quota", "set", "cy", "--cpus", 2).code
        == run("cluster", "quota", "set", "cy", "--jobs", 5).code
        == 0
    )
    assert "--cpus: the job needs 3 CPUs, but the quota of cy is 2 CPUs" in run("submit", "--cpus", 3, "--", "true").err
    array = idle_node.submit(command=["true"], user="cy", array="1-3")
    assert claim() == [f"{array}.1", f"{array}.2"]
    assert "the next run waits for quota: the quota of cy is 2 CPUs, with 2 in use" in run("why", array).out
    assert run("cluster", "quota", "list").out.splitlines()[1].split() == [
        "cy",
        "0",
        "2",
        "of",
        "2",
        "2",
        "of",
        "5",
        "1",
    ]
    assert "\np2p_jobs_over_quota 1.0\n" in idle_node.request("GET", "/metrics")[1]
    assert run("cluster", "quota", "clear", "cy").code == 0
    assert claim() == [f"{array}.3"]
    assert "no quota is set for 'cy'" in run("cluster", "quota", "clear", "cy").err
    run("cluster", "quota", "set", "cy", "--gpus", "nan").refused(USAGE, "--gpus: must be a number")
