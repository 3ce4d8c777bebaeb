"""The page prompts for a token when needed, sends it only to its node, and offers what its holder may do."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest
from playwright.sync_api import Page, Request, expect

from tests.browser.conftest import MARKUP, REFUSED, Watched, hide
from tests.browser.test_dashboard_actions import answer
from tests.support.cli import begin
from tests.support.nodes import NodeProcess

Watch = Callable[..., Watched]
TOKEN = "correct-horse-battery-staple-of-tests"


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


def test_page_of_a_job_prompts_for_the_token_on_the_same_machine_too(watch: Watch, guarded: NodeProcess) -> None:
    job = guarded.submit(command=["sleep", "600"], requires={"cpus": 0.1})
    guarded.wait_for(job, "running")
    page = watch(guarded, f"#/jobs/{job}", allowed=REFUSED).page
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url))
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("This needs a token")
    expect(dialog).not_to_contain_text("not encrypted")
    answer(page, "Sign in", Token="not the right one")
    expect(dialog).to_contain_text("That token was rejected")
    answer(page, "Sign in", Token=TOKEN)
    page.get_by_role("button", name="Cancel").click()
    answer(page, "Cancel")
    expect(page.locator(".badges")).to_have_text("cancelled")
    session, local, cookie, url = kept(page)
    assert TOKEN in session
    assert TOKEN not in local + cookie + url + "".join(urls)
    page.get_by_role("button", name="cluster token · admin").click()
    with page.expect_event("load"):
        answer(page, "Sign out")
    assert TOKEN not in "".join(kept(page))


def test_files_of_a_job_are_downloaded_with_the_token(watch: Watch, guarded: NodeProcess) -> None:
    job = guarded.submit(command=["sh", "-c", "printf weights > $P2P_OUTPUT_DIR/model.pt"])
    guarded.wait_for(job, "completed")
    page = watch(guarded, f"#/jobs/{job}", allowed=REFUSED).page
    answer(page, "Sign in", Token=TOKEN)
    with page.expect_download() as saved:
        page.get_by_role("region", name="Files", exact=True).get_by_role("button", name="Download model.pt").click()
    assert saved.value.suggested_filename == "model.pt"
    assert Path(saved.value.path()).read_text() == "weights"


def outer_address() -> str:
    """Returns a non-loopback address of this machine."""
    for addresses in psutil.net_if_addrs().values():
        for address in addresses:
            if address.family.name == "AF_INET" and not address.address.startswith("127."):
                return str(address.address)
    pytest.skip("this machine has a loopback address only")


def test_remote_page_loads_but_its_data_needs_the_token(watch: Watch, guarded: NodeProcess) -> None:
    away = NodeProcess(guarded.folder, host=outer_address())
    away.port = guarded.port
    assert away.request("GET", "/nodes")[0] == 401
    page = watch(away, "#/nodes/n1", allowed=REFUSED).page
    dialog, status, banner = page.get_by_role("dialog"), page.locator("#status"), page.locator("[data-banner=token]")
    expect(dialog).to_contain_text(f"not encrypted. Anyone on the network path to {away.address} can read")

    # Switching tabs during the prompt must not open a second event stream.
    listening: list[Request] = []
    page.on("request", lambda asked: listening.append(asked) if "/events" in asked.url else None)
    hide(page, True)
    hide(page, False)
    answer(page, "Sign in", Token=TOKEN)
    expect(status).to_have_text("live")
    with page.expect_response("**/status?brief=1"):
        pass
    assert len([asked for asked in listening if "authorization" in asked.headers]) == 1

    page.get_by_role("button", name="Cordon").click()
    answer(page, "Cordon")
    expect(page.locator(".badges")).to_contain_text("cordoned")

    # After the prompt is dismissed, a banner appears and the prompt does not return.
    page.get_by_role("button", name="cluster token · admin").click()
    answer(page, "Sign out")
    expect(dialog).to_contain_text("This needs a token")
    page.keyboard.press("Escape")
    expect(banner).to_be_visible()
    expect(page.locator("main")).to_be_hidden()
    with page.expect_response("**/status?brief=1"):
        pass
    expect(dialog).to_have_count(0)
    page.get_by_role("button", name="Sign in").click()
    answer(page, "Sign in", Token=TOKEN)
    expect(banner).to_have_count(0)


def add_user(node: NodeProcess, name: str, role: str) -> str:
    return str(node.request("POST", "/users", {"name": name, "role": role})[1]["token"])


def test_member_starts_at_their_jobs_and_can_change_only_those(watch: Watch, guarded: NodeProcess) -> None:
    token = add_user(guarded, "ann", "member")
    assert guarded.request("POST", "/quotas", {"user": "ann", "jobs": 1})[0] == 200
    assert guarded.request("POST", "/nodes/n1/uncordon", {})[0] == 200
    guarded.wait_for(guarded.submit(command=["sleep", "600"], user="ann", requires={"cpus": 0.1}), "running")
    own = guarded.submit(command=["true"], user="ann", name="held", requires={"cpus": 0.1})
    other = guarded.submit(command=["true"], user=MARKUP, name="not-hers", not_before="+1h")
    watched = watch(guarded, "", allowed=REFUSED)
    page = watched.page
    main, dialog, cancel = page.locator("main"), page.get_by_role("dialog"), page.get_by_role("button", name="Cancel")
    answer(page, "Sign in", Token=token)
    expect(page.locator("#token")).to_have_text("ann · member")
    expect(page.locator("h1")).to_have_text("My trainings")
    expect(page.get_by_role("listitem").filter(has_text="held")).to_contain_text("waits for quota")
    expect(main).not_to_contain_text("not-hers")
    page.get_by_role("link", name="Everyone's").click()
    expect(main).to_contain_text("not-hers")
    expect(watched.go("#/mine").get_by_role("row").filter(has_text="held")).to_contain_text("waits for quota")
    expect(main).not_to_contain_text("not-hers")

    watched.go("#/jobs").get_by_role("link", name=MARKUP).click()
    expect(page.get_by_label("User")).to_have_value(MARKUP)
    expect(main).not_to_contain_text("held")
    watched.go(f"#/jobs/{other}")
    expect(cancel).to_be_disabled()
    cancel.press("Enter")
    expect(page.locator(".toast.bad")).to_contain_text(f"Only its owner, {MARKUP}, or an admin may do this.")
    expect(dialog).to_have_count(0)
    drain = watched.go("#/nodes/n1").get_by_role("button", name="Drain")
    expect(drain).to_have_attribute("title", "This needs the role admin, and you have the role member.")

    # Her role changes while the confirmation is open.
    watched.go(f"#/jobs/{own}")
    cancel.click()
    assert guarded.request("POST", "/users/ann", {"role": "viewer"})[0] == 200
    answer(page, "Cancel")
    expect(page.locator("#toasts")).to_contain_text("Not allowed: this needs the role member")
    expect(page.locator("#token")).to_have_text("ann · viewer")
    expect(cancel).to_be_disabled()
    expect(watched.go("#/").get_by_role("region", name="Waiting")).to_contain_text("not-hers")  # viewers submit nothing

    assert guarded.request("DELETE", "/users/ann/tokens")[0] == 200
    expect(dialog).to_contain_text("the token was revoked")
    assert token not in "".join(kept(page))


def test_link_from_p2pctl_signs_in_without_giving_the_browser_the_token(watch: Watch, guarded: NodeProcess) -> None:
    token = add_user(guarded, "bob", "admin")
    job = guarded.submit(command=["true"], not_before="+1h")
    with begin("cluster", "dashboard", via=guarded, more={"RINGRIFT_CLUSTER_AUTH_TOKEN": token}) as relay:
        try:
            watched = watch(guarded, None)
            watched.load(relay.stdout.readline().decode().strip())
            page = watched.page
            expect(page.locator("#token")).to_have_text("bob · admin")
            expect(page.locator("#status")).to_have_text("live")
            expect(page.locator("h1")).to_have_text("My trainings")
            assert page.url.endswith("/dashboard")
            page.goto(f"{page.url}#/jobs/{job}")
            page.get_by_role("button", name="Cancel").click()
            answer(page, "Cancel")
            expect(page.locator(".badges")).to_have_text("cancelled")
            assert token not in "".join(kept(page))
        finally:
            relay.kill()


def test_cluster_without_a_token_shows_no_users(tab: Watched) -> None:
    page = tab.go("#/jobs")
    expect(page.locator("#status")).to_have_text("live")
    expect(page.locator("#token")).to_have_text("Token")
    expect(page.get_by_role("columnheader", name="State")).to_be_visible()
    expect(page.locator(".user:visible")).to_have_count(0)
