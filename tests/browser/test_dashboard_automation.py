"""The Automation page. test_dashboard_cluster.py covers the daemons of other real nodes."""

from __future__ import annotations

import json
import re
import time
from typing import Any

from playwright.sync_api import Page, expect

from tests.browser.conftest import REFUSED, SCRIPT, Watched, later
from tests.browser.test_dashboard_actions import answer
from tests.support.nodes import NodeProcess, wait_until

NEVER = "0 0 29 2 *"


def put(node: NodeProcess, name: str, **more: Any) -> None:
    body = {"name": name, "cron": NEVER, "job": {"command": ["echo", SCRIPT], "env": {"A_TOKEN": "secret"}}, **more}
    assert node.request("POST", "/schedules", body)[0] == 200


def row(page: Page, name: str) -> Any:
    return page.get_by_role("row").filter(has=page.get_by_role("rowheader", name=re.compile(f"^{name}")))


def test_a_schedule_is_paused_resumed_and_dropped(tab: Watched, node: NodeProcess) -> None:
    put(node, "nightly", timezone="Europe/Berlin")
    put(node, "weekly")
    page = tab.go("#/cluster")
    page.get_by_role("link", name="Automation").click()
    expect(page.locator("h1")).to_have_text("Automation")
    nightly = row(page, "nightly")
    expect(nightly).to_contain_text(f"{NEVER} Europe/Berlin")
    expect(nightly).to_contain_text(re.compile(r"in \d+ d"))
    expect(nightly).to_contain_text(SCRIPT)
    page.get_by_role("button", name="Pause nightly").click()
    answer(page, "Pause")
    expect(nightly).to_contain_text("paused")
    assert node.request("GET", "/schedules/nightly")[1]["schedule"]["enabled"] is False
    page.get_by_role("button", name="Resume nightly").click()
    page.get_by_role("dialog").get_by_role("button", name="Back").click()
    assert node.request("GET", "/schedules/nightly")[1]["next_due_at"] is None, "it was not confirmed"
    page.get_by_role("button", name="Resume nightly").click()
    answer(page, "Resume")
    expect(nightly).not_to_contain_text("paused")
    assert node.request("GET", "/schedules/nightly")[1]["next_due_at"]
    page.get_by_label("Filter the schedules").fill("week")
    expect(nightly).to_have_count(0)
    page.get_by_role("button", name="Drop weekly").click()
    drop = page.get_by_role("dialog").get_by_role("button", name="Drop")
    expect(drop).to_be_disabled()
    answer(page, "Drop", **{"Type weekly to confirm": "weekly"})
    expect(row(page, "weekly")).to_have_count(0)
    assert node.request("GET", "/schedules/weekly")[0] == 404


def test_last_run_shows_its_state_and_links_to_its_job(tab: Watched) -> None:
    now = time.time()
    told = {
        "origin": "api", "schedule": {"cron": "* * * * *", "job": {"kind": "play"}}, "next_due_at": now + 3_600,
        "changed_at": now, "runs": 3, "skipped": 1, "last_due_at": now - 60, "last_job": "j1", "last_state": "failed",
        "note": None,
    }  # fmt: skip
    rows = [
        {**told, "name": "failing"},
        {**told, "name": "late", "next_due_at": now - 90, "note": "cannot be submitted: there is no kind 'play'"},
        {**told, "name": "forgotten", "last_state": None},
        {**told, "name": "of-the-file", "origin": "file", "runs": 0, "last_due_at": None, "last_job": None},
    ]
    page = tab.page
    page.route("**/schedules", lambda route: route.fulfill(json={"schedules": rows, "as_of": None}))
    tab.go("#/automation")
    expect(row(page, "failing").get_by_role("link", name="failed")).to_have_attribute("href", "#/jobs/j1")
    expect(row(page, "failing")).to_contain_text("3, 1 skipped")
    expect(row(page, "late")).to_contain_text(re.compile(r"1 min \d+ s late"))
    expect(row(page, "late")).to_contain_text("cannot be submitted: there is no kind 'play'")
    expect(row(page, "forgotten").get_by_role("link", name="forgotten")).to_be_visible()
    expect(row(page, "of-the-file")).to_contain_text("from jobs.yaml")
    expect(row(page, "of-the-file").get_by_role("button")).to_have_count(0)
    page.route("**/schedules*", lambda route: route.fulfill(status=503, json={"detail": "not now"}))
    later(tab, 15)
    status = page.get_by_role("region", name="Schedules", exact=True).get_by_role("status")
    expect(status).to_contain_text(re.compile(r"schedules could not be updated for .*: not now\."))
    expect(row(page, "failing")).to_have_count(1)


