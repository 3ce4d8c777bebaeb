"""A node whose newer system calls all fail, as on Linux 4.4, in gVisor or in an old Docker."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import old_kernel
from tests.support.checkout import end
from tests.support.cli import environment
from tests.support.nodes import wait_until
from tests.support.ports import free_port

# The outer shell has a trap, so it waits for its child and does not pass SIGTERM on.
TRAINER_UNDER_A_TRAP = """
trap : TERM
sh -c 'trap "touch saved; exit" TERM; touch training; while :; do sleep 0.05; done'
"""


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path
    wait_until(lambda: not end(tmp_path))


@pytest.mark.parametrize("error", ["ENOSYS", pytest.param("EPERM", marks=pytest.mark.campaign("crashes"))])
def test_setup_sigterm_restart_and_stop_work_without_newer_system_calls(folder: Path, error: str) -> None:
    port = str(free_port())
    prefix = [*old_kernel.command(error), sys.executable, "-m", "p2p"]
    env = {**environment(), "P2P_URL": f"127.0.0.1:{port}"}

    def p2pctl(*words: str, check: bool = True) -> str:
        done = subprocess.run([*prefix, *words], cwd=folder, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == 0 or not check, done.stderr
        return done.stdout.strip()

    p2pctl("node", "start", "--node-id", "n1", "--port", port, "--no-populate")
    (folder / "project").mkdir()
    (folder / "project/file").write_text("copied")
    assert p2pctl("submit", "--wait", "--working-dir=project", "--setup=cp file made", "--", "cat", "made") == "copied"

    job = p2pctl("submit", "--grace", "12", "--", "sh", "-c", TRAINER_UNDER_A_TRAP)
    wait_until((folder / "training").exists)
    p2pctl("cancel", job)
    wait_until((folder / "saved").exists)

    lock = folder / "data/n1/node.lock"
    killed = lock.read_text().strip()
    os.kill(int(killed), signal.SIGKILL)
    wait_until(lambda: lock.read_text().strip() not in ("", killed))
    wait_until(lambda: "and answers" in p2pctl("node", "status", "--node-id", "n1", "--port", port, check=False))
    p2pctl("node", "stop", "--node-id", "n1", "--port", port)
    assert not lock.read_text().strip()
