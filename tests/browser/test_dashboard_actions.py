"""The dashboard's actions, each performed by clicking and then verified on the node."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, Request, expect

from tests.browser.conftest import REFUSED, Watched
from tests.support.nodes import NodeProcess, wait_until


def answer(page: Page, confirm: str, **fields: str) -> None:
    """Fills in the dialog that is open, and confirms it."""
    dialog = page.get_by_role("dialog")
    for label, text in fields.items():
        dialog.get_by_label(label).fill(text)
    dialog.get_by_role("button", name=confirm, exact=True).click()


def state_of(node: NodeProcess, job: str) -> str:
    return str(node.job(job)["state"])


ON_TOP = """words => {
  const {left, top} = words.getBoundingClientRect();
  return words.contains(document.elementFromPoint(left + 9, top + 9));
}"""


@pytest.fixture
def sleeper(node: NodeProcess) -> Iterator[str]:
    job = node.submit(command=["sleep", "600"], requires={"cpus": 1})
    node.wait_for(job, "running")
    yield job
    node.request("POST", f"/jobs/{job}/cancel")


def test_cancel_release_and_retry_of_a_job(tab: Watched, node: NodeProcess, sleeper: str) -> None:
    page = tab.go(f"#/jobs/{sleeper}")
    sent: list[Request] = []
    page.on("request", lambda request: sent.append(request) if request.method == "POST" else None)
    page.get_by_role("button", name="Release").click()
    answer(page, "Release", Reason="another place <b>")
    wait_until(lambda: node.job(sleeper)["attempt"] == 2)
    expect(page.locator(".story")).to_contain_text("another place <b>")
    page.get_by_role("button", name="Cancel").click()
    answer(page, "Cancel", Reason="enough")
    expect(page.locator(".badges")).to_have_text("cancelled")
    assert state_of(node, sleeper) == "cancelled"
    assert node.job(sleeper)["history"][-1]["reason"] == "enough"
    page.get_by_role("button", name="Retry").click()
    answer(page, "Retry")
    expect(page.locator(".story")).to_contain_text("attempt 3")
    assert [request.headers["content-type"] for request in sent] == ["application/json"] * 3
    keys = [request.headers["idempotency-key"] for request in sent]
    assert len(set(keys)) == 3
    assert all(re.fullmatch("[0-9a-f]{32}", key) for key in keys)


def test_unconfirmed_action_is_not_sent_and_rejection_shows_the_nodes_error(
    tab: Watched, node: NodeProcess, sleeper: str
) -> None:
    page = tab.go(f"#/jobs/{sleeper}", allowed=REFUSED)
    page.get_by_role("button", name="Cancel").click()
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(page.get_by_role("button", name="Cancel")).to_be_focused()
    page.get_by_role("button", name="Cancel").click()
    expect(page.get_by_role("dialog").get_by_label("Reason (optional)")).to_be_empty()
    page.get_by_role("dialog").get_by_role("button", name="Back").click()
    assert state_of(node, sleeper) == "running"

    page.get_by_role("button", name="Release").click()
    node.request("POST", f"/jobs/{sleeper}/cancel")
    node.wait_for(sleeper, "cancelled")
    answer(page, "Release")
    expect(page.locator(".toast.bad")).to_contain_text("Not done: ")
    expect(page.locator(".toast.bad")).to_contain_text("cancelled")


def test_drain_and_cordon_of_a_node_with_a_reason(tab: Watched, node: NodeProcess) -> None:
    def marks() -> dict[str, object]:
        shown: dict[str, object] = node.request("GET", "/nodes")[1]["nodes"]["n1"]
        return shown

    page = tab.go("#/nodes/n1")
    page.get_by_role("button", name="Drain").click()
    page.get_by_role("dialog").get_by_label("Deadline in minutes").fill("90")
    answer(page, "Drain", Reason="a new <i>fan</i>")
    expect(page.locator(".note")).to_contain_text("“a new <i>fan</i>”")
    expect(page.locator(".badges")).to_contain_text("drained")
    assert (marks()["draining"], marks()["mark_reason"]) == (True, "a new <i>fan</i>")
    assert marks()["drain_deadline"] is not None
    page.get_by_role("button", name="Undrain").click()
    answer(page, "Undrain")
    expect(page.locator(".badges")).to_contain_text("alive")
    page.get_by_role("button", name="Cordon").click()
    answer(page, "Cordon")
    expect(page.locator(".badges")).to_contain_text("cordoned")
    assert marks()["cordoned"] is True
    page.get_by_role("button", name="Uncordon").click()
    answer(page, "Uncordon")
    expect(page.locator(".badges")).to_contain_text("alive")
    assert (marks()["cordoned"], marks()["draining"]) == (False, False)


def test_queue_actions_populate_retry_failed_release_stuck_and_clear(tab: Watched, node: NodeProcess) -> None:
    failed = node.submit(command=["false"], max_attempts=1, group="retry-me", requires={"cpus": 0.1})
    node.wait_for(failed, "failed")
    node.request("POST", "/nodes/n1/cordon")  # the populator's jobs would run for minutes
    page = tab.go("#/queue")
    toast = page.locator(".toast").last
    page.get_by_role("button", name="Retry failed").click()
    answer(page, "Retry failed", **{"Only of this group": "retry-me"})
    expect(toast).to_contain_text("1 job retried.")
    assert not toast.evaluate(ON_TOP), "the toast intercepts clicks meant for the page"
    assert state_of(node, failed) == "pending"
    page.get_by_role("button", name="Release stuck").click()
    answer(page, "Release stuck")
    expect(toast).to_contain_text("0 jobs released.")
    page.get_by_role("button", name="Populate").click()
    page.get_by_role("dialog").get_by_role("checkbox").check()
    answer(page, "Populate")
    expect(toast).to_contain_text(re.compile(r"[1-9]\d* jobs added\."))
    page.get_by_role("button", name="Clear…").click()
    clear = page.get_by_role("dialog").get_by_role("button", name="Clear")
    expect(clear).to_be_disabled()
    page.get_by_label("Type clear to confirm").fill("clea")
    expect(clear).to_be_disabled()
    page.get_by_label("Type clear to confirm").fill("clear")
    clear.click()
    expect(toast).to_contain_text(re.compile(r"[1-9]\d* jobs cancelled\."))
    assert state_of(node, failed) == "cancelled"
    node.request("POST", "/nodes/n1/uncordon")


def test_running_array_offers_no_release_because_the_node_would_reject_it(tab: Watched, node: NodeProcess) -> None:
    array = node.submit(command=["sleep", "600"], array=1)
    try:
        node.wait_for(array, "running")
        assert node.request("POST", f"/jobs/{array}/release")[0] >= 400
        expect(tab.go(f"#/jobs/{array}").locator(".actions button")).to_have_text(["Cancel"])
    finally:
        node.request("POST", f"/jobs/{array}/cancel")
