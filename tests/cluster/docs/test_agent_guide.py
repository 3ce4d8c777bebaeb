"""Runs the commands of the guide for coding agents that ships in the package."""

from __future__ import annotations

import io
import zipfile
from pathlib import Path

import yaml

from p2p.deploy import wheels
from tests.support.nodes import ROOT, node_offering
from tests.support.sources.documents import Page, run

GUIDE = "p2p/cli/skills/p2pctl/SKILL.md"
TRAIN = """
import pathlib, sys
rate = float(sys.argv[2]) if sys.argv[1:] else 0.5
pathlib.Path("metrics.csv").write_text(f"epoch,val_loss\\n1,{1 - rate}\\n")
pathlib.Path("model").write_text(str(rate))
print("trained at", rate)
"""


def test_commands_of_the_guide_work(tmp_path: Path) -> None:
    project, home = tmp_path / "project", tmp_path / "node"
    project.mkdir()
    home.mkdir()
    (project / "train.py").write_text(TRAIN)
    with Page(GUIDE) as page, node_offering(home, {"cpus": 4, "memory_mb": 4096, "gpus": []}) as node:
        *commands, _install = page.take("bash")
        output = run("\n".join(commands) + 'echo "$job"', project, P2P_URL=node.url)
        node.wait_for(output.split()[-1], "cancelled")
    assert "trained at 0.5" in output
    assert (project / "model").read_text() == "0.5"
    assert (tmp_path / "best/model").read_text() == "0.1"


def test_help_ends_with_the_path_of_the_guide(tmp_path: Path) -> None:
    path = run("p2pctl --help", tmp_path).splitlines()[-1].removeprefix("For coding agents: ")
    assert Path(path).read_bytes() == (ROOT / GUIDE).read_bytes()


def test_guide_is_installed_as_a_skill(tmp_path: Path) -> None:
    """The rules are those of agentskills.io/specification."""
    run(Page(GUIDE).take("bash")[-1], tmp_path, HOME=str(tmp_path))
    (skill,) = tmp_path.glob(".agents/skills/*/SKILL.md")
    before, header, _ = skill.read_text().split("---\n", 2)
    fields = yaml.safe_load(header)
    assert not before and fields.keys() == {"name", "description"}
    assert fields["name"] == skill.parent.name == Path(GUIDE).parent.name
    assert 0 < len(fields["description"]) <= 1024


def test_wheel_has_the_guide() -> None:
    """tests/cluster/deploy/test_installed.py checks that the build backend's wheel has every source file."""
    assert GUIDE in wheels.sources(ROOT)
    assert f"p2porchestrator/{GUIDE}" in zipfile.ZipFile(io.BytesIO(wheels.running().content)).namelist()
