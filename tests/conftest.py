"""Settings for all tests, and fixtures that start a real node process with a free port and its own folder."""

from __future__ import annotations

import gc
import inspect
import os
import signal
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from coordination.retries import RetryPolicy
from tests.support.home import (  # noqa: F401 - fixtures
    bypass_pyenv_shims,
    forget_contexts,
    temporary_config,
    temporary_state_and_cache,
)
from tests.support.nodes import NodeProcess
from tests.support.patience import HUNG
from tests.support.steady import steady_clock

pytest_plugins = ("tests.tiers", "tests.scheduling", "tests.sharding", "tests.reporting")
NodeProcess.fork = True
bypass_pyenv_shims()
os.environ["HF_HUB_ETAG_TIMEOUT"] = str(int(HUNG))  # load can exceed the default, and a machine's own may overflow
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # inherited from a shell that started pytest with &
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_runtest_setup() -> None:
    """A command that an earlier test has run in this process may have left its own handler of Ctrl-C."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_configure(config: pytest.Config) -> None:
    """Property tests use the same few examples in every run that gates a change, so that it cannot fail by chance."""
    # No time limits, because the duration of an example depends on the machine.
    patient = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
    if config.option.all_tiers or config.option.part:
        settings.register_profile("tests", patient, derandomize=False, max_examples=300, stateful_step_count=60)
    else:
        settings.register_profile("tests", patient, derandomize=True, max_examples=15, stateful_step_count=30)
        # Hypothesis also tries constants from all imported modules, which depend on the tests that ran earlier.
        if hasattr(providers, "_get_local_constants"):
            providers._get_local_constants = lambda: providers._local_constants
    settings.load_profile("tests")


@pytest.fixture
def quick_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shortens the pauses of all retry policies in this process to a millisecond."""
    monkeypatch.setattr(RetryPolicy, "pause_seconds", lambda self, failures=1: 0.001)


@pytest.fixture
async def _steady_clock() -> AsyncIterator[None]:
    with steady_clock():
        yield


def pytest_itemcollected(item: pytest.Function) -> None:
    """Give each async test's event loop the clock from `tests.support.steady`."""
    if inspect.iscoroutinefunction(item.function) and not item.get_closest_marker("wall_clock"):
        names = list(item.fixturenames)  # all cases of a function share the list
        names.insert(names.index("forget_contexts"), "_steady_clock")  # before the test's own fixtures
        item.fixturenames = names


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
    """An unclosed socket or process is an error when it is collected, which should fail the file that leaked it.
    What earlier files have left alive is frozen, or each collection would take longer than most files' tests."""
    gc.collect()
    gc.freeze()
    yield
    gc.collect()
