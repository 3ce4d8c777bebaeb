"""What tests cost, by file and one by one: processor time, with every process that it started, whoever collects them.

``scripts/test -p tests.tools.costs`` ends with the table. A control group counts, so it needs root. Wall time would
say little of tests that run side by side.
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
_spent: Counter[str] = Counter()  # seconds by test, where the reports of all workers arrive


class Meter:
    """The processor time of this process and of all that come from it, from now on."""

    def __init__(self) -> None:
        second = (GROUPS / "cgroup.controllers").exists()  # version 2 of control groups
        group = (GROUPS if second else GROUPS / "cpuacct") / f"tests-{os.getpid()}"
        group.mkdir()
        (group / "cgroup.procs").write_text(str(os.getpid()))
        self._file, self._second = group / ("cpu.stat" if second else "cpuacct.usage"), second
        self._seen = 0.0
        forked.RUN = str(os.getpid())  # what another process has started would count there

    def lap(self) -> float:
        """Seconds since the last one."""
        text = self._file.read_text()
        seconds = int(text.split()[1]) / 1e6 if self._second else int(text) / 1e9
        spent, self._seen = seconds - self._seen, seconds
        return spent


class Costs:
    """In the process that runs tests."""

    def __init__(self) -> None:
        self._meter = Meter()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Any:
        item.user_properties.append(("processor_seconds", self._meter.lap()))
        report = yield
        item.user_properties.pop()
        return report


def pytest_configure(config: pytest.Config) -> None:
    if not config.getoption("numprocesses", None):  # not the one that only hands out tests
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
