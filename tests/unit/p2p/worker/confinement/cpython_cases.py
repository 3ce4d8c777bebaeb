"""Runs test cases of the installed CPython, and prints each result as a line of JSON. It runs as a job.

python cpython_cases.py test.test_shutil test.test_socket.TestUnixDomain.testStrAddr ...
"""

import json
import os
import re
import sys
import unittest
from collections.abc import Iterator

# A network namespace does not keep these socket families on this machine.
OTHER_HOSTS = re.compile(r"VSOCK|QIPCRTR|Bluetooth|RDS|TIPC")


class Result(unittest.TestResult):
    """Prints ``[case, outcome, detail]``. A case that ends the process has only the outcome "started"."""

    def __init__(self) -> None:
        super().__init__()
        self._output, self._failed = os.dup(1), set()
        os.dup2(2, 1)

    def report(self, test, outcome, detail=""):
        if test.id() not in self._failed:
            os.write(self._output, json.dumps([test.id(), outcome, detail]).encode() + b"\n")

    def startTest(self, test):
        super().startTest(test)
        self.report(test, "started")

    def addSuccess(self, test):
        self.report(test, "passed")

    def addSkip(self, test, reason):
        self.report(getattr(test, "test_case", test), "skipped", reason)

    def addFailure(self, test, err):
        self.report(test, "failed", self._exc_info_to_string(err, test)[-1_000:])
        self._failed.add(test.id())

    def addSubTest(self, test, subtest, err):
        if err is not None:
            self.addFailure(test, err)

    addError = addFailure

    def addExpectedFailure(self, test, err):
        self.report(test, "failed as expected")

    def addUnexpectedSuccess(self, test):
        self.report(test, "passed unexpectedly")


def cases(suite) -> Iterator[unittest.TestCase]:
    for test in suite:
        yield from cases(test) if isinstance(test, unittest.TestSuite) else [test]


def main(*names: str) -> None:
    from test import support

    support.use_resources, support.verbose = [], 0  # by default, the tests may contact other hosts
    result = Result()
    found = cases(unittest.defaultTestLoader.loadTestsFromNames(names))
    unittest.TestSuite(case for case in found if not OTHER_HOSTS.search(case.id())).run(result)


if __name__ == "__main__":
    main(*sys.argv[1:])
