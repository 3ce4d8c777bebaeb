"""A pytest plugin that decides which tests share a worker, and keeps their collection cheap."""

from __future__ import annotations

import contextlib
import gc
import importlib
from typing import Any

import pytest
from xdist.scheduler import LoadFileScheduling

from tests.support import garbage
from tests.support.repository import ROOT

# Tests that run one after another on one worker, by the start of their ids. Every other file is a group of its own.
GROUPS = (
    # These share a browser. Chromium drops its requests when the machine gains or loses an address, so the tests
    # that add one must never run beside them.
    ("tests/browser/", "tests/cluster/nodes/test_partition.py", "tests/kubernetes/"),
    # Two halves of the lab's tests, with one lab each at a time. All tests of the shared lab are in the second.
    tuple(
        f"tests/lab/test_{name}.py"
        for name in ("churn", "fleet_page", "large_checkpoints", "s3", "self_play", "slurm_clients", "team", "upgrade")
    ),
    ("tests/lab/",),
)
LONGEST = "tests/lab/"  # most of the full run's duration, so it starts first


class ByGroup(LoadFileScheduling):
    def _split_scope(self, nodeid: str) -> str:
        return next((group[0] for group in GROUPS if nodeid.startswith(group)), super()._split_scope(nodeid))

    def _assign_work_unit(self, node: Any) -> None:
        if LONGEST in self.workqueue:
            self.workqueue.move_to_end(LONGEST, last=False)
        super()._assign_work_unit(node)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    return ByGroup(config, log) if config.getvalue("dist") == "loadfile" else None


def pytest_collection(session: pytest.Session) -> None:
    """Make each worker import the test files from a different starting point, so that in a fresh checkout each file is
    compiled once and not by all workers concurrently."""
    config = session.config
    if not config.getoption("numprocesses", None):  # not in the xdist controller
        gc.disable()  # until collection finishes
    worker = getattr(config, "workerinput", None)
    if worker is None or worker["sharded"] or config.args_source is pytest.Config.ArgsSource.ARGS:
        return
    files = sorted((ROOT / "tests").rglob("test_*.py"))
    files = [file for file in files if not config.hook.pytest_ignore_collect(collection_path=file, config=config)]
    start = len(files) * int(worker["workerid"].removeprefix("gw")) // worker["workercount"]
    for file in files[start:] + files[:start]:
        with contextlib.suppress(Exception, pytest.skip.Exception):  # pytest reports it when it collects the file
            importlib.import_module(".".join(file.relative_to(ROOT).with_suffix("").parts))


def pytest_collection_finish() -> None:
    """Freeze the collected tests, so that the garbage collector does not scan thousands of them repeatedly."""
    gc.freeze()
    gc.set_threshold(garbage.THRESHOLD)
    gc.enable()
