"""Earlier builds of the project, for compatibility tests."""

from __future__ import annotations

import shlex
import subprocess
import sys
from pathlib import Path

from tests.support.platforms.programs import lack
from tests.support.repository import GIT

PREVIOUS_RELEASE = "c2a8f173"  # 0.6.0
TOO_OLD_RELEASE = "ec71545f"  # 0.5.0


def unpack(commit: str, into: Path) -> Path:
    """Extract the project at a commit. A clone without that commit counts as a missing program."""
    if not unpacked(commit, into):
        lack(f"this clone does not have {commit}")
    return into


def node_prefix(commit: str, into: Path) -> list[str]:
    """A `NodeProcess.prefix` that runs the node of this commit instead of the present one."""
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
