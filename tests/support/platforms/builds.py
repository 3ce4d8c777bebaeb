"""Earlier builds of the project, for compatibility tests."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.platforms.programs import lack
from tests.support.repository import GIT

PREVIOUS_RELEASE = "20296193"  # 0.6.0
TOO_OLD_RELEASE = "ec71545f"  # 0.5.0
# CHANGELOG.md has their versions.
FIRST_RELEASE, SECOND_RELEASE, THIRD_RELEASE, FOURTH_RELEASE = "0afae84", "cbc1c88c", "75a3d704", "5a01ac4f"
FIFTH_RELEASE = "61fb0272"  # 0.4.0
SIXTH_RELEASE = "ec71545f"  # 0.5.0
RELEASES = (FIRST_RELEASE, SECOND_RELEASE, THIRD_RELEASE, FOURTH_RELEASE, FIFTH_RELEASE, SIXTH_RELEASE)
LATEST_RELEASE = RELEASES[-1]


def unpack(commit: str, into: Path) -> Path:
    """Extract the project at a commit. A clone without that commit counts as a missing program."""
    if not unpacked(commit, into):
        lack(f"this clone does not have {commit}")
    return into


def needs_runner_of(commit: str) -> None:
    if commit == FIRST_RELEASE and not hasattr(os, "pidfd_open"):
        pytest.skip("the first release cannot run jobs on conda's Python")


def node_prefix(commit: str, into: Path) -> list[str]:
    """A `NodeProcess.prefix` that runs the node of this commit instead of the present one."""
    needs_runner_of(commit)
    there = unpack(commit, into)
    script, python = there / "run", shlex.quote(sys.executable)
    script.write_text(
        f'#!/bin/sh\nshift 2\nexport PYTHONPATH="{there}"\nexec {python} "{there}/scripts/p2p_orchestrator.py" "$@"\n'
    )
    script.chmod(0o755)
    return [str(script)]


def unpacked(commit: str, into: Path) -> bool:
    """Extract the project at a commit into a folder. Returns False if the clone lacks that commit."""
    packed = subprocess.run([*GIT, "archive", commit], capture_output=True, check=False)
    if packed.returncode:
        return False
    into.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", into], input=packed.stdout, check=True)
    return True
