"""An array of thousands of members on a real node. For array semantics and the members' environment, see
tests/unit/coordination/test_arrays.py, test_api_responses and test_one_node."""

from __future__ import annotations

import os
import time
from typing import Any

import pytest

from tests.support.nodes import NodeProcess, wait_until

# P2P_ARRAY_MEMBERS=100000 runs the largest allowed array, in about two minutes on two cores.
MEMBERS = int(os.environ.get("P2P_ARRAY_MEMBERS", "2000"))
SECONDS = 600 + MEMBERS / 20  # only a hang takes this long


def members(node: NodeProcess, array: str, **filters: str) -> list[dict[str, Any]]:
    wanted = "".join(f"&{name}={value}" for name, value in filters.items())
    found: list[dict[str, Any]] = []
    cursor = ""
    while True:
        status, page = node.request("GET", f"/jobs?array={array}&limit=1000{wanted}{cursor}")
        assert status == 200, page
        found += page["jobs"]
        if page["cursor"] is None:
            return found
        cursor = f"&cursor={page['cursor']}"


@pytest.mark.campaign("properties")
def test_large_array_completes_on_a_real_node(running_node: NodeProcess) -> None:
    """Every member runs once, and the node stays responsive throughout."""
    node, began = running_node, time.monotonic()
    body = {"command": ["/bin/true"], "array": f"1-{MEMBERS}", "requires": {"cpus": 0.04}}
    status, told = node.request("POST", "/jobs", body)
    assert (status, told["count"]) == (201, MEMBERS)
    array = told["id"]

    def over() -> bool:
        told = node.job(array)
        assert told["counts"]["failed"] == 0
        return told["finished_at"] is not None

    wait_until(over, seconds=SECONDS, every=0.2)
    told = node.job(array)
    took = time.monotonic() - began
    print(f"{MEMBERS} members in {took:.1f} s, {MEMBERS / took:,.0f} a second")
    assert (told["state"], told["counts"]["completed"]) == ("completed", MEMBERS)
    if MEMBERS <= 20_000:
        rows = members(node, array)
        assert len({job["id"] for job in rows}) == MEMBERS
        assert {job["attempt"] for job in rows} == {1}
