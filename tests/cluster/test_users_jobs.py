"""Selecting one user's jobs from the command line."""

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
    top = json.loads(p2pctl("top", "--mine", "--json", via=idle_node, P2P_USER="bob").out)
    assert [(job["id"], job["user"]) for job in top["jobs"]] == [(other, "bob")]
    p2pctl("jobs", "--mine", "--user", "bob", via=idle_node).refused(USAGE, "cannot be combined")
    assert idle_node.request("GET", "/job_list?mine=1")[1]["field"] == "mine"

    assert p2pctl("clear", "--mine", "--yes", via=idle_node, P2P_USER="ann").out == "2001 jobs cancelled\n"
    assert [idle_node.job(id)["state"] for id in (single, array, other)] == ["cancelled", "cancelled", "pending"]
    assert idle_node.job(other)["to_come"] == 2
