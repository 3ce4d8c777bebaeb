"""Markup in any user-controlled field is shown as text, on every page."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from tests.browser.conftest import IMAGE, MARKUP, SCRIPT, Watched, turn_to
from tests.support.nodes import NodeProcess

SHOWN = {
    "#/": ".trainings",
    "#/cluster": ".alert",
    "#/queue": ".alert",
    "#/jobs": "tbody",
    "#/events": ".event-list",
    "#/nodes/n1": "tbody th",
    "#/automation": "td.what",
}


@pytest.fixture(scope="module")
def jobs(node: NodeProcess) -> Iterator[dict[str, str]]:
    """Jobs with markup in every free-text field, log, error, result and progress. Also an alert, a mark and a
    schedule."""
    says = json.dumps({MARKUP: [MARKUP], f"{SCRIPT}loss": 1, f"{MARKUP}s": [1, 2]}).replace("'", "'\\''")
    body = {"name": MARKUP, "env": {"SHOWN": MARKUP}, "params": {"p": MARKUP}}
    commands = {
        "completed": ["sh", "-c", f"echo '{SCRIPT}{IMAGE}'; echo '{says}' > $P2P_JOB_DIR/result.json", "0"],
        "failed": ["sh", "-c", f"echo '{SCRIPT}{IMAGE}' >&2; exit 3", MARKUP],
        "running": ["sh", "-c", f"echo '{says}' > $P2P_JOB_DIR/progress.json; exec sleep 600", MARKUP],
    }
    ids = {state: node.submit(**body, command=command, max_attempts=1) for state, command in commands.items()}
    ids["cancelled"] = node.submit(**body, command=["true"], unique_key=MARKUP, requires={"gpus": 1})
    alert = {"name": f"alert {MARKUP}"[:100], "message": MARKUP, "severity": "critical"}
    schedule = {"name": "marked-up", "cron": "0 0 29 2 *", "job": {"command": ["echo", MARKUP]}}
    for path, told in (
        (f"/jobs/{ids['cancelled']}/cancel", {"reason": MARKUP}),
        ("/alerts", alert),
        ("/nodes/n1/cordon", {"reason": MARKUP}),
        ("/nodes/n1/uncordon", {"reason": MARKUP}),
        ("/schedules", schedule),
    ):
        assert node.request("POST", path, told)[0] == 200, path
    for state, job in ids.items():
        node.wait_for(job, state)
    yield ids
    node.request("POST", f"/jobs/{ids['running']}/cancel")
    node.request("POST", "/alerts/clear", {"name": alert["name"]})
    node.request("DELETE", "/schedules/marked-up")


def only_ours(page: Page) -> None:
    """Asserts that no script, image or event handler was created from data."""
    assert page.evaluate(
        """[...document.scripts].every((script) => script.src.startsWith(location.origin + '/dashboard/'))
          && [...document.images].every((image) => image.closest('.brand'))
          && [...document.querySelectorAll('*')].every((e) => ![...e.attributes].some((a) => /^on/.test(a.name)))
          && ran.length === 0"""
    )


def test_markup_in_names_stays_text_on_every_page(tab: Watched, jobs: dict[str, str]) -> None:
    for where, place in SHOWN.items():
        page = tab.go(where)
        expect(page.locator(place).filter(has_text=SCRIPT).filter(has_text=IMAGE).first).to_be_visible()
        only_ours(page)
    expect(tab.go("#/jobs").locator("td.metric").filter(has_text="<script>").first).to_be_visible()
    only_ours(page)


def test_markup_in_a_job_stays_text_in_every_state(tab: Watched, jobs: dict[str, str]) -> None:
    page = tab.page

    def look(state: str) -> None:
        tab.go(f"#/jobs/{jobs[state]}")
        expect(page.locator("h1")).to_have_text(MARKUP)
        expect(page.locator(".facts-list")).to_contain_text(f"SHOWN={MARKUP}")

    look("completed")
    expect(page.get_by_label("stdout", exact=True)).to_contain_text(f"{SCRIPT}{IMAGE}")
    expect(turn_to(page, "Details").get_by_role("region", name="Result", exact=True)).to_contain_text(SCRIPT)
    only_ours(page)
    look("failed")
    expect(page.get_by_role("region", name="Error")).to_contain_text(SCRIPT)
    expect(page.get_by_label("stderr", exact=True)).to_contain_text(IMAGE)
    only_ours(page)
    look("running")
    expect(turn_to(page, "Details").get_by_role("region", name="Progress", exact=True)).to_contain_text(IMAGE)
    only_ours(page)
    look("cancelled")
    expect(page.locator(".story")).to_contain_text(SCRIPT)
    expect(page.locator(".note").first).to_contain_text(f"Reason: {MARKUP}")
    expect(page.locator(".facts-list")).to_contain_text("Unique key")
    only_ours(page)


def test_markup_in_the_address_and_the_search_stays_text(tab: Watched) -> None:
    page = tab.go(f"#/nodes/{IMAGE}")
    expect(page.locator("h1")).to_have_text(IMAGE)
    only_ours(page)
    tab.go(f"#/jobs?group={SCRIPT}&q={IMAGE}")
    expect(page.get_by_label("Search the jobs")).to_have_value(IMAGE)
    only_ours(page)


def test_content_security_policy_blocks_injected_markup(tab: Watched) -> None:
    """The second line of defence, in case a script ever inserts markup."""
    page = tab.go("#/nothing", allowed=re.compile("Content Security Policy|This document requires 'Trusted"))
    put = """(html) => {
      const place = document.body.appendChild(document.createElement("div"));
      try { place.innerHTML = html; return 'taken'; } catch (error) { return error.name; }
    }"""
    inline = """() => { const s = document.createElement('script'); try { s.textContent = 'ran.push(3)'; } catch {}
        document.body.append(s); }"""
    handler = """() => {
      try { document.body.setAttribute('onclick', 'ran.push(4)'); } catch {}
      document.body.click();
      document.body.removeAttribute('onclick');
    }"""
    # evaluate() runs in the page's own world, where its policy holds.
    assert page.evaluate(put, IMAGE) == "TypeError"
    page.evaluate(inline)
    page.evaluate(handler)
    assert page.evaluate("ran") == []
    assert page.evaluate("violations.length") >= 2
    page.evaluate("violations.length = 0")
