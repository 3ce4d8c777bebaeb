"""The page of a running job shows how to enter it and how to reach its ports."""

from __future__ import annotations

import sys

from playwright.sync_api import expect

from tests.browser.conftest import Watched, quiet, serious
from tests.support.nodes import NodeProcess, wait_until


def test_job_page_shows_commands_and_no_link_to_a_port(tab: Watched, node: NodeProcess) -> None:
    command = [sys.executable, "-m", "http.server", "0", "--bind", "127.0.0.1"]
    job = node.submit(command=command, service=True, name="web", requires={"cpus": 0})
    port = wait_until(lambda: node.job(job)["ready_port"])
    page = tab.go(f"#/jobs/{job}?tab=processes")
    card = page.get_by_role("region", name="Connect", exact=True)
    n = node.job(job)["number"]
    commands = [f"p2pctl jobs shell {n}", "p2pctl jobs port-forward web", f"p2pctl jobs port-forward {n} {port}"]
    expect(card.locator("code")).to_have_text(commands)
    expect(card.get_by_role("link")).to_have_count(0)
    expect(page.locator(".job-head")).to_contain_text(f"ready on port {port}")
    assert serious(page) == []
    node.request("POST", f"/jobs/{job}/cancel")
    expect(card).to_be_hidden()


def test_card_shows_an_error_of_the_ports_and_is_hidden_when_the_job_finishes(tab: Watched, node: NodeProcess) -> None:
    job = node.submit(command=["sleep", "600"], requires={"cpus": 0})
    node.wait_for(job, "running")
    tab.page.route("**/ports", lambda route: route.fulfill(status=409, json={"detail": "it does not run now"}))

    card = tab.go(f"#/jobs/{job}?tab=processes").get_by_role("region", name="Connect", exact=True)

    expect(card).to_contain_text("it does not run now")
    node.request("POST", f"/jobs/{job}/cancel")
    expect(card).to_be_hidden()


def test_page_of_a_finished_job_does_not_request_its_ports(tab: Watched, node: NodeProcess) -> None:
    job = node.submit(command=["true"], requires={"cpus": 0})
    node.wait_for(job, "completed")
    requested = []
    tab.page.on("request", lambda request: requested.append(request.url))

    page = tab.go(f"#/jobs/{job}?tab=processes")

    expect(page.get_by_text("completed").first).to_be_visible()
    quiet(tab)
    assert [url for url in requested if "/ports" in url] == []
