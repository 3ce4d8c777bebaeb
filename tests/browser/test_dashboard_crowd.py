"""The map with many nodes: small tiles, one tab stop and arrow keys. `bench.survey` measures its speed."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from bench.survey.crowd import capabilities
from tests.browser.conftest import REFUSED, SIZE, Watched, serious
from tests.support.nodes import ROOT, NodeProcess, wait_until

pytestmark = pytest.mark.campaign("variants")

MEMBERS = 120


def made_up(page: Page, node: NodeProcess, count: int, **others: dict[str, Any]) -> None:
    """Stubs /nodes with `count` extra workers, and with the `others` as variations."""
    told = node.request("GET", "/nodes")[1]
    alive = {**told["nodes"]["n1"], "role": "worker", "alerts": 0}
    members = {f"far-{n:04}": {**alive, "resources": capabilities(n)} for n in range(count)}
    members |= {name.replace("_", "-"): {**alive, **changes} for name, changes in others.items()}
    # Serialised once, because the page times out and retries on a slow response.
    body = json.dumps({**told, "nodes": told["nodes"] | members})
    page.route("**/nodes", lambda route: route.fulfill(body=body, content_type="application/json"))


def answered(page: Page, path: str, body: dict[str, Any]) -> None:
    """Stubs the response for a path."""
    text = json.dumps(body)
    page.route(path, lambda route: route.fulfill(body=text, content_type="application/json"))


def focused(page: Page) -> str:
    return str(page.evaluate("document.activeElement.getAttribute('href')"))


def test_removed_node_is_not_shown_as_a_failure(tab: Watched, node: NodeProcess) -> None:
    leaving = {"state": "dead", "draining": True, "departure": {"safe_to_stop": False, "remaining": ["it is down"]}}
    made_up(tab.page, node, 0, gone=leaving | {"mark_reason": "leaves the cluster: old; removed"}, failed=leaving)
    tab.ask_again()
    page = tab.go("#/cluster")
    expect(page.locator(".totals")).to_have_text("1 alive, 1 removed, 1 dead")
    tab.go("#/nodes/gone", allowed=REFUSED)  # the real node does not know it
    expect(page.locator(".badges")).to_contain_text("removed")
    expect(page.locator("main")).not_to_contain_text("not safe to stop")


def test_many_nodes_are_compact_tiles_with_full_details_and_one_tab_stop(tab: Watched, node: NodeProcess) -> None:
    page = tab.page
    made_up(page, node, 64)
    tab.ask_again()
    tab.go("#/cluster")
    tiles = page.locator("a.tile.compact")
    expect(tiles).to_have_count(65)
    page.set_viewport_size({"width": 400, "height": 800})
    assert page.evaluate("document.documentElement.scrollWidth") <= 400
    page.set_viewport_size(SIZE)

    page.get_by_label("Group the nodes by").select_option("role")
    expect(page.get_by_role("heading", name=re.compile(r"leaders \(1\)"))).to_be_visible()
    named = tiles.filter(has_text="worker").first
    expect(named).to_contain_text("alive")
    assert re.search(r": worker, \w+, \d+ jobs?, 8 . (H100|A100)", named.get_attribute("title") or "")
    page.get_by_label("Filter the nodes").fill("rack=r3 H100")
    expect(tiles).to_have_count(8)
    page.get_by_label("Filter the nodes").fill("")
    page.get_by_label("Group the nodes by").select_option("none")
    expect(tiles).to_have_count(65)

    assert page.locator("a.tile[tabindex='0']").count() == 1
    page.get_by_label("Filter the nodes").focus()
    page.keyboard.press("Tab")
    links = page.locator("a.tile").evaluate_all("tiles => tiles.map((tile) => tile.getAttribute('href'))")
    assert focused(page) == links[0]
    page.keyboard.press("ArrowRight")
    assert focused(page) == links[1]
    page.keyboard.press("ArrowDown")
    assert links.index(focused(page)) > 2
    page.keyboard.press("ArrowUp")
    assert focused(page) == links[1]
    page.keyboard.press("End")
    assert focused(page) == links[-1]
    page.keyboard.press("Home")
    page.keyboard.press("Tab")
    assert focused(page) == "#/events?type=cluster", "the next stop is behind the map"


@pytest.mark.campaign("interfaces")
def test_truncated_map_keeps_unhealthy_nodes_and_filter_finds_the_rest(tab: Watched, node: NodeProcess) -> None:
    page = tab.page
    made_up(page, node, 2_398, far_2398={"alerts": 1}, far_2399={"state": "dead"})
    tab.ask_again()
    tab.go("#/cluster")
    expect(page.locator("a.tile")).to_have_count(2_000)
    expect(page.locator("main")).to_contain_text(
        "Showing 2,000 of 2,401 nodes, unhealthy ones first. Use the filter to find the other 401."
    )
    page.get_by_label("Group the nodes by").select_option("role")
    expect(page.get_by_role("heading", name="workers (2,400, 1,999 shown)")).to_be_visible()
    tiles = page.locator("a.tile")
    for name in ("far-2398", "far-2399", "far-0000"):
        expect(tiles.filter(has_text=name)).to_have_count(1)
    expect(tiles.filter(has_text="far-2390")).to_have_count(0)
    page.get_by_label("Filter the nodes").fill("far-2390")
    expect(tiles).to_have_count(1)
    expect(page.locator("main")).not_to_contain_text("Showing")


@pytest.fixture
def crowded(start_node: Callable[..., NodeProcess]) -> Iterator[NodeProcess]:
    """A node that knows MEMBERS members, including itself, through the real gossip protocol."""
    node = start_node("--no-populate")

    def all_known() -> bool:
        nodes = node.request("GET", "/nodes")[1]["nodes"]
        return len(nodes) == MEMBERS and sum(known["resources"] is not None for known in nodes.values()) >= MEMBERS - 2

    command = [sys.executable, "-m", "bench.survey.crowd", "--node", node.address, "--members", str(MEMBERS)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=ROOT) as crowd:
        try:
            assert crowd.stdout is not None
            assert crowd.stdout.readline().strip() == "joined"
            wait_until(all_known, every=0.5)
            yield node
        finally:
            crowd.kill()


@pytest.mark.campaign("interfaces")
def test_members_from_real_gossip_appear_on_the_map(watch: Callable[..., Watched], crowded: NodeProcess) -> None:
    page = watch(crowded).page
    expect(page.locator("a.tile.compact")).to_have_count(MEMBERS)
    expect(page.locator("a.tile.compact").filter(has_text="worker").first).to_contain_text(
        re.compile("alive|suspect|dead")
    )
    assert serious(page) == []


def test_gpus_with_the_same_job_share_a_row(tab: Watched) -> None:
    job = {"attempt": 1, "kind": "command", "group": "g", "share": 1, "since": 1}
    known = {"model": "H100", "memory_mb": 80_000, "used_mb": 9, "utilization": 3, "why": None, "strangers": []}
    now, past = [], []
    for node in range(90):
        for index in range(8):
            name = f"j{node}" if node < 60 else f"j{node}-{index}"
            mine = {"id": name, "name": None, "user": "zoë" if node == 7 else f"u{node}"}
            where = {"node": f"far-{node:02}", "index": index, "uuid": str(index)}
            now.append({**known, **where, "state": "allocated", "jobs": [{**job, **mine}]})
            told = {"attempt": 1, "jobs": 1, "name": None, "kind": "command", "group": "g", "user": mine["user"]}
            bar = {**told, "job": name, "hours": 1, "busy": 3}
            bars = [{**bar, "began": hour * 3_600, "ended": (hour + 1) * 3_600} for hour in range(24)]
            past.append({**where, "present": [[0, 86_400]], "bars": bars})
    totals = {"all": 720, "allocated": 720, "free": 0, "stranger": 0, "unhealthy": 0, "unknown": 0}
    answers = {
        "**/gpus": {"gpus": now, "totals": totals, "unreachable": ["far-99"]},
        "**/gpus/timeline?*": {"since": 0, "until": 86_400, "gpus": past, "unreachable": []},
    }
    for path, body in answers.items():
        answered(tab.page, path, body)
    page = tab.go("#/gpus")
    rows = page.get_by_role("region", name="Current GPU allocations").locator("tbody tr")
    expect(rows).to_have_count(300)
    expect(rows.first).to_contain_text(re.compile("far-00 0.7"))
    expect(page.locator("main")).to_contain_text("720 of 720 GPUs allocated")
    expect(page.locator("main")).to_contain_text("No response from: far-99.")
    expect(page.locator("svg.held")).to_have_count(300)
    page.get_by_label("Filter the GPUs").fill("zoë")
    expect(rows).to_have_count(1)
    expect(page.locator("svg.held rect.k0, svg.held rect[class^=k]").first).to_be_attached()
    page.set_viewport_size({"width": 320, "height": 800})
    assert page.evaluate("document.documentElement.scrollWidth") <= 320
    assert serious(page) == []
