"""The banners for a lost leader or node, with stubbed responses. test_dashboard_cluster.py uses real nodes."""

from __future__ import annotations

import re
from typing import Any

from playwright.sync_api import Route, expect

from tests.browser.conftest import REFUSED, Watched
from tests.support.nodes import NodeProcess

AGED = re.compile(r"The data is [\d.]+ (s|min.*) old")


def test_banners_report_no_leader_a_new_leader_and_an_unreachable_node(tab: Watched, node: NodeProcess) -> None:
    peer: dict[str, Any] = node.request("GET", "/status?brief=1")[1]
    nodes: dict[str, Any] = node.request("GET", "/nodes")[1]
    voters = ["n1", "n2", "n3"]
    others = {name: {**nodes["nodes"]["n1"], "role": "follower", "address": f"{name}:8770"} for name in voters[1:]}
    peer |= {"role": "follower", "leader_id": "n2", "voters": voters, "unreached_voters": []}
    page = tab.page
    page.route("**/status?brief=1", lambda route: route.fulfill(json=peer))
    page.route("**/nodes", lambda route: route.fulfill(json={**nodes, "nodes": nodes["nodes"] | others}))
    tab.ask_again()
    tab.go("#/cluster")
    leaderless, lost = page.locator("[data-banner=leaderless]"), page.locator("[data-banner=lost]")
    expect(page.locator("#facts")).to_contain_text("through n1 (follower) · leader n2")
    expect(page.locator("a.tile")).to_have_count(3)

    copy = {**peer["as_of"], "consistency": "stale", "age_seconds": 7.0}
    peer |= {"leader_id": None, "unreached_voters": ["n2", "n3"], "as_of": copy}
    tab.ask_again()
    expect(leaderless).to_contain_text("n1 is cut off. It reaches 1 of 3 voters and a majority is 2")
    expect(leaderless).to_contain_text("Start one of n2, n3 again.")
    expect(leaderless).to_contain_text(AGED)
    assert leaderless.get_by_role("link").all_text_contents() == ["n2", "n3"], "only those may have a leader"
    expect(page.locator("body.old")).to_have_count(1)

    peer |= {"leader_id": "n3", "unreached_voters": ["n2"], "term": 7}
    tab.ask_again()
    expect(page.locator("[data-banner=changed]")).to_contain_text("n3 is now the leader, in term 7, replacing n2")
    expect(leaderless).to_have_count(0)
    expect(page.locator("body.old")).to_have_count(0)

    def silent(route: Route) -> None:
        route.abort()

    page.route("**/*", silent)
    tab.ask_again()
    expect(lost).to_contain_text("n1, which serves this page, is not responding.")
    expect(lost).to_contain_text(AGED)
    expect(page.locator("body.old")).to_have_count(1)
    expect(page.locator("a.tile")).to_have_count(3)
    expect(lost.get_by_role("link", name="n3")).to_have_attribute("href", "https://n3:8770/dashboard#/cluster")
    page.unroute("**/*", silent)
    tab.ask_again()
    expect(lost).to_have_count(0)


def test_running_job_says_that_its_node_is_down(tab: Watched, node: NodeProcess) -> None:
    job = node.wait_for(node.submit(command=["true"]), "completed") | {"state": "running", "worker": "n2"}
    job["how_far"] = {"share": 0.5, "says": "step 4 of 8", "seconds_left": 60}
    nodes = node.request("GET", "/nodes")[1]
    nodes["nodes"]["n2"] = nodes["nodes"]["n1"] | {"role": "worker", "state": "dead", "running_jobs": 1}
    tab.page.route("**/nodes", lambda route: route.fulfill(json=nodes))
    tab.page.route(f"**/jobs/{job['id']}", lambda route: route.fulfill(json=job))
    tab.ask_again()
    expect(tab.go("#/cluster").locator("a.tile.dead")).to_contain_text("\N{EN DASH} jobs")
    expect(tab.go(f"#/jobs/{job['id']}", allowed=REFUSED).locator(".job-head")).to_contain_text("n2 does not respond")
    expect(tab.page.get_by_text("step 4 of 8")).not_to_contain_text("left")
    tab.page.unroute("**/nodes")
    tab.ask_again()
    expect(tab.go("#/cluster").locator("a.tile")).to_have_count(1)
