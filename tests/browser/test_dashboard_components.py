"""A job with components in the list of jobs, and on its page."""

from __future__ import annotations

from playwright.sync_api import expect

from tests.browser.conftest import Watched, serious, turn_to
from tests.support.nodes import NodeProcess


def test_job_is_one_row_and_its_page_leads_to_each_component(node: NodeProcess, tab: Watched) -> None:
    jobs = [
        {"name": "tug-of-war", "component": {"name": "learner"}},
        {"name": "tug-of-war/players", "array": 3, "component": {"name": "players", "of": "#0"}},
    ]
    batch = {"jobs": [{"command": ["true"], "not_before": "+1h", **job} for job in jobs]}
    game, _ = node.request("POST", "/jobs", batch)[1]["ids"]
    rows = tab.go("#/jobs").get_by_role("row").filter(has_text="tug-of-war")
    expect(rows).to_contain_text(["players: 3 waiting"])
    expect(rows).to_have_count(1)

    entries = tab.go("#/").get_by_role("region", name="Waiting").get_by_role("listitem").filter(has_text="tug-of-war")
    expect(entries).to_contain_text(["players: 3 waiting"])
    expect(entries).to_have_count(1)

    card = tab.go(f"#/jobs/{game}").get_by_role("region", name="Components", exact=True)
    expect(card.locator(".pill")).to_have_text(["1 waiting", "3 waiting"])
    assert serious(tab.page) == []
    card.get_by_role("link", name="players", exact=True).click()
    expect(tab.page.locator("h1")).to_have_text("tug-of-war/players")
    expect(turn_to(tab.page, "Details").get_by_role("region", name="Details")).to_contain_text(f"Part of{game}")
    node.request("POST", f"/jobs/{game}/cancel", {})


def test_cancelled_job_with_first_copies_is_retried_as_a_whole(node: NodeProcess, tab: Watched) -> None:
    jobs = [{"array": 2, "component": {"name": "clients"}}, {"component": {"name": "server", "of": "#0"}}]
    batch = {"jobs": [{"command": ["true"], "requires": {"gpus": 64}, **job} for job in jobs]}
    id, _ = node.request("POST", "/jobs", batch)[1]["ids"]
    node.request("POST", f"/jobs/{id}/cancel", {})
    pills = tab.go(f"#/jobs/{id}").get_by_role("region", name="Components", exact=True).locator(".pill")
    expect(pills).to_have_text(["2 stopped", "1 stopped"])
    tab.page.get_by_role("button", name="Retry").click()
    tab.page.get_by_role("dialog").get_by_role("button", name="Retry").click()
    expect(pills).to_have_text(["2 pending", "1 pending"])
    node.request("POST", f"/jobs/{id}/cancel", {})
