"""Each case of CPython's tests for sockets, processes and files has the same result confined and unconfined.

The tests come from the installed package. Cases that fail in both jobs, such as those of a missing protocol, agree.
"""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatch
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.cluster import netns
from tests.support.patience import HUNG
from tests.support.platforms.programs import lack
from tests.unit.p2p.worker.confinement import cpython_cases, one_job
from tests.unit.p2p.worker.confinement.one_job import Kernel

PYTHON = "/usr/bin/python3"  # .ci/packages installs its tests
UNCONFINED = Kernel(0)
KERNELS = {
    "landlock-1": Kernel(1),
    "landlock-2": Kernel(2),
    "landlock-4": Kernel(4),
    "landlock-4-without-mounts": Kernel(4, has_mounts=False),
    "newest": Kernel(sys.maxsize),
}
IN_CI = ("landlock-1", "landlock-4", "landlock-4-without-mounts")  # one for each way to hide files
# A shard is one job. The shards run side by side, because these tests mostly sleep.
ALL = (
    *((f"test.test_multiprocessing_{method}",) for method in ("spawn", "forkserver", "fork")),
    ("test.test_asyncio",),
    ("test.test_socket", "test.test_shutil", "test.test_multiprocessing_main_handling"),
)
SHORT = (
    (
        *(f"test.test_shutil.{name}" for name in ("TestMove", "TestCopyTree", "TestRmTree")),
        *(f"test.test_socket.{name}" for name in ("TestUnixDomain", "TestLinuxAbstractNamespace", "BasicTCPTest")),
        *(f"test.test_multiprocessing_fork.WithProcessesTest{name}" for name in ("Listener", "Lock", "SharedCTypes")),
        "test.test_multiprocessing_fork.WithManagerTestRemoteManager",
        "test.test_asyncio.test_unix_events.SelectorEventLoopUnixSocketTests",
    ),
)
LEAST_PASSED = {ALL: 3_000, SHORT: 80}  # so that a suite which cannot start does not agree with itself
REPEATS = 3  # of a case that differs, because some depend on timing
SHARD_SECONDS = 24 * HUNG


class Difference(NamedTuple):
    cases: str  # a pattern
    kernels: Sequence[str]
    reason: str


MUST_DIFFER: tuple[Difference, ...] = ()  # no case uses what a job may not reach


class Result(NamedTuple):
    outcome: str = "not run"
    detail: str = ""


@pytest.fixture(scope="module", autouse=True)
def _can_run() -> None:
    if reason := netns.why_no_namespaces():
        lack(reason)
    if not any(Path("/usr/lib").glob("python3*/test/test_socket.py")):
        lack("CPython's tests are not installed (Debian: run .ci/packages)")


def run(shards: Sequence[Iterable[str]], kernel: Kernel) -> dict[str, Result]:
    program = Path(cpython_cases.__file__)

    def output(names: Iterable[str]) -> str:
        return one_job.output_of([PYTHON, program.name, *names], kernel, files=[program], seconds=SHARD_SECONDS)

    with ThreadPoolExecutor(len(shards)) as threads:
        lines = "".join(threads.map(output, shards)).splitlines()
    return {case: Result(*result) for case, *result in map(json.loads, lines)}


@cache
def reference(shards: Sequence[Iterable[str]]) -> dict[str, Result]:
    results = run(shards, UNCONFINED)
    outcomes = Counter(result.outcome for result in results.values())
    failures = {case: result.detail.splitlines()[-1:] for case, result in results.items() if result.outcome == "failed"}
    print("unconfined:", outcomes, json.dumps(failures, indent=1))
    assert outcomes["passed"] >= LEAST_PASSED[shards] and not any("_FailedTest" in case for case in results)
    return results


def differences(shards: Sequence[Iterable[str]], kernel: Kernel) -> dict[str, tuple[Result, Result]]:
    """The unconfined and the confined result of each case whose outcomes differ in every repetition."""
    plain, confined = reference(shards), run(shards, kernel)
    found = _differing({*plain, *confined}, plain, confined)
    for _ in range(REPEATS):
        if found:
            print("repeating:", json.dumps(found, indent=1))
            names = {case.rpartition("(")[2].removesuffix(")") for case in found}  # as in "setUpClass (NAME)"
            found = _differing(found, run([sorted(names)], UNCONFINED), run([sorted(names)], kernel))
    return found


def _differing(cases: Iterable[str], *runs: dict[str, Result]) -> dict[str, tuple[Result, Result]]:
    pairs = {case: tuple(results.get(case, Result()) for results in runs) for case in sorted(cases)}
    return {case: (first, other) for case, (first, other) in pairs.items() if first.outcome != other.outcome}


@pytest.mark.parametrize(
    ("shards", "kernel"),
    [
        *(pytest.param(SHORT, name, id=f"short-{name}", marks=pytest.mark.system) for name in IN_CI),
        *(pytest.param(ALL, name, id=f"all-{name}", marks=pytest.mark.campaign("cpython")) for name in KERNELS),
    ],
)
def test_only_the_listed_cases_differ_in_a_confined_job(shards, kernel):
    found = differences(shards, KERNELS[kernel])
    listed = [difference.cases for difference in MUST_DIFFER if kernel in difference.kernels]
    expected = {case for case in reference(shards) if any(fnmatch(case, pattern) for pattern in listed)}
    assert {case: found[case] for case in found.keys() - expected} == {}
    assert expected - found.keys() == set(), "these no longer differ"
