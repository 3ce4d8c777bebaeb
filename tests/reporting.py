"""A pytest plugin that makes a worker of the quick tier send one report for a passed test.

xdist otherwise sends its start, its three phases and its end separately, which takes longer than most tests.
"""

from __future__ import annotations

import pytest
from _pytest.runner import runtestprotocol

from tests import sharding


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    if not sharding.has_share(item.config) or _shows_phases(item.config):
        return None
    reports = runtestprotocol(item, log=False, nextitem=nextitem)
    if [report.outcome for report in reports] == ["passed"] * 3:
        setup, call, teardown = reports
        call.user_properties += setup.user_properties + teardown.user_properties  # see tests/tools/costs.py
        reports = [call]
    for report in reports:
        item.ihook.pytest_runtest_logreport(report=report)
    return True


def _shows_phases(config: pytest.Config) -> bool:
    return config.option.verbose > 0 or config.option.durations is not None or bool(config.option.xmlpath)
