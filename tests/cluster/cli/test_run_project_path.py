"""``p2pctl run`` with programs that are given ``$PWD``, on a node that sees the project."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.cli import Said, p2pctl
from tests.support.nodes import NodeProcess


@dataclass
class Project:
    node: NodeProcess
    top: Path

    def write(self, name: str, text: str) -> None:
        (self.top / name).parent.mkdir(parents=True, exist_ok=True)
        (self.top / name).write_text(text)

    def lines(self, name: str) -> list[str]:
        return sorted((self.top / name).read_text().splitlines())

    def p2pctl(self, *words: object) -> Said:
        said = p2pctl(*words, via=self.node, cwd=self.top, XDG_STATE_HOME=str(self.top.parent / "state"))
        assert said.code == 0, said.err
        return said


@pytest.fixture
def project(running_node: NodeProcess, tmp_path: Path) -> Project:
    project = Project(running_node, tmp_path / "project")
    project.write(".gitignore", "data/\nout/\n")
    project.write("data/rows", "ignored\n")
    project.write("add.sh", 'echo "row $1" >> "$2"')
    subprocess.run(["git", "init", "--quiet", project.top], check=True)
    return project


def test_ignored_data_is_read_below_the_projects_path(project: Project) -> None:
    project.write("read.sh", 'cat "$1/data/rows"')
    assert project.p2pctl("run", "--", "sh", "read.sh", project.top).out == "ignored\n"
    project.p2pctl("fetch", "last", "../stored")
    assert not (project.top / "../stored/data").exists()


def test_projects_path_is_a_repository(project: Project) -> None:
    said = project.p2pctl("run", "--", "git", "-C", project.top, "rev-parse", "--is-inside-work-tree")
    assert said.out == "true\n"


def test_grids_append_to_one_file(project: Project) -> None:
    for values in ("a=1,2", "a=3,4"):
        project.p2pctl("run", "--grid", values, "--", "sh", "add.sh", "{a}", project.top / "results.csv")
    project.p2pctl("run", "--attach", "last")
    assert project.lines("results.csv") == ["row 1", "row 2", "row 3", "row 4"]


@pytest.mark.parametrize("argument", ["", "out", "out/model"])
def test_writes_below_an_absolute_path_are_private_and_restored(project: Project, argument: str) -> None:
    if not argument:
        project.write("out/model", "a local trial\n")
    script = f"""
        model="$1{"/out/model".removeprefix(f"/{argument}".rstrip("/"))}"
        if [ "$P2P_ATTEMPT" = 1 ]; then mkdir -p out; echo saved > "$model"; exit 1; fi
        cat "$model"; echo resumed >> "$model"; ! grep -s saved {project.top}/out/model"""
    project.write("train.sh", script)
    retry = ["--max-attempts", 2, "--retry-backoff", 0]
    assert project.p2pctl("run", *retry, "--", "sh", "train.sh", project.top / argument).out == "saved\n"


@pytest.mark.parametrize("name", ["model.txt", "scores.csv", "out/scores.csv"])
def test_runs_of_a_grid_overwrite_their_own_copies(project: Project, name: str) -> None:
    project.write("save.sh", 'mkdir -p out; test ! -e "$2" && echo "$1" > "$2"')
    for values in ("a=1,2", "a=3,4"):
        project.p2pctl("run", "--grid", values, "--", "sh", "save.sh", "{a}", project.top / name)
    assert sorted(int(path.read_text()) for path in project.top.glob(f"p2p-runs/*/*/{name}")) == [1, 2, 3, 4]


def test_fresh_run_does_not_find_the_first_ones_checkpoint(project: Project) -> None:
    for number in range(10):
        project.write(f"out/note-{number}", "the user's")
    project.write("train.sh", 'mkdir -p out; test ! -e "$1/out/model" && touch "$1/out/model"')
    for _ in range(2):
        project.p2pctl("run", "--no-continue", "--", "sh", "train.sh", project.top)


def test_single_runs_append_to_one_file(project: Project) -> None:
    for number in (1, 2):
        project.p2pctl("run", "--", "sh", "add.sh", number, project.top / "results.csv")
    assert project.lines("results.csv") == ["row 1", "row 2"]


def test_collected_table_has_one_header(project: Project) -> None:
    project.write("add.sh", 'test -e "$TABLE" || echo name > "$TABLE"; echo "row $1" >> "$TABLE"')
    project.p2pctl("run", "--grid", "a=1,2", "--env", f"TABLE={project.top}/a.csv", "--", "sh", "add.sh", "{a}")
    assert project.lines("a.csv") == ["name", "row 1", "row 2"]


def test_data_that_is_too_large_to_copy_is_read_after_the_advised_change(project: Project) -> None:
    with (project.top / "data/sparse").open("wb") as file:
        file.truncate(2 << 30)
    project.write("read.sh", 'cat "$1/data/rows" || true')
    said = project.p2pctl("run", "--", "sh", "read.sh", project.top)
    assert "'data/' was not copied" in said.err and "--output none" in said.err
    assert project.p2pctl("run", "--output", "none", "--", "sh", "read.sh", project.top).out == "ignored\n"
