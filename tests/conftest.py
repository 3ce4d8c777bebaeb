"""Test selection and scheduling, and fixtures that start a real node process with a free port and its own folder."""

from __future__ import annotations

import contextlib
import gc
import importlib
import inspect
import signal
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from xdist.scheduler import LoadFileScheduling

from tests.support import garbage
from tests.support.home import forget_contexts, temporary_config, temporary_state_and_cache  # noqa: F401 - fixtures
from tests.support.nodes import NodeProcess
from tests.support.patience import HUNG
from tests.support.steady import steady_clock
from tests.tools.campaigns import CAMPAIGNS, changed_since, watching

# No time limits, because the duration of an example depends on the machine.
PATIENT = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("new", PATIENT, derandomize=False)
settings.register_profile("same", PATIENT, derandomize=True)

BROWSER, LAB = "tests/browser/", "tests/lab/"
# The lab's files for each of three workers, chosen to take equally long. The third worker gets all other files.
LAB_GROUPS = (
    ("test_churn.py", "test_fleet_page.py", "test_team.py", "test_upgrade.py"),  # each has a lab of its own
    ("test_power_cuts.py", "test_torchrun.py", "test_s3.py"),  # PyTorch is installed only once
)
NodeProcess.fork = True
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # inherited from a shell that started pytest with &
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("campaigns", "long campaigns (docs/testing.md)")
    group.addoption("--all", action="store_true", dest="all_campaigns", help="also run all campaigns")
    group.addoption("--changed", metavar="COMMIT", help="also run the campaigns that cover changes since COMMIT")


def pytest_configure(config: pytest.Config) -> None:
    """Use the same random examples in every run, except with `--all`."""
    if config.option.all_campaigns:
        settings.load_profile("new")
        return
    settings.load_profile("same")
    # Hypothesis also tries constants from all imported modules, which depend on the tests that ran earlier.
    if hasattr(providers, "_get_local_constants"):
        providers._get_local_constants = lambda: providers._local_constants


class TogetherByFile(LoadFileScheduling):
    """Gives each worker whole files. All tests with a browser go to one worker, and those in the lab to three, because
    starting a browser or a lab costs more than the tests of a file."""

    def _split_scope(self, nodeid: str) -> str:
        file: str = super()._split_scope(nodeid)
        if file.startswith(LAB):
            return LAB + next((group[0] for group in LAB_GROUPS if file.removeprefix(LAB) in group), "")
        return BROWSER if file.startswith(BROWSER) else file


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    return TogetherByFile(config, log) if config.getvalue("dist") == "loadfile" else None


def pytest_collection(session: pytest.Session) -> None:
    """Make each worker import the test files from a different starting point, so that in a fresh checkout each file is
    compiled once and not by all workers concurrently."""
    if not session.config.getoption("numprocesses", None):  # not in the xdist controller
        gc.disable()  # until collection finishes
    worker = getattr(session.config, "workerinput", None)
    if worker is None or session.config.args != session.config.getini("testpaths"):
        return
    files = sorted(Path(__file__).parent.rglob("test_*.py"))
    start = len(files) * int(worker["workerid"].removeprefix("gw")) // worker["workercount"]
    for file in files[start:] + files[:start]:
        name = ".".join(file.relative_to(session.config.rootpath).with_suffix("").parts)
        with contextlib.suppress(Exception, pytest.skip.Exception):  # pytest reports it when it collects the file
            importlib.import_module(name)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the campaigns that were not requested, and run the longest one first so that it does not delay the end
    of the run."""
    _leave_out(config, items)
    items.sort(key=lambda item: all(mark.args[0] != "faults" for mark in item.iter_markers("campaign")))


def pytest_collection_finish() -> None:
    """Freeze the collected tests, so that the garbage collector does not scan thousands of them repeatedly."""
    gc.freeze()
    gc.set_threshold(garbage.THRESHOLD)
    gc.enable()


def _leave_out(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect campaigns unless their file is named, and the lab's tests unless their folder or file is.
    ``--changed`` selects only the tests of a campaign that are not marked ``long``."""
    if config.option.all_campaigns:
        return
    chosen = watching(changed_since(config.option.changed)) if config.option.changed else set()
    named = {config.invocation_params.dir / argument.partition("::")[0] for argument in config.args}
    kept, left = [], []
    for item in items:
        marks = list(item.iter_markers("campaign"))
        names = {mark.args[0] for mark in marks}
        assert names <= CAMPAIGNS.keys(), f"{item.nodeid}: no such campaign: {names}"
        is_chosen = not marks or any(mark.args[0] in chosen and not mark.kwargs.get("long") for mark in marks)
        wanted = is_chosen and (config.rootpath / LAB in named or not item.nodeid.startswith(LAB))
        (kept if wanted or item.path in named else left).append(item)
    if left:
        config.hook.pytest_deselected(items=left)
        items[:] = kept


@pytest.fixture
async def _steady_clock() -> AsyncIterator[None]:
    with steady_clock():
        yield


@pytest.fixture(autouse=True)
def _clock(request: pytest.FixtureRequest) -> None:
    """Give each async test's event loop the clock from `tests.support.steady`."""
    if inspect.iscoroutinefunction(request.function) and not request.node.get_closest_marker("wall_clock"):
        request.getfixturevalue("_steady_clock")


@pytest.fixture
def start_node(tmp_path: Path) -> Iterator[Callable[..., NodeProcess]]:
    """A function that starts a node and waits until it is ready. Nodes and their runners are stopped at teardown."""
    started: list[NodeProcess] = []

    def start(*flags: str, name: str = "n1", **settings: object) -> NodeProcess:
        node = NodeProcess(tmp_path / name, flags, settings)
        started.append(node)
        node.start()
        return node

    yield start
    for node in started:
        node.destroy()


@pytest.fixture
def node(start_node: Callable[..., NodeProcess]) -> NodeProcess:
    """A ready node with the populator disabled."""
    return start_node("--no-populate")


@pytest.fixture(autouse=True, scope="module")
def stop_client_threads() -> Iterator[None]:
    """A `Client` keeps polling for unfinished jobs after their node is gone. Its log lines and retries would disturb
    the tests of later files."""
    yield
    for thread in threading.enumerate():
        if thread.name == "p2p-client" and (target := getattr(thread, "_target", None)):
            lane = target.__self__
            with lane._lock:
                lane._wanted.clear()
            lane._connection.interrupt()
            thread.join(HUNG)
            assert not thread.is_alive()


@pytest.fixture(autouse=True, scope="module")
def collect_garbage() -> Iterator[None]:
    """An unclosed socket or process is an error when it is collected, which should fail the file that leaked it."""
    yield
    gc.collect()
