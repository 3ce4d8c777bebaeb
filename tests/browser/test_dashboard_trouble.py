"""The dashboard with slow, truncated or unexpected API responses."""

from __future__ import annotations

import contextlib
import json
import re
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import Error, Route, expect

from tests.browser.conftest import REFUSED, Watched, later
from tests.browser.wire import Wire
from tests.support.nodes import NodeProcess, wait_until


@pytest.fixture
def sleeper(node: NodeProcess) -> Iterator[str]:
    job = node.submit(command=["sleep", "600"], requires={"cpus": 1})
    node.wait_for(job, "running")
    yield job
    node.request("POST", f"/jobs/{job}/cancel")


@pytest.fixture
def hopeless(node: NodeProcess) -> Iterator[str]:
    """A job that stays pending, so that the page polls the reasons."""
    job = node.submit(command=["true"], requires={"gpus": 60})
    yield job
    node.request("POST", f"/jobs/{job}/cancel")


def told(route: Route, status: int, body: Any) -> None:
    route.fulfill(status=status, content_type="application/json", body=json.dumps(body))


def test_unknown_outcome_is_not_reported_as_not_done(tab: Watched, sleeper: str) -> None:
    page = tab.go(f"#/jobs/{sleeper}")
    page.route("**/cancel", lambda route: route.fulfill(content_type="application/json", body='{"id": "'))
    page.get_by_role("button", name="Cancel").click()
    page.get_by_role("dialog").get_by_role("button", name="Cancel", exact=True).click()
    expect(page.locator(".toast.bad")).to_contain_text("It may have been done")
    expect(page.locator(".toast.bad")).not_to_contain_text("Not done")


def test_dialog_closes_when_its_page_is_left(tab: Watched, node: NodeProcess, sleeper: str) -> None:
    page = tab.go(f"#/jobs/{sleeper}", allowed=REFUSED)
    page.get_by_role("button", name="Cancel").click()
    expect(page.get_by_role("dialog")).to_be_visible()
    tab.go("#/jobs/another")  # as the back button does
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert node.job(sleeper)["state"] == "running"


def test_node_list_that_fails_to_refresh_is_marked_stale(tab: Watched) -> None:
    page = tab.go("#/cluster")
    expect(page.locator("a.tile")).to_have_count(1)
    page.route("**/nodes", lambda route: told(route, 503, {"detail": "not now"}))
    with page.expect_response("**/nodes"):
        later(tab, 5)
    banner = page.locator("[data-banner=old-nodes]")
    later(tab, 15)
    expect(banner).to_contain_text("The data for the nodes is out of date: not now.")
    page.unroute("**/nodes")
    tab.ask_again()
    expect(banner).to_have_count(0)


def test_healthy_verdict_is_hidden_during_a_critical_alert(tab: Watched, node: NodeProcess) -> None:
    def well(route: Route) -> None:
        real = route.fetch()
        queue = real.json()
        route.fulfill(response=real, json={**queue, "health": {**queue["health"], "is_healthy": True}})

    page = tab.page
    page.route("**/work_queue_status", well)
    tab.go("#/cluster")
    tab.ask_again()
    health = page.locator(".summary .health")
    expect(health).to_have_class("health good")
    node.request("POST", "/alerts", {"name": "fire", "message": "box-3 burns", "severity": "critical"})
    tab.ask_again()
    expect(page.locator(".summary .alert").first).to_contain_text("box-3 burns critical: fire")
    expect(health).to_be_hidden()
    node.request("POST", "/alerts/clear", {"name": "fire"})
    tab.ask_again()
    expect(health).to_be_visible()


def test_copy_of_unknown_age_is_marked_stale(tab: Watched) -> None:
    """A node that restarted without a leader does not know how long it was down."""

    def old(route: Route) -> None:
        real = route.fetch()
        as_of = {"term": 3, "index": 9, "age_seconds": None, "consistency": "stale"}
        route.fulfill(response=real, json={**real.json(), "leader_id": None, "as_of": as_of})

    page = tab.page
    page.route(re.compile(r"/(status\?|work_queue_status|job_list\?)"), old)
    tab.ask_again()
    tab.go("#/jobs")
    expect(page.locator("[data-banner=leaderless]")).to_contain_text("The data's age is unknown.")
    expect(page.locator("#status")).to_contain_text("no leader · stale")
    expect(page.locator("main")).to_contain_text("so this is a copy of unknown age")
    expect(tab.go("#/cluster").locator("#facts")).to_contain_text("stale, of unknown age")


