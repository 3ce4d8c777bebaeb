"""Every test runs in exactly one tier, every part runs nightly, and CI proves what the README promises."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys

import pytest
import yaml

from tests.support.ports import BLOCK, free_port
from tests.support.repository import ROOT
from tests.support.sources.ci_tests import runs_in_ci
from tests.tiers import PARTS, SYSTEM_FOLDERS

PAGE, SECURITY = ROOT / "docs/testing.md", ROOT / "docs/concepts/security.md"
TESTS = {
    "unit/test_a.py": "def test_unit(): ...\n@mark.system\ndef test_slow(): ...\n",
    "cluster/test_b.py": "def test_node(): ...\n@mark.quick\ndef test_core(): ...\n",
    "cluster/test_c.py": "@mark.quick\n@mark.campaign('crashes')\ndef test_long(): ...\n",
    "lab/test_d.py": "def test_lab(): ...\n",
}
SHARDED = "-p xdist.plugin -p tests.sharding -p tests.reporting -n 2 --dist loadfile"


def run_pytest(folder, files, arguments):
    for name, text in {**files, "__init__.py": ""}.items():
        (file := folder / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"from pytest import mark\n{text}")
    (folder / "tests/support").mkdir()
    for name in ("tiers.py", "sharding.py", "reporting.py", "support/repository.py"):
        shutil.copy(ROOT / "tests" / name, folder / "tests" / name)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "tests.tiers", "-q"]
    return subprocess.run([*command, *arguments.split()], cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.system
@pytest.mark.parametrize(
    ("arguments", "selected"),
    [
        ("", "core unit"),
        ("--system", "node slow"),
        ("tests/lab", "lab"),
        ("--part crashes", "long"),
        ("--all", "core lab long node slow unit"),
        ("tests/cluster", "core node"),
        ("tests/cluster/test_c.py", "long"),
    ],
)
def test_arguments_select_their_tier(tmp_path, arguments, selected):
    done = run_pytest(tmp_path, TESTS, f"--collect-only {arguments}")
    assert (done.returncode, sorted(re.findall(r"::test_(\w+)", done.stdout))) == (0, selected.split())


@pytest.mark.system
def test_mark_that_collection_would_overlook_is_rejected(tmp_path):
    done = run_pytest(tmp_path, {"test_a.py": "@getattr(mark, 'system')\ndef test_slow(): ..."}, "")
    assert "test_slow would never run" in done.stderr


@pytest.mark.system
def test_shares_run_each_test_once_and_report_failures_of_all_phases(tmp_path):
    failing = {
        "unit/test_setup.py": "def test_setup(missing): ...",
        "unit/test_call.py": "def test_call(): assert False",
        "unit/test_teardown.py": "def test_teardown(request): request.addfinalizer(lambda: 1 / 0)",
    }
    done = run_pytest(tmp_path, TESTS | failing, SHARDED)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert "[100%]" in done.stdout and "1 failed, 3 passed, 2 errors" in done.stdout


@pytest.mark.system
def test_worker_that_dies_while_it_collects_its_share_fails_the_run(tmp_path):
    done = run_pytest(tmp_path, TESTS | {"unit/test_crash.py": "import os; os._exit(0)"}, SHARDED)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED


def test_nightly_workflow_runs_every_part():
    workflow = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())
    assert workflow["jobs"]["campaigns"]["strategy"]["matrix"]["part"] == list(PARTS)


def test_system_folders_exist():
    assert [folder for folder in SYSTEM_FOLDERS if not folder.is_dir()] == []


@pytest.mark.parametrize(("page", "heading"), [(PAGE, "What CI proves"), (SECURITY, "What is protected")])
def test_every_promise_names_a_test_that_ci_runs(page, heading):
    rows = page.read_text().partition(f"## {heading}")[2].partition("|---|---|\n")[2].partition("\n\n")[0]
    named = {row: re.findall(r"`([\w/]+)::(\w+)`", row) for row in rows.strip().splitlines()}
    assert named and all(named.values())
    tests = [f"tests/{file}.py::{test}" for found in named.values() for file, test in found]
    assert [test for test in tests if not runs_in_ci(test)] == []


def test_two_processes_never_get_the_same_port():
    ours = {free_port() for _ in range(BLOCK + 1)}
    code = f"from tests.support.ports import free_port; print(*(free_port() for _ in range({BLOCK + 1})))"
    theirs = set(map(int, subprocess.check_output([sys.executable, "-c", code], cwd=ROOT).split()))
    assert len(ours | theirs) == 2 * (BLOCK + 1)
