"""Measures the dashboard's load time and running cost with 100,000 jobs and 1,000 members.

A real node has jobs in every state, and members from `bench.crowd`. Headless Chromium (Playwright) loads the page
repeatedly with an empty cache. *First paint* and *first contentful paint* come from the Paint Timing API. The jobs
table counts as filled at 50 rows. A *long task* blocks the page for over 50 ms (Long Tasks API). The node map is then
left open while jobs come and go, to measure its heap after garbage collection at the start and the end, its requests
and traffic, and the node's CPU time with and without it.

Usage: python -m bench.dashboard [--jobs N] [--members N] [--loads N] [--minutes N]
"""

from __future__ import annotations

import argparse
import itertools
import json
import random
import shutil
import statistics
import subprocess
import sys
import threading
import time
import urllib.request
from collections import Counter
from typing import Any

import psutil
from playwright.sync_api import Browser, Page, sync_playwright

from bench.harness import BenchNode, node, report

BATCH = 1_000
ROWS = 50
ASKED = (
    "/status?brief=1", "/work_queue_status", "/nodes", "/alerts",
    "/work_queue/history?minutes=60", "/work_queue/reasons",
)  # fmt: skip
CPU_SECONDS = 20.0
CHURN_PER_SECOND = 10
# Lets Chromium run where it cannot create a sandbox, and disables its background traffic.
ARGUMENTS = ["--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-sync"]
WATCH = """
window.seen = {long: [], filled: null, mapped: null};
new PerformanceObserver((list) => { for (const one of list.getEntries()) seen.long.push(Math.round(one.duration)); })
  .observe({type: "longtask", buffered: true});
new MutationObserver(() => {
  if (seen.filled === null && document.querySelectorAll("main tbody tr").length >= %d) seen.filled = performance.now();
  if (seen.mapped === null && document.querySelectorAll("main a.tile").length >= %d) seen.mapped = performance.now();
}).observe(document, {childList: true, subtree: true});
"""


def ask(url: str, path: str, body: Any = None) -> Any:
    """JSON of a request that must succeed."""
    raw = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url + path, raw, {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=60) as answer:
        return json.load(answer)


