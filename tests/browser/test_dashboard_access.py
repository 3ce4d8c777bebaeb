"""Accessibility of the dashboard: keyboard use, narrow screens, both themes, and axe-core's checks."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest
from playwright.sync_api import Page, expect

from tests.browser.conftest import Watched, serious
from tests.support.nodes import NodeProcess

REPORT = "echo '{\"losses\": [3, 2, 1]}' > $P2P_JOB_DIR/progress.json"
LOOKS: dict[str, dict[str, object]] = {
    "light": {"color_scheme": "light"},
    "dark": {"color_scheme": "dark"},
    "narrow": {"viewport": {"width": 400, "height": 800}},
}


@pytest.fixture(scope="module")
def pages(node: NodeProcess) -> Iterator[dict[str, str]]:
    """The hash of every page by name, with data on each."""
    long = "a-name-without-a-break-" * 8
    done = node.submit(
        command=["sh", "-c", f"echo out; touch $P2P_OUTPUT_DIR/{'f' * 200}; {REPORT}"], name=long, group="g" * 60
    )
    failed = node.submit(command=["sh", "-c", "echo " + "x" * 500 + " >&2; exit 3"], max_attempts=1)
    waits = node.submit(command=["true"], requires={"gpus": 8})
    running = node.submit(command=["sh", "-c", "echo " + "y" * 300 + f"; {REPORT}; exec sleep 600"])
    schedule = {"name": "n" * 60, "cron": "0 0 29 2 *", "job": {"command": ["echo", "z" * 300]}}
    assert node.request("POST", "/schedules", schedule)[0] == 200
    node.request("POST", "/alerts", {"name": "disk_low", "message": "m" * 300, "severity": "critical"})
    for job, state in ((done, "completed"), (failed, "failed"), (running, "running")):
        node.wait_for(job, state)
    yield {
        "home": "#/",
        "cluster": "#/cluster",
        "node": "#/nodes/n1",
        "queue": "#/queue",
        "jobs": "#/jobs",
        "job": f"#/jobs/{running}",
        "details": f"#/jobs/{running}?tab=details",
        "attempts": f"#/jobs/{failed}?tab=attempts",
        "failed": f"#/jobs/{failed}",
        "done": f"#/jobs/{done}",
        "compare": f"#/compare?jobs={done},{running}",
        "gpus": "#/gpus",
        "pools": "#/pools",
        "files": "#/files",
        "events": "#/events",
        "automation": "#/automation",
    }
    for job in (waits, running):
        node.request("POST", f"/jobs/{job}/cancel")
    node.request("POST", "/alerts/clear", {"name": "disk_low"})
    node.request("DELETE", f"/schedules/{'n' * 60}")


def settled(page: Page) -> None:
    """Waits until the page has loaded its data."""
    expect(page.locator("#status")).to_have_text("live")
    expect(page.locator("h1")).to_have_count(1)
    expect(page.locator("main")).not_to_contain_text("Loading")


@pytest.mark.campaign("interfaces")
@pytest.mark.parametrize("look", ["light", "dark", "narrow"])
def test_axe_finds_nothing_serious_on_any_page(
    look: str, watch: Callable[..., Watched], node: NodeProcess, pages: dict[str, str]
) -> None:
    watched = watch(node, **LOOKS[look])
    found = {}
    for name, where in pages.items():
        settled(watched.go(where))
        found[name] = serious(watched.page)
    watched.go(pages["job"]).get_by_role("button", name="Cancel").click()
    expect(watched.page.get_by_role("dialog")).to_be_visible()
    found["a dialog"] = serious(watched.page)
    assert {name: what for name, what in found.items() if what} == {}


@pytest.mark.campaign("variants")
def test_a_narrow_page_does_not_scroll_sideways(tab: Watched, pages: dict[str, str]) -> None:
    for name, where in pages.items():
        page = tab.go(where)
        for width in (400, 320):
            page.set_viewport_size({"width": width, "height": 800})
            settled(page)
            assert page.evaluate("document.documentElement.scrollWidth") <= width, (name, width)


def focus(page: Page) -> str:
    """Returns the accessible name of the focused element."""
    return str(page.evaluate("(e => e.getAttribute('aria-label') ?? e.textContent.trim())(document.activeElement)"))


def tab_to(page: Page, name: str) -> list[str]:
    """Presses Tab until `name` has the focus. Returns the names of the elements passed."""
    passed: list[str] = []
    while not (here := focus(page)).startswith(name):
        assert len(passed) < 60, passed
        passed.append(here)
        page.keyboard.press("Tab")
    return passed


@pytest.mark.campaign("interfaces")
def test_everything_is_reached_by_keyboard_alone(tab: Watched, node: NodeProcess, pages: dict[str, str]) -> None:
    page = tab.go("#/cluster")
    tab.load()
    settled(page)
    keys = page.keyboard
    keys.press("Tab")
    assert focus(page) == "Skip to content"
    keys.press("Enter")
    assert page.evaluate("document.activeElement.id") == "main"
    assert "Clear disk_low" in tab_to(page, "Pending")
    passed = tab_to(page, "Group the nodes by")
    assert any(name.startswith("Retry the jobs that failed with") for name in passed)
    keys.press("Tab")
    assert focus(page) == "Filter the nodes"
    keys.press("Tab")
    keys.press("Enter")  # the one stop of the map
    expect(page.locator("h1")).to_have_text("n1")
    expect(page.locator("h1")).to_be_focused()
    keys.press("Tab")
    assert focus(page) == "Drain"
    outline = page.evaluate("getComputedStyle(document.activeElement).outlineStyle")
    assert outline == "solid", "the focus must be visible"
    keys.press("Enter")
    expect(page.get_by_role("dialog").get_by_label("Reason")).to_be_focused()
    keys.press("Escape")
    assert focus(page) == "Drain"
    keys.press("g")
    keys.press("j")
    expect(page.locator("h1")).to_have_text("Jobs")
    keys.press("/")
    assert focus(page) == "Search the jobs"
    keys.type("out; exit 0?")
    expect(page.get_by_role("dialog")).to_have_count(0)
    keys.press("Enter")
    expect(page).to_have_url(f"{node.url}/dashboard#/jobs?q=out%3B+exit+0%3F")
    keys.press("Escape")
    keys.press("?")
    expect(page.get_by_role("dialog")).to_contain_text("Keys")
    keys.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_shortcut_typed_during_navigation_is_not_lost(tab: Watched) -> None:
    """The shortcut list applies to every page, so navigating right before `?` must not close it."""
    page = tab.go("#/jobs")
    settled(page)
    page.evaluate(
        """() => {
          location.hash = "#/jobs?q=something";
          document.body.dispatchEvent(new KeyboardEvent("keydown", {key: "?", bubbles: true}));
        }"""
    )
    expect(page.locator("main")).to_contain_text("No jobs found.")
    expect(page.get_by_role("dialog")).to_contain_text("Keys")


def test_theme_follows_the_system_until_one_is_chosen(tab: Watched) -> None:
    page = tab.page
    page.emulate_media(color_scheme="dark")
    ground = "getComputedStyle(document.documentElement).backgroundColor"
    dark = page.evaluate(ground)
    page.get_by_role("button", name="Use light colours").click()
    assert page.evaluate(ground) != dark
    tab.load()
    expect(page.get_by_role("button", name="Use dark colours")).to_be_visible()
    assert page.evaluate("JSON.stringify({...localStorage})") == '{"p2p-theme":"light"}'
    page.evaluate("localStorage.clear()")
    page.emulate_media(color_scheme="light")
