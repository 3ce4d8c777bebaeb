"""Runs the guide to reinforcement learning against a real node with two cores."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support import forked_shell
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.platforms.programs import needs, needs_packages
from tests.support.sources.documents import Page, run

SEPARATOR = "end of a block"


@pytest.mark.campaign("variants")
def test_example_learns_and_is_rolled_back(tmp_path: Path) -> None:
    needs("curl")
    needs_packages("numpy")
    with Page("docs/guides/reinforcement-learning.md") as page:
        assert page.take("yaml") == [(ROOT / "examples/language/jobs.yaml").read_text()]
        script = f"echo {SEPARATOR}\n".join(page.take("bash"))
    (tmp_path / "jobs.yaml").write_text("kinds: {}")
    (tmp_path / "resources.yaml").write_text("{cpus: 2, memory_mb: 4000, gpus: []}")
    flags, settings = ["--resources", str(tmp_path / "resources.yaml")], {"jobs_file": str(tmp_path / "jobs.yaml")}
    with NodeProcess(tmp_path / "node", flags, settings) as node:
        output = run(script, ROOT, P2P_URL=node.url, PATH=forked_shell.search_path())
        wait_until(lambda: not node.request("GET", "/jobs?state=running")[1]["jobs"])
    _, queried, watched, rolled_back, _ = output.split(f"{SEPARATOR}\n")
    _tagged, first, *_, last = queried.splitlines()
    assert first != last == "pots evil rats"
    for name in ("best-a", "best-b"):
        earliest, newest = re.search(rf"^{name} .* reward (\S+) .*-> (\S+)$", watched, re.MULTILINE).groups()
        assert float(earliest) < float(newest)
    assert re.search(r"^withdrawn: best-a@\S+, rollouts-a@\S+$", rolled_back, re.MULTILINE), rolled_back
    assert re.fullmatch(r"\w{4} \w{4} \w{4}", rolled_back.splitlines()[-1])