@pytest.mark.campaign("variants")
def test_polling_is_throttled_in_an_event_storm_and_survives_a_bad_response(
    watch: Callable[..., Watched], node: NodeProcess
) -> None:
    watched = watch(node, None, allowed=re.compile("TypeError"))
    page = watched.page
    page.route("**/alerts", lambda route: told(route, 200, {"alerts": 5}))
    page.add_init_script(
        """const real = window.fetch;
        window.asked = [];
        window.fetch = (path, given) => {
          if (String(path) === "/nodes") asked.push(performance.now());
          if (!String(path).startsWith("/events")) return real(path, given);
          let n = 0;
          const news = () => `id: ${++n}\\nevent: NODE_SUSPECT\\ndata: {"at": ${n}, "node": "n${n}"}\\n\\n`;
          const body = new ReadableStream({
            start: (to) => void setInterval(() => to.enqueue(new TextEncoder().encode(news())), 10),
          });
          return Promise.resolve(new Response(body));
        };"""
    )
    watched.go("#/cluster")
    wait_until(lambda: page.evaluate("asked.length") > 4)
    assert any("TypeError" in line for line in watched.complaints), "the answer was not odd enough"
    first, *more = page.evaluate("asked")[1:5]
    assert more[-1] - first > 2 * 200, "each answer took a few milliseconds"


def test_page_whose_scripts_did_not_arrive_asks_for_a_reload(watch: Callable[..., Watched], node: NodeProcess) -> None:
    watched = watch(node, None)
    watched.page.route("**/dashboard/app.js", lambda route: route.abort())
    status = watched.go("#/cluster").locator("#status")
    expect(status).to_contain_text("reload the page")
    watched.page.unroute_all()
    watched.load()
    expect(status).to_have_text("live")


def test_failures_are_grouped_by_reason_and_can_be_retried(tab: Watched, node: NodeProcess, hopeless: str) -> None:
    script = "echo 'ValueError: <b>no</b> board' $$ >&2; exit 1"
    jobs = [node.submit(command=["sh", "-c", script], max_attempts=1, requires={"cpus": 0.1}) for _ in range(3)]
    for job in jobs:
        node.wait_for(job, "failed")
    page = tab.go("#/cluster")
    card = page.get_by_role("region", name="Reasons for failed and pending jobs")
    failed = card.get_by_role("listitem").filter(has_text="ValueError: <b>no</b> board")
    expect(failed).to_have_count(1)
    expect(failed.locator(".many")).to_have_text("3")
    expect(failed).to_contain_text("command · all on n1 · since")
    expect(card.get_by_role("listitem").filter(has_text="needs 60 GPUs")).to_have_count(1)
    failed.get_by_role("link", name=re.compile("^Show the jobs")).click()
    expect(page.locator("tbody tr")).to_have_count(3)
    page.go_back()
    failed.get_by_role("button").click()
    page.get_by_role("dialog").get_by_role("button", name="Retry").click()
    expect(page.locator(".toast")).to_contain_text("3 jobs retried.")
    for job in jobs:
        wait_until(lambda job=job: node.job(job)["attempt"] == 2)
        node.wait_for(job, "failed")


def test_manual_alert_can_be_cleared(tab: Watched, node: NodeProcess) -> None:
    node.request("POST", "/alerts", {"name": "backup", "message": "the backup failed"})
    page = tab.go("#/cluster")
    tab.ask_again()
    alert = page.get_by_role("list", name="Active alerts").get_by_role("listitem").filter(has_text="backup")
    expect(alert).to_contain_text("the backup failed")
    alert.get_by_role("button", name="Clear backup").click()
    expect(alert).to_have_count(0)
    assert "backup" not in [active["alert"] for active in node.request("GET", "/alerts")[1]["alerts"]]


def test_page_reconnects_and_misses_no_event(watch: Callable[..., Watched], node: NodeProcess) -> None:
    with Wire(node) as wire:
        page = watch(wire.end, "#/events?type=WORK_QUEUED").page
        expect(page.locator("#status")).to_have_text("live")
        first = node.submit(command=["true"])
        rows, lost = page.locator(".event-list li"), page.locator("[data-banner=lost]")
        expect(rows.filter(has_text=first)).to_have_count(1)
        wire.cut()
        missed = node.submit(command=["true"])
        expect(lost).to_be_visible()
        expect(page.locator("#status")).to_contain_text("events not connected")
        wire.restore()
        expect(rows.filter(has_text=missed)).to_have_count(1)
        expect(lost).to_have_count(0)
        assert rows.filter(has_text=first).count() == 1


