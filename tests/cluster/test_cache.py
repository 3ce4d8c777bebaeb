"""``submit --file`` with cached steps, whose file is inside the directory that they upload."""

from __future__ import annotations

from pathlib import Path

from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess

STEPS = """
- {name: use, cache: true, working_dir: ., from: [make], command: [%s]}
- {name: make, cache: true, working_dir: ., command: [sh, make.sh]}
"""


def test_editing_one_step_runs_only_that_step_and_editing_the_code_runs_all(
    idle_node: NodeProcess, tmp_path: Path
) -> None:
    def cached(command: str, code: str) -> list[bool]:
        (tmp_path / "steps.yaml").write_text(STEPS % command)
        (tmp_path / "make.sh").write_text(code)
        said = p2pctl("submit", "--json", "--file", tmp_path / "steps.yaml", via=idle_node)
        assert ("make is unchanged" in said.err) == said.json["cached"][1]
        return said.json["cached"]

    assert cached("ls", "true") == [False, False]
    assert cached("du", "true") == [False, True]
    assert cached("du", "true; true") == [False, False]
