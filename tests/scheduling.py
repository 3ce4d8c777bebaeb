"""A pytest plugin that decides which tests share a worker, and keeps the collection of 11,000 tests cheap."""

from __future__ import annotations

import gc
from typing import Any

import pytest
from xdist.scheduler import LoadFileScheduling

from tests.support import garbage

# Tests that run one after another on one worker, by the start of their ids. Every other file is a group of its own.
GROUPS = (
    # These share a browser. Chromium drops its requests when the machine gains or loses an address, so the tests
    # that add one must never run beside them.
    ("tests/browser/", "tests/cluster/test_cluster_partition.py", "tests/kubernetes/"),
    # Starting a lab costs more than the tests of a file.
    tuple(f"tests/lab/test_{name}.py" for name in ("churn", "fleet_page", "team", "upgrade")),
    tuple(f"tests/lab/test_{name}.py" for name in ("power_cuts", "torchrun", "s3")),
    ("tests/lab/",),
)


class ByGroup(LoadFileScheduling):
    def _split_scope(self, nodeid: str) -> str:
        return next((group[0] for group in GROUPS if nodeid.startswith(group)), super()._split_scope(nodeid))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    return ByGroup(config, log) if config.getvalue("dist") == "loadfile" else None


def pytest_collection(session: pytest.Session) -> None:
    if not session.config.getoption("numprocesses", None):  # not in the xdist controller
        gc.disable()  # until collection finishes


def pytest_collection_finish() -> None:
    """Freeze the collected tests, so that the garbage collector does not scan thousands of them repeatedly."""
    gc.freeze()
    gc.set_threshold(garbage.THRESHOLD)
    gc.enable()
