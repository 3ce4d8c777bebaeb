"""Smoke tests in environments other than .venv: the newest Python, and the lowest versions that pyproject.toml
allows."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import uv

from tests.support.platforms.programs import from_conda
from tests.support.repository import ROOT

NEWEST_PYTHON = "3.15"  # the newest for which every dependency has a wheel
TOOLS = ("pytest", "pytest-asyncio", "pytest-xdist", "hypothesis")  # any version, since users do not need them
SMOKE = (
    "tests/unit/test_packages.py",
    "tests/unit/coordination/leader/submitting/test_validation_reuse.py",  # compares encoded JSON
    "tests/unit/coordination/leader/test_new_leader.py",  # depends on the order of asyncio's callbacks
    "tests/cluster/jobs/test_one_node.py::test_process_gets_its_exact_arguments_and_its_result_and_logs_are_kept",
    "tests/cluster/jobs/test_one_node.py::test_job_survives_a_killed_node_and_keeps_its_exit_code",
    "tests/cluster/nodes/test_failover.py::test_kill_9_of_the_leader_loses_and_duplicates_nothing",
)
USERS_OF_LIBRARIES = (
    "tests/conformance",
    "tests/unit/p2p/cluster/transport/test_links.py",
    "tests/unit/p2p/monitoring/test_tracing.py",
)


def run(*command: str | Path) -> None:
    env = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "UV_CONSTRAINT"))}
    if mirror := env.get("PIP_INDEX_URL"):
        env.setdefault("UV_DEFAULT_INDEX", mirror)  # uv ignores pip's settings
    done = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"


def environment(folder: Path, base: str | Path, resolution: str) -> Path:
    """Installs the project into a new environment, and returns its Python."""
    python = folder / "bin/python"
    run(uv.find_uv_bin(), "venv", "--python", base, folder)
    install = (uv.find_uv_bin(), "pip", "install", "--python", python, "--only-binary", ":all:")
    run(*install, "--resolution", resolution, "-e", f"{ROOT}[traces]")
    run(*install, *TOOLS)  # keeps the installed versions
    return python


def test_newest_python_runs_jobs_and_survives_a_killed_leader(tmp_path):
    base = from_conda(tmp_path / "conda", f"python={NEWEST_PYTHON}") / "python"
    python = environment(tmp_path / "venv", base, "highest")
    run(python, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/t", *SMOKE)


@pytest.mark.campaign("versions")
def test_lowest_versions_of_the_dependencies_work(tmp_path):
    python = environment(tmp_path / "venv", sys.executable, "lowest-direct")
    calm = ("-W", "ignore::DeprecationWarning")  # old packages trigger these in each other
    tests = ("-m", "not campaign", *SMOKE, *USERS_OF_LIBRARIES)
    run(python, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/t", *calm, *tests)


@pytest.mark.campaign("versions")
@pytest.mark.parametrize("machine", ["x86_64", "aarch64"])
@pytest.mark.parametrize("minor", range(11, int(NEWEST_PYTHON.partition(".")[2]) + 1), ids="3.{}".format)
def test_every_dependency_has_a_wheel_for_the_documented_glibc(tmp_path, minor, machine):
    """pip takes the newest version, and compiles it if only older ones have a suitable wheel."""
    glibc = re.search(r"glibc 2\.(\d+)", (ROOT / "docs/reference/limits.md").read_text())[1]
    target = ("--python-version", f"3.{minor}", "--python-platform", f"{machine}-manylinux_2_{glibc}")
    resolve, newest = (uv.find_uv_bin(), "pip", "compile", "--python", sys.executable, *target), tmp_path / "newest.txt"
    run(*resolve, "--extra", "traces", "--output-file", newest, "pyproject.toml")
    run(*resolve, "--only-binary", ":all:", newest)
