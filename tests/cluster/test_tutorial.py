"""README.md and docs/tutorial.md: every block as it stands, in order, in one shell, in a checkout of its own."""

from __future__ import annotations

import socket
from pathlib import Path

from tests.support.checkout import checkout, on_free_ports
from tests.support.documents import Page, run

# What the blocks print, in order: what the page says of them, as far as it is the same every time.
README = ("42\n", "three nodes run", " passed", "alive")
TUTORIAL = (
    "42\n",
    "alive",
    "step 10 loss",
    '"loss"',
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
        assert found >= 0, f"{word!r} was not said after {output[:at][-300:]!r}:\n{output}"
        at = found


def test_the_readme_does_what_it_says(tmp_path: Path) -> None:
    """The demo ends as soon as its nodes run (test_demo has the rest), and the tests are one small file: all of them
    would be this very run."""
    with Page("README.md") as page, checkout(tmp_path) as here:
        first, more, three, fleet = page.take("bash")
        *starts, status = three.splitlines()
        assert "\n".join(starts) in Page("docs/tutorial.md").text, "the tutorial has them run"
        assert "p2pctl fleet up" in fleet  # test_fleet has that, on hosts to ssh to
        sweep = Page("docs/how-to/sweep.md").text  # tests/lab runs that
        assert all(line.partition("  ")[0].replace("scripts/", "") in sweep for line in fleet.splitlines()[-2:])
        script, url = on_free_ports(first + more + status.replace("9101", "8770"))
        script = script.replace("scripts/test ", "scripts/test -n 0 tests/unit/p2p/raft/test_quorum.py ")
        says(README, run(script, here, P2P_URL=url, P2P_DEMO_MINUTES="0.001"))
    assert (here / "logs/p2p.log").exists(), "where the runbooks look for it"


def test_the_tutorial_does_what_it_says(tmp_path: Path) -> None:
    with Page("docs/tutorial.md") as page, checkout(tmp_path) as here:
        script, url = on_free_ports("\n".join(page.take("bash")))
        says(TUTORIAL, run(script, here, P2P_URL=url))
        assert (here / "data" / socket.gethostname() / "node.lock").exists()
