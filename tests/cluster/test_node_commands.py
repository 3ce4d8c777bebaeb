"""``p2pctl node``: managing a node from the installed package, without a checkout."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.checkout import end
from tests.support.nodes import wait_until
from tests.support.ports import free_port


@pytest.fixture
def folder(tmp_path: Path):
    yield tmp_path
    wait_until(lambda: not end(tmp_path))


def test_a_node_is_started_shown_and_stopped(folder: Path) -> None:
    port = str(free_port())

    def ask(*words: str) -> subprocess.CompletedProcess[str]:
        order = [sys.executable, "-m", "p2p", "node", *words]
        return subprocess.run(order, cwd=folder, capture_output=True, text=True, check=False)

    def node(*words: str, code: int = 0) -> str:
        done = ask(*words)
        assert done.returncode == code, done.stderr
        return done.stdout + done.stderr

    assert "start one: p2pctl node start" in node("status", "--port", port, code=1)
    started = ask("start", "--port", port, "--no-populate")
    assert port in started.stdout + started.stderr
    assert started.returncode == 0 or "does not respond" in started.stderr, started.stderr  # it started anyway
    wait_until(lambda: ask("status", "--port", port).returncode == 0)
    told = json.loads(ask("status", "--json", "--port", port).stdout)
    assert (told["answers"], told["data_dir"].startswith(str(folder))) == (True, True)
    assert "listens on" in node("logs", "-n", "1000")
    assert "has stopped" in node("stop")
    assert "no node runs" in node("stop", code=1)
