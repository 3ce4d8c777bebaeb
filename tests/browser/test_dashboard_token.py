"""The page prompts for the cluster token when needed, keeps it in the tab, and sends it only to its node."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest
from playwright.sync_api import Page, Request, expect

from tests.browser.conftest import REFUSED, Watched, hide
from tests.browser.test_dashboard_actions import answer, state_of
from tests.support.nodes import NodeProcess

Watch = Callable[..., Watched]
TOKEN = "correct-horse-battery-staple"


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node with a token, which listens on every address of this machine."""
    folder = tmp_path_factory.mktemp("guarded")
    secret = folder / "token"
    secret.write_text(TOKEN)
    secret.chmod(0o600)
    node = NodeProcess(folder, ["--no-populate", "--auth-token-file", str(secret)])
    node.token = TOKEN
    with node:
        yield node


def kept(page: Page) -> list[str]:
    """Returns the page's session storage, local storage, cookies and URL."""
    told = "[JSON.stringify({...sessionStorage}), JSON.stringify({...localStorage}), document.cookie, location.href]"
    return [str(text) for text in page.evaluate(told)]


def test_action_prompts_for_the_token_and_fails_without_the_right_one(watch: Watch, guarded: NodeProcess) -> None:
    job = guarded.submit(command=["sleep", "600"], requires={"cpus": 0.1})
    guarded.wait_for(job, "running")
    page = watch(guarded, f"#/jobs/{job}", allowed=REFUSED).page
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url))
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Cancel").click()
    answer(page, "Cancel")
    expect(dialog).to_contain_text("this needs the cluster's token")
    page.keyboard.press("Escape")
    expect(page.locator(".toast.bad")).to_contain_text("Not done: Authorization: this needs the cluster's token")

    page.get_by_role("button", name="Cancel").click()
    answer(page, "Cancel")
    answer(page, "Use token", Token="not the right one")
    expect(dialog).to_contain_text("That token was rejected")
    assert state_of(guarded, job) == "running"
    answer(page, "Use token", Token=TOKEN)
    expect(page.locator(".badges")).to_have_text("cancelled")
    session, local, cookie, url = kept(page)
    assert TOKEN in session
    assert TOKEN not in local + cookie + url + "".join(urls)
    page.get_by_role("button", name="A token is in use").click()
    answer(page, "Forget token")
    assert TOKEN not in "".join(kept(page))


def test_the_files_of_a_job_need_the_token_on_the_same_machine_too(watch: Watch, guarded: NodeProcess) -> None:
    job = guarded.submit(command=["sh", "-c", "printf weights > $P2P_OUTPUT_DIR/model.pt"])
    guarded.wait_for(job, "completed")
    page = watch(guarded, f"#/jobs/{job}", allowed=REFUSED).page
    files = page.get_by_role("region", name="Files", exact=True)
    expect(files).to_contain_text("requires the cluster's token")
    expect(page.get_by_role("dialog")).to_have_count(0)  # opening the page does not prompt
    files.get_by_role("button", name="Show files").click()
    answer(page, "Use token", Token=TOKEN)
    with page.expect_download() as saved:
        files.get_by_role("button", name="Download model.pt").click()
    assert saved.value.suggested_filename == "model.pt"
    assert Path(saved.value.path()).read_text() == "weights"


def outer_address() -> str:
    """Returns a non-loopback address of this machine."""
    for addresses in psutil.net_if_addrs().values():
        for one in addresses:
            if one.family.name == "AF_INET" and not one.address.startswith("127."):
                return str(one.address)
    pytest.skip("this machine has a loopback address only")


def test_remote_page_loads_but_its_data_needs_the_token(watch: Watch, guarded: NodeProcess) -> None:
    away = NodeProcess(guarded.folder, host=outer_address())
    away.port = guarded.port
    assert away.request("GET", "/nodes")[0] == 401
    page = watch(away, "#/nodes/n1", allowed=REFUSED).page
    dialog, facts, banner = page.get_by_role("dialog"), page.locator("#facts"), page.locator("[data-banner=token]")
    expect(dialog).to_have_count(1)

    # Switching tabs during the prompt must not open a second event stream.
    listening: list[Request] = []
    page.on("request", lambda asked: listening.append(asked) if "/events" in asked.url else None)
    hide(page, True)
    hide(page, False)
    answer(page, "Use token", Token=TOKEN)
    expect(facts).to_contain_text("events live")
    with page.expect_response("**/status?brief=1"):
        pass
    assert len([asked for asked in listening if "authorization" in asked.headers]) == 1

    page.get_by_role("button", name="Cordon").click()
    answer(page, "Cordon")
    expect(page.locator(".badges")).to_contain_text("cordoned")

    # After the prompt is dismissed, a banner appears and the prompt does not return.
    page.get_by_role("button", name="A token is in use").click()
    answer(page, "Forget token")
    expect(dialog).to_contain_text("this needs the cluster's token")
    page.keyboard.press("Escape")
    expect(banner).to_be_visible()
    with page.expect_response("**/status?brief=1"):
        pass
    expect(dialog).to_have_count(0)
    page.get_by_role("button", name="Enter a token").click()
    answer(page, "Use token", Token=TOKEN)
    expect(banner).to_have_count(0)
