"""A node whose newer system calls all fail, as on Linux 4.4, in gVisor or in an old Docker."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import inside
from tests.support.cli import DONE, environment
from tests.support.nodes import wait_until
from tests.support.platforms import old_kernel
from tests.support.platforms.checkout import end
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


def test_setup_sigterm_restart_and_stop_work_without_newer_system_calls(folder: Path) -> None:
    """tests/unit/p2p/system/test_syscalls.py also covers calls that fail with EPERM."""
    port = str(free_port())
    prefix = [*old_kernel.command("ENOSYS"), sys.executable, "-m", "p2p"]
    url = f"127.0.0.1:{port}"
    env = environment(P2P_URL=url)

    def p2pctl(*words: str) -> str:
        done = subprocess.run([*prefix, *words], cwd=folder, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    p2pctl("node", "start", "--node-id", "n1", "--port", port, "--no-populate")
    (folder / "project").mkdir()
    (folder / "project/file").write_text("copied")
    assert p2pctl("submit", "--wait", "--working-dir=project", "--setup=cp file made", "--", "cat", "made") == "copied"

    job = inside.p2pctl("submit", "--grace", "12", "--", "sh", "-c", TRAINER_UNDER_A_TRAP, cwd=folder, P2P_URL=url).id
    wait_until((folder / "training").exists)
    inside.p2pctl("cancel", job, P2P_URL=url)
    wait_until((folder / "saved").exists)

    lock = folder / "data/n1/node.lock"
    killed = lock.read_text().strip()
    os.kill(int(killed), signal.SIGKILL)
    wait_until(lambda: lock.read_text().strip() not in ("", killed))
    wait_until(lambda: inside.p2pctl("status", P2P_URL=url).code == DONE)
    assert "and answers" in p2pctl("node", "status", "--node-id", "n1", "--port", port)
    p2pctl("node", "stop", "--node-id", "n1", "--port", port)
    assert not lock.read_text().strip()