def test_long_schedule_list_is_truncated_and_can_be_filtered(tab: Watched) -> None:
    told = {
        "origin": "api", "schedule": {"cron": NEVER, "job": {"kind": "play"}}, "next_due_at": None, "changed_at": 1.0,
        "runs": 0, "skipped": 0, "last_due_at": None, "last_job": None, "last_state": None, "note": None,
    }  # fmt: skip
    rows = [{**told, "name": f"many-{n:03}"} for n in range(250)]
    page = tab.page
    page.route("**/schedules", lambda route: route.fulfill(json={"schedules": rows, "as_of": None}))
    tab.go("#/automation")
    schedules = page.get_by_role("region", name="Schedules", exact=True)
    expect(schedules).to_contain_text("250 · the first 200 are shown; use the filter to find the others")
    expect(row(page, "many-249")).to_have_count(0)
    page.get_by_label("Filter the schedules").fill("249")
    expect(row(page, "many-249")).to_have_count(1)


def test_daemons_of_any_node_are_shown_and_restarted(tab: Watched, node: NodeProcess) -> None:
    page = tab.go("#/automation?node=nobody", allowed=REFUSED)
    daemons = page.get_by_role("region", name="Daemons").first
    expect(daemons.get_by_role("status")).to_contain_text("there is no node 'nobody'")
    before = node.request("GET", "/daemons")[1]["job_reaper"]["restarts"]
    tab.go("#/automation")
    expect(page.get_by_label("Node whose daemons are shown")).to_have_value("n1")
    page.get_by_role("button", name="Restart job_reaper").click()
    expect(page.get_by_role("dialog")).to_contain_text("Restart job_reaper on n1?")
    answer(page, "Restart")
    wait_until(lambda: node.request("GET", "/daemons")[1]["job_reaper"]["restarts"] > before)

    # Requests for another node's daemons are relayed through this node.
    nodes = node.request("GET", "/nodes")[1]
    both = nodes["nodes"] | {"n2": {**nodes["nodes"]["n1"], "role": "worker"}}
    theirs = {"scheduler": {"state": "stopped", "since": 1.0, "restarts": 0, "last_error": None}}
    page.route("**/nodes", lambda route: route.fulfill(json={**nodes, "nodes": both}))
    page.route("**/daemons?node=n2", lambda route: route.fulfill(json=theirs))
    page.route("**/daemons/scheduler/start?node=n2", lambda route: route.fulfill(json={"state": "running"}))
    tab.ask_again()
    page.get_by_label("Node whose daemons are shown").select_option("n2")
    expect(row(page, "scheduler")).to_contain_text("idle here: runs only on the leader")
    page.get_by_role("button", name="Start scheduler").click()
    with page.expect_request("**/daemons/scheduler/start?node=n2"):
        answer(page, "Start")


def test_populator_shows_its_targets_and_health(tab: Watched) -> None:
    page = tab.go("#/automation")
    populator = page.get_by_role("region", name="Populator", exact=True)
    expect(populator).to_contain_text("It is switched off; populate by hand with force.")
    expect(row(page, "selfplay")).to_contain_text("0 of 12")
    page.get_by_role("button", name="Populate").click()
    expect(page.get_by_role("dialog")).to_contain_text("Fill the queue now")
    page.keyboard.press("Escape")
    told = {"is_healthy": False, "message": "the last attempt failed: full", "details": {
        "last_populate_time": None, "items_added_hour": 0, "enabled": True, "kinds": {}, "targets": {},
    }}  # fmt: skip
    page.route("**/populator", lambda route: route.fulfill(body=json.dumps(told), content_type="application/json"))
    tab.ask_again()
    expect(populator).to_contain_text("It needs attention: the last attempt failed: full.")
    expect(populator).to_contain_text("never filled")
