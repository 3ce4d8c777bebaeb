"""The tests and documented examples of every release pass on this build. P2P_RELEASE_OPTIONS selects among them."""

from __future__ import annotations

import faulthandler
import os
import shlex
from pathlib import Path

import pytest

from tests.releases.checkouts import run_release
from tests.releases.selection import COMMITS, Suite
from tests.support.platforms.builds import unpack

pytestmark = pytest.mark.system
# Every release must pass the tests of the previous one, so that one has the part with the fixed name.
PARTS = {commit: f"releases-{commit}" for commit in COMMITS} | {COMMITS[0]: "releases"}


@pytest.mark.parametrize(
    "commit", [pytest.param(commit, marks=pytest.mark.campaign(PARTS[commit])) for commit in COMMITS]
)
def test_suite_of_a_release_passes(commit: str, tmp_path: Path) -> None:
    faulthandler.cancel_dump_traceback_later()  # `release_plugin` limits each test of the release instead
    workers = len(os.sched_getaffinity(0)) + 1
    options = shlex.split(os.environ.get("P2P_RELEASE_OPTIONS", ""))
    results = run_release(commit, tmp_path, [f"-n{workers}", "--dist=loadfile", *options])
    print(results.summary())
    if problems := results.problems():
        pytest.fail("\n\n".join(problems), pytrace=False)


def test_sample_of_the_latest_release_passes(tmp_path: Path) -> None:
    options = ["-k", "test_failed_program_is_not_retried"]
    results = run_release(COMMITS[0], tmp_path, options, sample="tests/cluster/cli/test_run.py")
    assert "ran" in results.states.values()
    assert results.problems() == []


@pytest.mark.parametrize("commit", COMMITS)
def test_documented_imports_work(commit: str, tmp_path: Path) -> None:
    imports = Suite(unpack(commit, tmp_path)).documented_imports
    assert imports
    for module, name in imports:
        assert hasattr(__import__(module, fromlist=[name]), name), f"from {module} import {name}"