class Work:
    """Submits jobs, and simulates the workers that run them."""

    def __init__(self, url: str) -> None:
        self._url, self._draw, self._n = url, random.Random(3), itertools.count()

    def submit(self, count: int) -> None:
        for _ in range(count // BATCH or 1):
            jobs = [self._job() for _ in range(min(count, BATCH))]
            ask(self._url, "/jobs", {"jobs": jobs})

    def _job(self) -> dict[str, Any]:
        n, game = next(self._n), self._draw.choice(["hex5", "hex7", "go9"])
        return {
            "command": ["python", "-m", "trainer.selfplay", "--board", game, "--seed", str(n), "--out", f"run-{n}"],
            "name": f"self-play {game} #{n}",
            "group": self._draw.choice(["red", "green", "blue"]),
            "priority": self._draw.choice([40, 50, 60]),
            "requires": {"cpus": 0},
            "max_attempts": 1,
            "retry_backoff_seconds": 0,
        }

    def do(self, count: int, *, leave: float = 0.0) -> None:
        """Claims `count` jobs, leaves the fraction `leave` running and finishes the rest. One in twenty fails."""
        while count > 0:
            worker = f"gpu-box-{self._draw.randrange(900):04}"
            claim = {"worker": worker, "resources": {"cpus": 1}, "max_jobs": min(count, 500), "wait_seconds": 2}
            jobs = ask(self._url, "/worker/claim", claim)["jobs"]
            if not jobs:
                return
            count -= len(jobs)
            items = [{"id": job["id"], "attempt": job["attempt"], "worker": worker} for job in jobs]
            split = int(len(items) * (1 - leave))
            bad, good = items[: split // 20], items[split // 20 : split]
            if good:
                ask(self._url, "/worker/complete", {"items": [{**item, "result": {"elo": 1500}} for item in good]})
            for item in bad:
                error = {"error": "exit 1: CUDA error: device-side assert triggered", "exit_code": 1}
                ask(self._url, "/worker/fail", {**item, **error})

    def churn(self, stop: threading.Event) -> None:
        """Submits and finishes a few jobs per second until `stop` is set."""
        while not stop.wait(1.0):
            self.submit(CHURN_PER_SECOND)
            self.do(CHURN_PER_SECOND)


def fill(url: str, jobs: int) -> dict[str, int]:
    """Creates `jobs` jobs in all states, and returns the count per state."""
    work = Work(url)
    work.submit(jobs)
    work.do(int(jobs * 0.6))
    work.do(min(jobs // 50, 2_000), leave=1.0)
    listed = ask(url, "/jobs?state=pending&limit=200")["jobs"]
    for job in listed:
        ask(url, f"/jobs/{job['id']}/cancel", {})
    states: dict[str, int] = ask(url, "/work_queue_status")["by_state"]
    return states


def gather(url: str, members: int, crowd: subprocess.Popen[str]) -> None:
    """Waits until the node knows all members and their capabilities."""
    assert crowd.stdout is not None
    if crowd.stdout.readline().strip() != "joined":
        raise SystemExit("the members could not join")
    while True:
        rows = ask(url, "/nodes")["nodes"].values()
        if len(rows) == members and sum(row["resources"] is not None for row in rows) >= members - 2:
            return
        time.sleep(1.0)


def load(browser: Browser, url: str, where: str, what: str) -> dict[str, Any]:
    """One visit to a page of the dashboard, with an empty cache, until `what` is there. Times in milliseconds."""
    context = browser.new_context(viewport={"width": 1440, "height": 900})
    try:
        page = context.new_page()
        page.add_init_script(WATCH % (ROWS, 500))
        counted = _count(page)
        page.goto(f"{url}/dashboard{where}")
        _wait(page, what)
        paints = page.evaluate(
            "Object.fromEntries(performance.getEntriesByType('paint').map((paint) => [paint.name, paint.startTime]))"
        )
        seen = page.evaluate("seen")
        return {
            "first_paint": paints["first-paint"],
            "first_contentful_paint": paints["first-contentful-paint"],
            "there": seen[what],
            "longest_task": max(seen["long"], default=0),
            "kilobytes": counted["bytes"] / 1024,
        }
    finally:
        context.close()


def _wait(page: Page, what: str) -> None:
    """Polls, because the page's content security policy forbids the eval that `wait_for_function` uses."""
    until = time.monotonic() + 60
    while page.evaluate(f"seen.{what}") is None:
        if time.monotonic() > until:
            raise SystemExit(f"the page did not load within a minute: {what}")
        page.wait_for_timeout(20)


def _count(page: Page) -> Counter[str]:
    """Returns a live count of the page's requests and transferred bytes."""
    counted: Counter[str] = Counter()
    session = page.context.new_cdp_session(page)
    session.send("Network.enable")

    def received(told: dict[str, Any]) -> None:
        counted["bytes"] += told.get("encodedDataLength", 0) or 0

    def asked(told: dict[str, Any]) -> None:
        counted["requests"] += 1
        counted[told["request"]["url"].partition("://")[2].partition("/")[2].partition("?")[0]] += 1

    session.on("Network.dataReceived", received)
    session.on("Network.requestWillBeSent", asked)
    return counted


def heap_mb(page: Page) -> float:
    """The page's heap size after garbage collection."""
    session = page.context.new_cdp_session(page)
    session.send("HeapProfiler.collectGarbage")
    used = session.send("Runtime.getHeapUsage")["usedSize"]
    session.detach()
    return float(used) / (1 << 20)


def cpu_percent(process: psutil.Process, page: Page | None, seconds: float) -> float:
    """The process's CPU use over `seconds`, in percent of one core."""
    before, began = process.cpu_times(), time.monotonic()
    if page is None:
        time.sleep(seconds)
    else:
        page.wait_for_timeout(seconds * 1000)  # its events are handled meanwhile
    after, took = process.cpu_times(), time.monotonic() - began
    return 100 * (after.user + after.system - before.user - before.system) / took


def cost_ms(url: str, process: psutil.Process, path: str, times: int = 40) -> float:
    """The node's CPU time for one request to `path`. An open page costs less than the noise in the node's total CPU
    use, so the requests are measured separately."""
    request = urllib.request.Request(url + path, headers={"Accept-Encoding": "gzip"})
    before, began = process.cpu_times(), time.monotonic()
    for _ in range(times):
        with urllib.request.urlopen(request, timeout=60) as answer:
            answer.read()
    between, took = process.cpu_times(), time.monotonic() - began
    time.sleep(took)
    after = process.cpu_times()
    busy = between.user + between.system - before.user - before.system
    return round(1000 * (busy - (after.user + after.system - between.user - between.system)) / times, 1)


def stay(browser: Browser, running: BenchNode, minutes: float) -> dict[str, Any]:
    """One page left open on the map of all nodes."""
    process = psutil.Process(running.pid)
    without = cpu_percent(process, None, CPU_SECONDS)
    page = browser.new_context(viewport={"width": 1440, "height": 900}).new_page()
    page.add_init_script(WATCH % (ROWS, 500))
    page.goto(f"{running.url}/dashboard#/cluster")
    _wait(page, "mapped")
    page.wait_for_timeout(5_000)
    first = heap_mb(page)
    page.evaluate("seen.long.length = 0")
    counted = _count(page)
    with_one = cpu_percent(process, page, 60 * minutes)
    told = page.evaluate("seen.long")
    last = heap_mb(page)
    page.context.close()
    paths = {path: round(n / minutes, 1) for path, n in counted.items() if path not in ("bytes", "requests")}
    costs = {at: cost_ms(running.url, process, at) for at in ASKED}
    return {
        "minutes": minutes,
        "node_cpu_percent_without": round(without, 1),
        "node_cpu_percent_with": round(with_one, 1),
        "requests_per_minute": round(counted["requests"] / minutes, 1),
        "by_path": paths,
        "megabytes_per_minute": round(counted["bytes"] / minutes / (1 << 20), 2),
        "heap_mb_first": round(first, 1),
        "heap_mb_last": round(last, 1),
        "node_ms_per_minute": round(sum(paths.get(at.partition("?")[0][1:], 0) * ms for at, ms in costs.items())),
        "node_ms_per_request": costs,
        "long_tasks_per_minute": round(len(told) / minutes, 1),
        "longest_task_ms": max(told, default=0),
    }


def middle(loads: list[dict[str, Any]]) -> dict[str, Any]:
    """The median of each figure, and the worst first paint."""
    told = {name: round(statistics.median(load[name] for load in loads), 1) for name in loads[0]}
    return {**told, "worst_first_paint": round(max(load["first_paint"] for load in loads), 1)}


def measure(running: BenchNode, asked: argparse.Namespace) -> dict[str, Any]:
    stop = threading.Event()
    churning = threading.Thread(target=Work(running.url).churn, args=(stop,))
    chromium = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=ARGUMENTS)
        churning.start()
        try:
            jobs = middle([load(browser, running.url, "#/jobs", "filled") for _ in range(asked.loads)])
            nodes = middle([load(browser, running.url, "#/cluster", "mapped") for _ in range(asked.loads)])
            opened = stay(browser, running, asked.minutes)
        finally:
            stop.set()
            churning.join()
            browser.close()
    return {"jobs_page": jobs, "nodes_page": nodes, "open_page": opened}


def main() -> None:
    flags = argparse.ArgumentParser()
    flags.add_argument("--jobs", type=int, default=100_000)
    flags.add_argument("--members", type=int, default=1_000)
    flags.add_argument("--loads", type=int, default=5, help="visits to each page")
    flags.add_argument("--minutes", type=float, default=1.0, help="how long one page stays open")
    asked = flags.parse_args()
    # The simulated workers do not renew their leases.
    with node("--no-worker", settings={"queue": {"lease_seconds": 86_400}}) as running:
        states = fill(running.url, asked.jobs)
        command = [sys.executable, "-m", "bench.crowd", "--node", running.url[7:], "--members", str(asked.members)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as crowd:
            try:
                gather(running.url, asked.members, crowd)
                told = measure(running, asked)
            finally:
                crowd.kill()
    figures = {"bench": "dashboard", "jobs": states, "members": asked.members, **told}
    rows = [("jobs", ", ".join(f"{n} {state}" for state, n in states.items() if n)), ("members", str(asked.members))]
    for page in ("jobs_page", "nodes_page"):
        of = told[page]
        rows += [
            (f"{page}: first paint", f"{of['first_paint']} ms, worst {of['worst_first_paint']} ms (target: 500 ms)"),
            (f"{page}: first contentful paint", f"{of['first_contentful_paint']} ms"),
            (f"{page}: filled", f"{of['there']} ms"),
            (f"{page}: longest task", f"{of['longest_task']} ms"),
            (f"{page}: transferred", f"{of['kilobytes']:.0f} KiB"),
        ]
    opened = told["open_page"]
    rows += [(f"open page: {name}", str(value)) for name, value in opened.items()]
    report("Dashboard", rows, figures)


if __name__ == "__main__":
    main()
