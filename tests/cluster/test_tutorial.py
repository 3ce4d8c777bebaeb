"""Runs every block of README.md and docs/tutorial.md as written, in order, in one shell and a separate checkout."""

from __future__ import annotations

import socket
from pathlib import Path

from tests.support.checkout import checkout, on_free_ports
from tests.support.documents import Page, run

# The deterministic parts of the blocks' output, in order.
README = ("42\n", "three nodes run", " passed", "alive")
TUTORIAL = (
    "42\n",
    "alive",
    "trained with lr 0.01 and width 64",
    "params.width: 64 -> 128",
    "is reused",
    "no such data set",
    "it ended with 3",
    "fits on no node",
    "3 voters",
    "still here",
)


def says(words: tuple[str, ...], output: str) -> None:
    at = 0
    for word in words:
        found = output.find(word, at)
        assert found >= 0, f"{word!r} is missing after {output[:at][-300:]!r}:\n{output}"
        at = found


def test_readme_commands_work(tmp_path: Path) -> None:
    """The demo stops as soon as its nodes run (test_demo covers the rest). The tests are limited to one small file,
    because the whole suite would include this test."""
    with Page("README.md") as page, checkout(tmp_path) as here:
        first, more, three, fleet = page.take("bash")
        *starts, status = three.splitlines()
        assert "\n".join(starts) in Page("docs/tutorial.md").text, "the tutorial's test runs these lines"
        assert "p2pctl fleet up" in fleet  # test_fleet runs it on ssh hosts
        sweep = Page("docs/how-to/sweep.md").text  # tests/lab runs that
        assert all(line.partition("  ")[0].replace("scripts/", "") in sweep for line in fleet.splitlines()[-2:])
        script, url = on_free_ports(first + more + status.replace("9101", "8770"))
        script = script.replace("scripts/test ", "scripts/test -n 0 tests/unit/p2p/raft/test_quorum.py ")
        says(README, run(script, here, P2P_URL=url, P2P_DEMO_MINUTES="0.001"))
    assert (here / "logs/p2p.log").exists(), "where the runbooks look for it"


def test_tutorial_commands_work(tmp_path: Path) -> None:
    with Page("docs/tutorial.md") as page, checkout(tmp_path) as here:
        script, url = on_free_ports("\n".join(page.take("bash")))
        says(TUTORIAL, run(script.replace("pipeline.yaml --wait", "pipeline.yaml --wait 2>&1"), here, P2P_URL=url))
        assert (here / "data" / socket.gethostname() / "node.lock").exists()
