"""CPython's own executor tests, applied to `Client.executor`. `test_cpython_executor` runs this file as a program."""

import os
import sys
import unittest
from importlib import import_module
from typing import Any

from p2p import Client

SUITES = {
    "ExecutorTest": "executor",
    "WaitTests": "test_wait",
    "AsCompletedTests": "test_as_completed",
    "ExecutorShutdownTest": "test_shutdown",
    "ExecutorDeadlockTest": "test_deadlock",
    "InitializerMixin": "test_init",
    "FailingInitializerMixin": "test_init",
}
# These cannot test a class outside the standard library. tests/cluster/client/test_executor.py covers the interpreter's
# exit.
NOT_APPLICABLE = {
    "test_interpreter_shutdown": "imports the class from concurrent.futures",
    "test_submit_after_interpreter_shutdown": "imports the class from concurrent.futures",
    "test_hang_gh83386": "imports the class from concurrent.futures",
    "test_shutdown_deadlock_pickle": "uses private attributes of ProcessPoolExecutor",
    "test_gh105829_should_not_deadlock_if_wakeup_pipe_full": "uses private attributes of ProcessPoolExecutor",
}


def cpython(name: str, module: str) -> Any:
    """Depending on the release, CPython's tests are one module or a package."""
    top = import_module("test.test_concurrent_futures")
    return getattr(import_module(f"{top.__name__}.{module}") if hasattr(top, "__path__") else top, name)


class ClusterMixin(cpython("ExecutorMixin", "util")):  # type: ignore[misc]
    @staticmethod
    def executor_type(max_workers: int, mp_context: object = None, **options: Any) -> Any:
        """Like a process pool, it does not retry a crash."""
        env = {"PYTHONPATH": os.environ.get("PYTHONPATH", "")}  # where the jobs find the `test` package
        return Client(working_dir=None).executor(max_workers, cpus=0.1, max_attempts=1, env=env, **options)


if __name__ == "__main__":
    suite = cpython(sys.argv[1], SUITES[sys.argv[1]])
    # Without a context, the test of a failing initializer expects the log message in this process.
    own: dict[str, Any] = {} if sys.argv[1] == "FailingInitializerMixin" else {"ctx": "spawn"}
    case = type(sys.argv[1], (suite, ClusterMixin, unittest.TestCase), own)
    names = [name for name in unittest.TestLoader().getTestCaseNames(case) if name not in NOT_APPLICABLE]
    result = unittest.TextTestRunner(verbosity=2).run(unittest.TestSuite(map(case, names)))
    sys.exit(not (names and result.wasSuccessful()))
