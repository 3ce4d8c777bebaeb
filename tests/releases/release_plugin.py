"""The plugin in the pytest process of an earlier release. It applies the plan, and writes a line for each result.

The package `tests` is the release's own there, so this file imports nothing from it.
"""

from __future__ import annotations

import ast
import json
import signal
import sys
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

PLAN = "plan.json"
RESULTS = "results.jsonl"
BUILD_TEST = "tests/cluster/test_this_build.py::test_node_and_clients_are_this_build"
MAX_MESSAGE_CHARS = 6_000
HUNG_SECONDS = 600
_HERE = Path(__file__).parent
_failures: list[dict[str, Any]] = []


def record(condition: str) -> None:
    """Called while the caller handles the failure of an assertion."""
    frame = sys._getframe(1)
    variables = frame.f_globals | frame.f_locals
    expression = ast.parse(condition, mode="eval").body
    texts = {}
    for node in ast.walk(expression):
        if isinstance(node, ast.Name) and isinstance(variables.get(node.id), str):
            texts[node.id] = variables[node.id][:MAX_MESSAGE_CHARS]
    _failures.append({"condition": condition, "texts": texts, "message": str(sys.exception())[:MAX_MESSAGE_CHARS]})


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "run: uses `p2pctl run`")


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None]:
    plan = json.loads((_HERE / PLAN).read_text())
    kept = []
    for item in items:
        function = "::".join(item.nodeid.partition("[")[0].split("::")[:2])
        reason = plan["omitted"].get(function)
        if reason is None and (item.get_closest_marker("campaign") or item.get_closest_marker("slow")):
            reason = "campaign"
        if reason is None:
            kept.append(item)
        if function in plan["use_run"]:
            item.add_marker("run")
        _write(item.nodeid, reason or "not run", [])
    items[:] = kept
    yield
    items += [item for item in kept if item.nodeid == BUILD_TEST and item not in items]  # despite -k and -m


@pytest.hookimpl(wrapper=True)
def _limit_time() -> Generator[None]:
    """An old test or fixture may wait without a limit for something that this build never does."""
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail("the test hangs"))
    signal.alarm(HUNG_SECONDS)
    try:
        return (yield)
    finally:
        signal.alarm(0)


pytest_runtest_setup = pytest_runtest_call = pytest_runtest_teardown = _limit_time


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if report.failed:
        _write(report.nodeid, "ran", [_error(report.longreprtext)])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        _failures.append(_error(report.longreprtext))
    elif _failures and report.when == "call":
        report.outcome = "failed"
        report.longrepr = _failures[0]["message"]
    if _failures or report.skipped or report.when == "call":
        _write(item.nodeid, "skipped" if report.skipped else "ran", _failures)
    _failures.clear()
    return report


def _error(text: str) -> dict[str, Any]:
    return {"condition": "", "texts": {}, "message": text}


def _write(test: str, state: str, failures: list[dict[str, Any]]) -> None:
    with (_HERE / RESULTS).open("ab", buffering=0) as file:
        file.write(json.dumps({"test": test, "state": state, "failures": failures}).encode() + b"\n")
