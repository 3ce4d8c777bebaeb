"""One Chromium for all browser tests, and pages that fail their test on any console error."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, ConsoleMessage, Page, Request, ViewportSize, expect, sync_playwright

from tests.support.nodes import NodeProcess, node_offering, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs

SCRIPT = "<script>ran.push(1)</script>"
IMAGE = "<img src=x onerror=ran.push(2)>"
MARKUP = f"{SCRIPT}{IMAGE}\"'&amp;"
SIZE: ViewportSize = {"width": 1280, "height": 900}

ARGUMENTS = [
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
WATCH = """
window.violations = [];
window.ran = [];
document.addEventListener("securitypolicyviolation", (event) => violations.push(
  `${event.violatedDirective} ${event.blockedURI} ${event.sourceFile}:${event.lineNumber}`));
// A word about what was done goes after some seconds: here it stays, out of the way, for a test that comes late.
const { remove } = Element.prototype;
Element.prototype.remove = function () {
  const words = this.matches(".toast") && this.parentNode;
  if (!words || words.children.length > 4) remove.call(this);
  else words.style.pointerEvents = "none";
};
"""
# The browser logs every failed request to the console. Under load any node may briefly be unresponsive or leaderless,
# so those errors are allowed. A 4xx may be the page's fault, so a test that expects one must allow it.
NO_ANSWER = re.compile(r"Failed to load resource: (net::ERR_|the server responded with a status of 50[34])")
REFUSED = re.compile(r"Failed to load resource: the server responded with a status of 4\d\d")
# A job's page polls this route until it learns that the job has stopped. Every test allows the 409 of a late poll.
PORTS = re.compile(r"/jobs/[^/]+/ports(\?|$)")

expect.set_options(timeout=HUNG * 1000)


@dataclass(slots=True)
class Watched:
    """A page, and the errors that its browser has reported."""

    page: Page
    node: NodeProcess
    complaints: list[str] = field(default_factory=list)
    allowed: list[re.Pattern[str]] = field(default_factory=lambda: [NO_ANSWER])
    asking: set[Request] = field(default_factory=set)  # requests in flight

    def __post_init__(self) -> None:
        self.page.on("console", self._record)
        self.page.on("pageerror", lambda error: self.complaints.append(f"{error.name}: {error.stack}"))
        self.page.on("request", self.asking.add)
        for end in ("requestfinished", "requestfailed"):
            self.page.on(end, self.asking.discard)

    def _record(self, message: ConsoleMessage) -> None:
        job_is_not_running = "status of 409" in message.text and PORTS.search(message.location["url"])
        if message.type in ("error", "warning") and not job_is_not_running:
            self.complaints.append(message.text)

    def go(self, where: str, *, allowed: re.Pattern[str] | None = None) -> Page:
        """Navigates to a hash of the dashboard. Console errors that match `allowed` are ignored from now on."""
        if allowed is not None:
            self.allowed.append(allowed)
        if self.page.url.startswith(f"{self.node.url}/dashboard"):
            self.page.evaluate("where => void (location.hash = where)", where)
        else:
            self.load(f"{self.node.url}/dashboard{where}")
        return self.page

    def load(self, url: str | None = None) -> None:
        """Opens `url`, or reloads the page."""
        if url is None:
            self.page.reload()
        else:
            self.page.goto(url)

    def check(self) -> None:
        assert [line for line in self.complaints if not any(pattern.search(line) for pattern in self.allowed)] == []
        assert self.page.evaluate("window.violations") == [], "the Content-Security-Policy was broken"
        assert self.page.evaluate("window.ran") == [], "a script that came as data was run"

    def clean(self) -> None:
        """Resets the page for the next test."""
        self.page.unroute_all(behavior="ignoreErrors")  # a stubbed request may be in flight
        self.go("#/nothing")
        if self.page.viewport_size != SIZE:
            self.page.set_viewport_size(SIZE)
        if len(self.allowed) > 1:  # a request in flight may cause the allowed error again
            quiet(self)
        hide(self.page, False)
        self.page.evaluate(
            """() => {
              for (const dialog of document.querySelectorAll("dialog")) dialog.dispatchEvent(new Event("cancel"));
              document.getElementById("toasts").replaceChildren();
              window.violations.length = window.ran.length = 0;
            }"""
        )
        self.complaints.clear()
        self.allowed[1:] = []

    def ask_again(self) -> None:
        """Makes the page refresh all its data, as when the user returns to the tab."""
        hide(self.page, True)
        hide(self.page, False)


def quiet(watched: Watched) -> None:
    """Hides the tab, and waits until no request is in flight."""
    hide(watched.page, True)
    wait_until(lambda: watched.page.wait_for_timeout(20) or not watched.asking)


def later(watched: Watched, seconds: float) -> None:
    """Advances the page's fake clock. The tab is hidden meanwhile, because a request in flight would seem to have taken
    that long, and would time out or slow the polling down."""
    quiet(watched)
    watched.page.clock.fast_forward(round(seconds * 1000))
    hide(watched.page, False)


def hide(page: Page, hidden: bool) -> None:
    """Simulates hiding or showing the tab."""
    page.evaluate(
        """hidden => {
          Object.defineProperty(document, "hidden", {value: hidden, configurable: true});
          document.dispatchEvent(new Event("visibilitychange"));
        }""",
        hidden,
    )


def turn_to(page: Page, name: str) -> Page:
    """Opens a tab of a job's page."""
    page.get_by_role("tab", name=name).click()
    return page


