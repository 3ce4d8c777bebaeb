"""Opens pages of the dashboard in headless Chromium, each with an empty cache."""

from __future__ import annotations

import json
import shutil
import time
from contextlib import ExitStack, closing
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from playwright import sync_api

# Lets Chromium run where it cannot create a sandbox, and disables its background traffic.
ARGUMENTS = ["--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-sync"]
STREAMS = ("/events", "follow=", "wait=")  # requests that stay open
QUIET_MS = 400
PATIENCE_SECONDS = 120.0


class Visit(NamedTuple):
    cpu_seconds: float  # of the page's main thread
    heap_mb: float
    errors: list[str]


class Browser(ExitStack):
    """Starts Chromium at the first visit."""

    @cached_property
    def _chromium(self) -> sync_api.Browser:
        from playwright.sync_api import sync_playwright  # the other rows work without it

        program = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
        chromium = self.enter_context(sync_playwright()).chromium
        return self.enter_context(closing(chromium.launch(executable_path=program, args=ARGUMENTS)))

    def visit(self, url: str, token: str | None) -> Visit:
        """Loads a page until its requests have been answered."""
        with closing(self._chromium.new_context(viewport={"width": 1440, "height": 900})) as context:
            page = context.new_page()
            if token:
                page.add_init_script(f"sessionStorage.setItem('p2p-token', {json.dumps(token)})")
            session = context.new_cdp_session(page)
            session.send("Performance.enable", {"timeDomain": "threadTicks"})
            errors = _load(page, url)
            metrics = {metric["name"]: metric["value"] for metric in session.send("Performance.getMetrics")["metrics"]}
        return Visit(metrics["TaskDuration"], metrics["JSHeapTotalSize"] / (1 << 20), errors)


def _load(page: sync_api.Page, url: str) -> list[str]:
    """Returns the page's errors. Its polls do not prolong the wait, because each address counts once."""
    is_answered: dict[str, bool] = {}
    errors: list[str] = []

    def started(request: sync_api.Request) -> None:
        is_answered.setdefault(request.url, any(stream in request.url for stream in STREAMS))

    def finished(request: sync_api.Request) -> None:
        is_answered[request.url] = True

    def check(response: sync_api.Response) -> None:
        if response.status >= 400:
            errors.append(f"{response.status} for {response.url}")

    page.on("request", started)
    page.on("requestfinished", finished)
    page.on("requestfailed", finished)
    page.on("response", check)
    page.on("pageerror", lambda error: errors.append(error.message))
    page.goto(url, timeout=0)
    deadline, seen = time.monotonic() + PATIENCE_SECONDS, 0
    while seen < len(is_answered) or not all(is_answered.values()):
        if time.monotonic() > deadline:
            return [f"still loading after {PATIENCE_SECONDS:.0f} s"]
        seen = len(is_answered) if all(is_answered.values()) else 0
        page.wait_for_timeout(QUIET_MS)
    return errors
