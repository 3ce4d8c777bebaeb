"""``submit --file`` with cached steps, whose file is inside the directory that they upload."""

from __future__ import annotations

import subprocess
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


WRITERS = """
- {cache: true, working_dir: ., outputs: [data, runs, db, kept, .], command: [sh, -c, "wc data/raw.csv"]}
- {cache: true, working_dir: ., cwd: sub, outputs: [report.txt], command: [sh, -c, "date > report.txt"]}
"""


def test_fetched_outputs_are_left_out_of_the_upload_but_inputs_are_not(idle_node: NodeProcess, tmp_path: Path) -> None:
    def submit_with(*paths: str) -> tuple[list[bool], str]:
        for path in paths:
            (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / path).write_text(f"{path}\n")
        said = p2pctl("submit", "--json", "--file", tmp_path / "steps.yaml", via=idle_node)
        return said.json["cached"], " ".join(said.err.split())

    (tmp_path / "steps.yaml").write_text(WRITERS)
    (tmp_path / ".p2pignore").write_text("!/kept/\n")
    submit_with("sub/code.py", "db/tracked")
    for words in (["init", "-q"], ["add", "db"]):
        subprocess.run(["git", "-C", tmp_path, *words], check=True)
    submit_with()
    cached, said = submit_with("sub/report.txt", "runs/1/model", "data/train.csv")
    assert cached == [True, True]
    assert "declared outputs not sent: data/, runs/, sub/report.txt (to send one, add !/data/ to .p2pignore)" in said
    for path in ("data/raw.csv", "db/new", "kept/model", "report.txt"):
        assert submit_with(path)[0] == [False, False], path