def serious(page: Page) -> list[str]:
    """Returns the serious and critical accessibility violations that axe-core finds."""
    return [
        f"{rule['id']} at {[node['target'] for node in rule['nodes']][:3]}: {rule['nodes'][0]['failureSummary']}"
        for rule in Axe().run(page, options={"resultTypes": ["violations"]}).response["violations"]
        if rule["impact"] in ("serious", "critical")
    ]


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    # The headless shell is a third cheaper than the full browser.
    path = shutil.which("chromium-headless-shell") or needs("chromium")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=path, args=ARGUMENTS)
        yield browser
        browser.close()


def opened(browser: Browser, node: NodeProcess, **context: Any) -> Watched:
    made = browser.new_context(**{"viewport": SIZE, **context})
    made.set_default_timeout(HUNG * 1000)
    made.add_init_script(WATCH)
    return Watched(made.new_page(), node)


@pytest.fixture
def watch(browser: Browser) -> Iterator[Callable[..., Watched]]:
    """Opens a page of any node: ``watch(node)``. Prefer `tab`, because a new page costs ten times as much."""
    pages: list[Watched] = []

    def open_page(
        node: NodeProcess, where: str | None = "#/cluster", *, allowed: re.Pattern[str] | None = None, **context: Any
    ) -> Watched:
        watched = opened(browser, node, **context)
        pages.append(watched)
        watched.allowed += [allowed] if allowed is not None else []
        if where is not None:
            watched.go(where)
        return watched

    yield open_page
    try:
        for watched in pages:
            watched.check()
    finally:
        for watched in pages:
            watched.page.unroute_all(behavior="ignoreErrors")
            watched.page.context.close()


@pytest.fixture(scope="package")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node with labels and no GPU, shared by all files. Tests must leave no unfinished jobs or alerts behind."""
    offered = {"cpus": 16, "memory_mb": 8000, "gpus": [], "labels": {"zone": "<b>eu</b>", MARKUP: MARKUP}}
    with node_offering(tmp_path_factory.mktemp("node"), offered) as started:
        yield started


@pytest.fixture(scope="package")
def open_tab(browser: Browser, node: NodeProcess) -> Iterator[Watched]:
    watched = opened(browser, node)
    watched.page.clock.install()
    watched.go("#/nothing")
    yield watched
    watched.page.context.close()


@pytest.fixture
def tab(open_tab: Watched) -> Iterator[Watched]:
    """The shared page of `node`, which has a fake clock (`later`)."""
    yield open_tab
    try:
        open_tab.check()
    finally:
        open_tab.clean()
