"""The graph of a pipeline on a job's page."""

from __future__ import annotations

from playwright.sync_api import expect

from tests.browser.conftest import MARKUP, Watched, later, serious
from tests.support.nodes import NodeProcess


def test_pipeline_is_drawn_updates_and_works_with_the_keyboard(node: NodeProcess, tab: Watched) -> None:
    jobs = [
        {"name": MARKUP, "not_before": "+1h"},
        {"name": "train", "array": 3, "from": {"data": "#0"}},
        {"name": "report", "depends_on": ["#1"]},
    ]
    prepare, train, report = node.request("POST", "/jobs", {"jobs": [{"command": ["true"], **job} for job in jobs]})[1][
        "ids"
    ]
    graph = tab.go(f"#/jobs/{train}").get_by_role("region", name="Steps of the pipeline")
    links = graph.get_by_role("link")
    expect(links.locator("strong")).to_have_text([MARKUP, "train", "report"])
    expect(graph.locator("[aria-current]")).to_contain_text(f"0 of 3 donegets data from {MARKUP}")
    assert [graph.locator(f".edge.{kind}").count() for kind in ("files", "order")] == [1, 1]
    assert serious(tab.page) == []

    links.nth(1).focus()
    tab.page.keyboard.press("Tab")
    node.request("POST", f"/jobs/{prepare}/cancel", {})
    later(tab, 60)
    expect(links.locator(".pill")).to_have_text(["cancelled"] * 3)
    tab.page.keyboard.press("Enter")
    expect(graph.locator("[aria-current]")).to_have_attribute("href", f"#/jobs/{report}")
