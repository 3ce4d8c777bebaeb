"""``p2pctl node``: managing a node from the installed package, without a checkout."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cli import Said, p2pctl
from tests.support.nodes import wait_until
from tests.support.platforms.checkout import end
from tests.support.ports import free_port


@pytest.fixture
def folder(tmp_path: Path):
    yield tmp_path
    wait_until(lambda: not end(tmp_path))


def test_a_node_is_started_shown_and_stopped(folder: Path) -> None:
    port = str(free_port())

    def node(*words: str) -> Said:
        return p2pctl("node", *words, cwd=folder)

    def output(*words: str, code: int = 0) -> str:
        said = node(*words)
        assert said.code == code, said.err
        return said.out + said.err

    assert "start one: p2pctl node start" in output("status", "--port", port, code=1)
    started = node("start", "--port", port, "--no-populate")
    assert port in started.out + started.err
    assert started.code == 0 or "does not respond" in started.err, started.err  # it started anyway
    wait_until(lambda: node("status", "--port", port).code == 0)
    status = node("status", "--json", "--port", port).json
    assert (status["answers"], status["data_dir"].startswith(str(folder))) == (True, True)
    wait_until(lambda: "listens on" in output("logs", "-n", "1000"))  # the node responds before its start is complete
    assert "has stopped" in output("stop")
    assert "no node runs" in output("stop", code=1)
