"""A pytest plugin that gives each worker of the quick tier its own share of the files to collect and run.

xdist otherwise makes every worker collect all tests, so that any of them can take the next file. That is worth its cost
only where files take minutes.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Any

import pytest
from xdist.scheduler import EachScheduling

from tests import tiers
from tests.support.repository import ROOT


class Shards(EachScheduling):
    """Each worker runs all that it has collected."""

    def schedule(self) -> None:
        session = self.config.pluginmanager.get_plugin("session")
        session.testscollected = sum(map(len, self.node2collection.values()))  # for the progress and the exit code
        super().schedule()


def has_share(config: pytest.Config) -> bool:
    """Whether this process is a worker with its own share of the files."""
    return getattr(config, "workerinput", {}).get("sharded", False)


def _is_sharded(config: pytest.Config) -> bool:
    """Not with ``-x``, because a failure could not stop the other workers."""
    by_file = config.getoption("dist", None) == "loadfile"
    return by_file and tiers.is_quick_run(config) and not config.option.maxfail


def pytest_configure(config: pytest.Config) -> None:
    if _is_sharded(config):
        config.option.maxworkerrestart = "0"  # a new worker would have no share


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    node.workerinput["sharded"] = _is_sharded(node.config)


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Shards | None:
    return Shards(config, log) if _is_sharded(config) else None


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any, error: object) -> None:
    """xdist counts a crash only during a test, but one during collection loses the worker's whole share."""
    if error and _is_sharded(node.config):
        node.config.pluginmanager.get_plugin("session").testsfailed += 1


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if not has_share(config) or collection_path.is_dir():
        return None
    worker = config.workerinput
    owner = _positions().get(collection_path, 0) % worker["workercount"]
    return worker["workerid"] != f"gw{owner}" or None


@cache
def _positions() -> dict[Path, int]:
    """Neighbouring files cost about the same, so dealing them out in order gives even shares."""
    files = sorted(file for file in (ROOT / "tests").rglob("test_*.py") if tiers.may_contain(file, tiers.QUICK))
    return {file: position for position, file in enumerate(files)}
