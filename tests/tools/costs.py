"""Measures the CPU time of each test and file, including all descendant processes, even orphaned ones.

``scripts/test -p tests.tools.costs`` prints the table at the end. It uses a cgroup, so it needs root. Wall time would
mean little for tests that run in parallel.
"""

from __future__ import annotations

import os
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.support import forked

GROUPS = Path("/sys/fs/cgroup")
MOST_NAMED = 40
_spent: Counter[str] = Counter()  # seconds by test, collected from the reports of all workers


class Meter:
    """Measures the CPU time of this process and its future descendants."""

    def __init__(self) -> None:
        second = (GROUPS / "cgroup.controllers").exists()  # cgroup v2
        group = (GROUPS if second else GROUPS / "cpuacct") / f"tests-{os.getpid()}"
        group.mkdir()
        (group / "cgroup.procs").write_text(str(os.getpid()))
        self._file, self._second = group / ("cpu.stat" if second else "cpuacct.usage"), second
        self._seen = 0.0
        forked.RUN = str(os.getpid())  # a shared fork parent would be charged to another worker

    def lap(self) -> float:
        """CPU seconds since the previous call."""
        text = self._file.read_text()
        seconds = int(text.split()[1]) / 1e6 if self._second else int(text) / 1e9
        spent, self._seen = seconds - self._seen, seconds
        return spent


class Costs:
    """The plugin for a process that runs tests."""

    def __init__(self) -> None:
        self._meter = Meter()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Any:
        item.user_properties.append(("processor_seconds", self._meter.lap()))
        report = yield
        item.user_properties.pop()
        return report


def pytest_configure(config: pytest.Config) -> None:
    if not config.getoption("numprocesses", None):  # not in the xdist controller
        config.pluginmanager.register(Costs())


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    for name, value in report.user_properties:
        if name == "processor_seconds":
            _spent[report.nodeid] += value


def pytest_terminal_summary(terminalreporter: Any) -> None:
    terminalreporter.section(f"processor time: {sum(_spent.values()):.0f} s")
    files: Counter[str] = Counter()
    for test, seconds in _spent.items():
        files[test.partition("::")[0]] += seconds
    for table in (files, _spent):
        for name, seconds in table.most_common(MOST_NAMED):
            terminalreporter.write_line(f"{seconds:7.1f} s  {name}")