def test_polling_rounds_do_not_overlap_when_responses_are_slow(tab: Watched) -> None:
    page = tab.go("#/cluster")
    held: list[Route] = []
    at_once: list[int] = []
    page.on("request", lambda _: at_once.append(sum("/status" in request.url for request in tab.asking)))
    page.route("**/status?brief=1", held.append)
    tab.ask_again()
    wait_until(lambda: page.wait_for_timeout(20) or held)
    for _ in range(2):  # longer than the polling interval, with an event that triggers a refresh
        page.evaluate("window.dispatchEvent(new Event('online'))")
        page.clock.run_for(1_500)
    with page.expect_request("**/ready"):  # a barrier: earlier requests are recorded by then
        page.evaluate("void fetch('/ready')")
    assert max(at_once) == 1
    for route in held:
        with contextlib.suppress(Error):  # the page has aborted it
            route.continue_()


def test_overview_of_an_unhealthy_queue_shows_the_worst_and_links_to_the_rest(tab: Watched, hopeless: str) -> None:
    now, ahead, quiet = time.time(), 0, False
    alert = {"node": "n1", "severity": "warning", "message": "m", "source": "x"}
    alerts = [{**alert, "alert": f"a{n}", "since": now - 100 + n} for n in range(30)]
    alerts.append({**alert, "alert": "newest", "severity": "critical", "since": now})
    stalled = {
        "id": "j1", "name": "a <b>long</b> one", "kind": "play", "worker": "n1", "attempt": 1, "claimed_at": 1.0,
        "started_at": 2.0, "seconds_in_progress": 7_500.0, "cause": "silent", "reason": "no sign of life for 2 h",
    }  # fmt: skip

    def changed(route: Route, **more: Any) -> None:
        real = route.fetch()
        route.fulfill(response=real, json={**real.json(), **more})

    def reasons(route: Route) -> None:
        nonlocal ahead
        ahead += 1
        row = {"diagnosis": {"code": "busy", "lacks": ["gpus"], "details": []}, "jobs": 9, "next": "j", "since": 1.0}
        rows = [{**row, "why": f"needs {gpus} GPUs; {ahead} pending jobs came before it"} for gpus in (4, 8)]
        told(route, 200, {"failed": [], "failures_looked_at": 0, "pending": rows, "as_of": None})

    def history(route: Route) -> None:
        command = {"completed": [0] * 59 + [2], "failed": [0] * 58 + [1, 0], "cancelled": [0] * 60}
        changed(route, kinds={} if quiet else {"command": command})

    page = tab.page
    page.route("**/alerts", lambda route: told(route, 200, {"alerts": alerts, "unreachable": ["n7"], "as_of": None}))
    page.route("**/work_queue_status", lambda route: changed(route, stalled=2))
    page.route(
        "**/work_queue/stuck",
        lambda route: told(route, 200, {"jobs": [stalled, {**stalled, "id": "j2", "name": None}]}),
    )
    page.route("**/work_queue/reasons", reasons)
    page.route("**/work_queue/history*", history)
    tab.ask_again()
    tab.go("#/cluster")

    expect(page.locator(".alerts li").first).to_contain_text("critical: newest")
    expect(page.locator(".summary")).to_contain_text("11 less serious alerts not shown.")
    expect(page.locator(".summary")).to_contain_text("More alerts are active on n7, which did not respond.")

    # Each reason has a row, which keeps the focus while its figures change.
    rows = page.get_by_role("region", name="Reasons for failed and pending jobs").get_by_role("listitem")
    expect(rows).to_have_count(2)
    expect(rows.nth(1)).to_contain_text("needs 8 GPUs")
    rows.nth(1).get_by_role("link", name="Show").focus()
    before = ahead
    tab.ask_again()
    expect(rows.nth(1)).to_contain_text(re.compile(f"8 GPUs; (?!{before} )\\d+ pending"))
    assert rows.nth(1).evaluate("row => row.contains(document.activeElement)")

    # The Stalled tile links to the list of stalled jobs.
    page.get_by_role("link", name=re.compile("^Stalled")).click()
    rows = page.get_by_role("region", name="Stalled").locator("tbody tr")
    expect(rows).to_have_count(2)
    for words in ("a <b>long</b> one", "2 h 5 min", "no sign of life for 2 h"):
        expect(rows.first).to_contain_text(words)
    expect(rows.nth(1).get_by_role("link", name="j2")).to_have_attribute("href", "#/jobs/j2")

    # A kind's finished jobs are also given as text, and disappear after an hour.
    ended = page.get_by_role("region", name="Kind by state").get_by_role("row", name="command").locator(".flow")
    expect(ended).to_have_attribute("title", "2 completed, 1 failed")
    quiet = True
    tab.ask_again()
    expect(ended).to_have_attribute("title", "0 completed, 0 failed")
    expect(ended.locator("path").first).to_have_attribute("d", "")
