"""Runs the examples of the guide to components against a real node."""

from __future__ import annotations

from pathlib import Path

from tests.support import forked_shell
from tests.support.nodes import NodeProcess
from tests.support.ports import free_port
from tests.support.sources.documents import Page, activated, run


def test_examples_run_as_written(running_node: NodeProcess, tmp_path: Path) -> None:
    with Page("docs/guides/components.md") as page:
        script = "\n".join(page.take("bash")).replace("9999", str(free_port()))
    said = run(script, tmp_path, P2P_URL=running_node.url, PATH=f"{forked_shell.programs()}:{activated()['PATH']}")
    assert "trained on game0 game1\ngame1\n" in said
    assert "players: 2 stopped" in said
