"""A pytest plugin that divides the tests into three fixed tiers (docs/testing.md).

A test's folder gives its tier, and a mark overrides that:

- *quick* (``scripts/test``): the tests outside `SYSTEM_FOLDERS`, and those marked ``quick``.
- *system* (``scripts/test --system``, in CI): the tests in `SYSTEM_FOLDERS`, and those marked ``system``.
- *campaigns* (``scripts/test --all``): the tests marked ``campaign("PART")``.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path

import pytest

from tests.support.repository import ROOT

LAB = ROOT / "tests/lab"
SYSTEM_FOLDERS = tuple(
    ROOT / "tests" / name
    for name in (
        *("browser", "cluster", "kubernetes", "lab", "runbook", "slurm"),
        *("unit/p2p/deploy", "unit/p2p/runner", "unit/p2p/features/environments"),  # processes, fleets and installers
        *("unit/p2p/api/routes", "unit/p2p/api/server", "unit/p2p/node", "unit/p2p/filestore"),  # whole nodes or stores
    )
)
QUICK, SYSTEM = "quick", "system"
PARTS = {
    "variants": "further cases with real processes of the features that the system tier tests",
    "runbooks": "every command of the runbooks on stalls, operations, failover, GPUs and models",
    "simulation": "more seeds of the simulators, and the bugs planted in the protocol cores",
    "year": "a simulated year without an operator, and the bugs planted in it",
    "properties": "many new examples for every property test, and queues with thousands of jobs",
    "crashes": "kill -9 at random moments, and long runs of the demo",
    "learning": "the loop of config/jobs.yaml learns for half an hour, and loses its leader",
    "pools": "long runs of pools, and leaders that are killed while a pool grows",
    "interfaces": "Schemathesis on the HTTP API, and every dashboard page at every size",
    "libraries": "third-party libraries and engines on one machine, and all scripts recorded under Slurm",
    "faults": "every fault of tests/tools/regressions.py is reintroduced and must be found",
    "versions": "the lowest dependency versions",
    "windows": "the client on a Windows Python under Wine, against a Linux node",
    "slurm": "a real Slurm",
    "kubernetes": "a real Kubernetes control plane",
    "cpython": "CPython's tests of sockets, processes and files, confined and unconfined",
    "qemu": "a member's jobs on Debian's real Linux 6.1, and AppArmor on 6.12, in a virtual machine",
    "hosts": "in the lab: guides and features that CI tests on one machine, repeated on separate hosts",
    "churn": "in the lab: machines are replaced at a fixed pace",
    "unattended": "in the lab: a self-play fleet gets a new definition, loses its leader, and stalls in five ways",
    "small-disks": "in the lab: a learning fleet passes 20 times its disks through them in an hour",
    "far-apart": "in the lab: a self-play fleet at three distant sites, with packet loss and power cuts",
    "power-cuts": "in the lab: power cuts under training frameworks, and under programs with open files",
    "trainers": "in the lab: eight public trainers continue on another host after a power cut",
    "components": "components lose their hosts: generated learners and players, and Optuna, Flower and a gang",
    "workloads": "in the lab: further frameworks, engines, images and Slurm clients, and an S3 server",
}


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("tiers", "tiers of tests (docs/testing.md)")
    group.addoption("--system", action="store_true", help="run the system tests, except those in the lab")
    group.addoption("--all", action="store_true", dest="all_tiers", help="run all tests")
    group.addoption(
        "--part",
        choices=list(PARTS),
        metavar="NAME",
        help="run one part of the campaigns: " + "; ".join(f"{name} ({what})" for name, what in PARTS.items()),
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "quick: runs in plain `scripts/test`, although it starts real nodes")
    config.addinivalue_line("markers", "system: runs with the system tests, because it takes seconds")
    config.addinivalue_line("markers", "campaign(part): runs only with --all, with --part, or when its file is named")


def tier_of(item: pytest.Item) -> str:
    """`QUICK`, `SYSTEM`, or the name of a part."""
    if mark := item.get_closest_marker("campaign"):
        if mark.args[0] not in PARTS:
            raise pytest.UsageError(f"{item.nodeid}: there is no part {mark.args[0]!r}, only {', '.join(PARTS)}")
        return mark.args[0]
    for mark in item.iter_markers():  # the closest first
        if mark.name in (QUICK, SYSTEM):
            if not may_contain(item.path, mark.name):
                raise pytest.UsageError(f"{item.nodeid} would never run: write mark.{mark.name} in its own file")
            return mark.name
    return SYSTEM if _in_system_folder(item.path) else QUICK


@cache
def _in_system_folder(path: Path) -> bool:
    return any(folder in path.parents for folder in SYSTEM_FOLDERS)


def _named(config: pytest.Config) -> set[Path]:
    """The files and folders on the command line."""
    if config.args_source is not pytest.Config.ArgsSource.ARGS:
        return set()
    return {(config.invocation_params.dir / argument.partition("::")[0]).resolve() for argument in config.args}


def _is_wanted(item: pytest.Item, named: set[Path]) -> bool:
    """A named folder selects its quick and system tests, and a named file all of its tests."""
    option, tier = item.config.option, tier_of(item)
    if option.part:
        is_property = getattr(getattr(item, "obj", None), "is_hypothesis_test", False)
        return tier == option.part or (option.part == "properties" and is_property and tier in (QUICK, SYSTEM))
    if option.all_tiers:
        return True
    if option.system:
        return tier == SYSTEM and (item.path.parent != LAB or bool(named))
    return item.path in named or tier == QUICK or (tier == SYSTEM and bool(named))


def is_quick_run(config: pytest.Config) -> bool:
    return not (config.option.all_tiers or config.option.part or config.option.system or _named(config))


@cache
def may_contain(file: Path, tier: str) -> bool:
    """Whether the file can have tests of the tier `QUICK` or `SYSTEM`, judged without importing it."""
    by_folder = SYSTEM if _in_system_folder(file) else QUICK
    return tier == by_folder or f"mark.{tier}" in file.read_text(encoding="utf-8")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Saves each worker from importing hundreds of files of the other tier."""
    if config.option.all_tiers or config.option.part or _named(config):
        return None
    if collection_path == LAB and not config.option.system:
        return True
    if collection_path.match("test_*.py"):
        return not may_contain(collection_path, SYSTEM if config.option.system else QUICK) or None
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    named = _named(config)
    kept, left = [], []
    for item in items:
        (kept if _is_wanted(item, named) else left).append(item)
    if left:
        config.hook.pytest_deselected(items=left)
        items[:] = kept
