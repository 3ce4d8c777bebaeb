"""`Client.executor` passes the tests that CPython has for its own executors."""

from __future__ import annotations

import os
import subprocess
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.nodes import NEVER, ROOT, node_offering
from tests.support.platforms.programs import lack

pytestmark = pytest.mark.campaign("variants")

SECONDS = 5 * NEVER  # for one suite, which starts dozens of workers
INTERFACE = ("ExecutorTest", "InitializerMixin", "FailingInitializerMixin")
# These sleep for most of their time, and start several workers for each of about 40 tests.
LONG = ("WaitTests", "AsCompletedTests", "ExecutorShutdownTest", "ExecutorDeadlockTest")


def cpython_tests() -> Path:
    """The `test` package in CPYTHON_TESTS, or this interpreter's, or Debian's for the same minor version."""
    version = sysconfig.get_python_version()
    places = (os.environ.get("CPYTHON_TESTS"), f"{sysconfig.get_path('stdlib')}/test", f"/usr/lib/python{version}/test")
    for place in map(Path, filter(None, places)):
        if any(place.glob("test_concurrent_futures*")):
            return place
    lack(f"CPython's tests are not installed (Debian: apt install libpython{version}-testsuite)")


@pytest.mark.parametrize(
    "suites", [INTERFACE, pytest.param(LONG, marks=pytest.mark.campaign("libraries"))], ids=["interface", "long"]
)
def test_cpython_executor_tests_pass(tmp_path: Path, suites: tuple[str, ...]) -> None:
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib/test").symlink_to(cpython_tests())
    (tmp_path / "lib/suite.py").symlink_to(ROOT / "tests/cluster/client/cpython_executor_suite.py")
    env = {**os.environ, "PYTHONPATH": f"{tmp_path}/lib:{ROOT}"}
    with node_offering(tmp_path, {"cpus": 4}) as node:

        def run(suite: str) -> subprocess.CompletedProcess[str]:
            command = [sys.executable, "-m", "suite", suite]
            own = {**env, "P2P_URL": node.url}
            return subprocess.run(command, cwd=tmp_path, env=own, capture_output=True, text=True, timeout=SECONDS)

        with ThreadPoolExecutor(2) as threads:  # the tests mostly sleep
            runs = list(threads.map(run, suites))
    print(*(result.stderr for result in runs))
    assert [result.returncode for result in runs] == [0] * len(suites)
