"""Measures how long large and malformed input keeps a node from responding.

A client polls ``/health`` while the node handles one input. The *stall* is the most CPU time that the node used between
two responses, so other programs on the machine hardly affect it. It includes threads that run beside the event loop,
and is therefore an upper bound. An input above the target is measured again, and the lower figure counts.
`stall_requests` has the requests, and `stall_jobs` the files and output of jobs.

Usage: python -m bench.stalls [--only REGEX] [--all] [--tree CHECKOUT]
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import re
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from bench import stall_jobs, stall_requests
from bench.harness import ROOT, BenchNode, bearer, delete_run, report, team_node
from bench.peers.file_tasks import cpu_seconds
from bench.stall_requests import Request

TARGET_SECONDS = 0.1
LONGEST_SECONDS = 3.0  # a node that stalls for this long is killed, and the next input gets a new one
PATIENCE_SECONDS = 120.0
POLL_SECONDS = 0.005
EXPECTED = re.compile(r"(?:[24]\d\d ?)+")  # any other outcome is printed

Case = tuple[str, Callable[[BenchNode], str]]  # a name, and a function that returns the outcome


def send(node: BenchNode, request: Request) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=PATIENCE_SECONDS)
    try:
        headers = {"Content-Type": request.media, **bearer(node.cluster_token), **request.headers}
        with suppress(BrokenPipeError, ConnectionResetError):  # the node may respond before it has read the body
            connection.request(request.method, request.path, request.body, headers)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def exchange(requests: Callable[[], Iterable[Request]], node: BenchNode) -> str:
    """Sends the requests in order. ``{id}`` in a path is the job that was submitted last."""
    statuses, id = [], "none"
    for request in requests():
        status, body = send(node, request._replace(path=request.path.replace("{id}", id)))
        if request.path == "/jobs" and status == 201 and request.media == stall_requests.JSON:
            id = json.loads(body).get("id", id)
        statuses.append(str(status))
    return " ".join(dict.fromkeys(statuses))


def measure(node: BenchNode, work: Callable[[BenchNode], str]) -> tuple[float, str]:
    """The stall during `work`, and its outcome."""
    health = http.client.HTTPConnection("127.0.0.1", node.port, timeout=PATIENCE_SECONDS)

    def poll() -> None:
        health.request("GET", "/health")
        health.getresponse().read()

    with ThreadPoolExecutor(2) as threads:
        longest, before, working = 0.0, cpu_seconds([node.pid]), threads.submit(work, node)
        is_last = False
        while not is_last:
            is_last, polling = working.done(), threads.submit(poll)
            while not _is_done(polling):
                if cpu_seconds([node.pid]) - before > LONGEST_SECONDS:
                    os.kill(node.pid, signal.SIGKILL)
                    return LONGEST_SECONDS, "the node was killed"
            now = cpu_seconds([node.pid])
            longest, before = max(longest, now - before), now
            time.sleep(0 if is_last else POLL_SECONDS)
    health.close()
    return longest, repr(error) if (error := working.exception()) else working.result()


def _is_done(future: Future[None]) -> bool:
    with suppress(TimeoutError):
        future.result(0.1)
    return future.done()


def cases() -> Iterator[Case]:
    for name, requests in (*stall_requests.cases(), *stall_jobs.cases()):
        yield name, partial(exchange, requests)


def run(waiting: list[Case], tree: Path) -> Iterator[tuple[str, float, str]]:
    while waiting:
        with team_node(tree=tree) as node:
            stall = 0.0
            while waiting and stall < LONGEST_SECONDS:
                name, work = waiting.pop(0)
                stall, outcome = measure(node, work)
                if TARGET_SECONDS < stall < 10 * TARGET_SECONDS:
                    stall, outcome = min((stall, outcome), again := measure(node, work))
                    stall = again[0] if again[0] >= LONGEST_SECONDS else stall
                yield name, stall, outcome
        delete_run(node.folder)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default="", help="a pattern for the names of the inputs")
    parser.add_argument("--all", action="store_true", help="also print the inputs that meet the target")
    parser.add_argument("--tree", type=Path, default=ROOT, help="the checkout whose node is measured")
    options = parser.parse_args()
    stalls = {}
    for name, stall, outcome in run([case for case in cases() if re.search(options.only, case[0])], options.tree):
        stalls[name] = round(stall * 1000)
        if options.all or stall > TARGET_SECONDS or not EXPECTED.fullmatch(outcome):
            print(f"{stalls[name]:>6} ms  {name}: {outcome}", flush=True)
    slow = {name: ms for name, ms in stalls.items() if ms > TARGET_SECONDS * 1000}
    rows = [
        ("Inputs", str(len(stalls))),
        (f"Above {TARGET_SECONDS * 1000:.0f} ms", str(len(slow))),
        ("Above 600 ms, when an election can start", str(sum(ms > 600 for ms in slow.values()))),
        ("Longest stall", f"{max(stalls.values())} ms"),
    ]
    report("Stalls of the event loop", rows, {"bench": "stalls", "inputs": len(stalls), "slow_ms": slow})


if __name__ == "__main__":
    main()
