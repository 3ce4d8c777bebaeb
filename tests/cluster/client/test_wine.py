"""The installed client on a Windows build of Python under Wine, against a Linux node."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path, PureWindowsPath

import pytest

from tests.support.cli import Said, environment
from tests.support.nodes import ROOT, NodeProcess
from tests.support.platforms.wine import Windows

pytestmark = pytest.mark.campaign("windows")

COPY = """
import pathlib, shutil, sys
pathlib.Path(sys.argv[2]).mkdir(parents=True, exist_ok=True)
shutil.copy(sys.argv[1], sys.argv[2])
"""


@dataclass
class Laptop:
    windows: Windows
    node: NodeProcess
    project: Path

    @property
    def top(self) -> PureWindowsPath:
        return PureWindowsPath("C:/", self.project.relative_to(self.windows.drive_c))

    def write(self, name: str, text: str) -> None:
        (self.project / name).parent.mkdir(parents=True, exist_ok=True)
        (self.project / name).write_text(text)

    def p2pctl(self, *words: object) -> Said:
        variables = environment(self.node, P2P_TRACEBACK="1")
        variables = {name: value for name, value in variables.items() if not name.startswith(("XDG_", "PYTHON"))}
        done = self.windows.python("-m", "p2p", *map(str, words), cwd=self.project, env=variables)
        errors = done.stderr.decode(errors="replace")
        assert done.returncode == 0, errors
        return Said(subprocess.CompletedProcess(words, 0, done.stdout.decode(errors="replace"), errors))


@pytest.fixture(scope="module")
def windows(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Windows]:
    windows = Windows(tmp_path_factory.mktemp("windows"))
    try:
        windows.install()
        yield windows
    finally:
        windows.stop()


@pytest.fixture
def laptop(windows: Windows, running_node: NodeProcess, tmp_path: Path) -> Laptop:
    """The project's path has a space, and a letter that the code page lacks (ray-project/ray#64222)."""
    laptop = Laptop(windows, running_node, windows.drive_c / tmp_path.name / "my Ω")
    laptop.write("src/save.py", COPY)
    laptop.write("conf/a.yaml", "a")
    return laptop


def test_first_job_of_the_readme_runs_and_continues(laptop: Laptop) -> None:
    arguments = "--working-dir examples/spirals -- python train.py"
    assert f"p2pctl run {arguments}\n" in (ROOT / "README.md").read_text()
    example = laptop.project / "examples/spirals"
    shutil.copytree(ROOT / "examples/spirals", example, ignore=shutil.ignore_patterns("out"))
    assert "epoch 10:" in laptop.p2pctl("run", *arguments.split()).out
    first_model = (example / "out/model.npz").read_bytes()

    said = laptop.p2pctl("run", *arguments.split(), "--epochs", 12)
    assert "resuming after epoch 10" in said.out
    rows = (example / "out/metrics.csv").read_text().splitlines()[1:]
    assert [int(row.split(",")[0]) for row in rows] == list(range(1, 13))
    assert (example / "out/model.npz").read_bytes() != first_model


def test_checkpoint_with_a_forbidden_name_continues(laptop: Laptop) -> None:
    laptop.write("train.sh", "echo step >> ckpt-12:30")
    for _ in range(2):
        laptop.p2pctl("run", "--", "sh", "train.sh")
    assert {path.name: path.read_text() for path in laptop.project.glob("ckpt*")} == {"ckpt-12%3A30": "step\nstep\n"}


def test_relative_paths_may_have_backslashes(laptop: Laptop) -> None:
    laptop.p2pctl("run", "--", "python", r".\src\save.py", r"CONF\a.yaml", r"runs\exp1")
    assert (laptop.project / "runs/exp1/a.yaml").read_text() == "a"


def test_paths_in_options_may_have_backslashes(laptop: Laptop) -> None:
    """As in dstackai/dstack#1680."""
    laptop.write("conf/requirements.txt", "")
    laptop.p2pctl("files", "put", laptop.top / "conf", "settings")
    options = ["--working-dir", laptop.top, "--environment", r"conf\requirements.txt", "--output", r"runs\new"]
    options += ["--input", r"settings:data\set", "--resume-with", r"--resume runs\new\last.pt"]
    laptop.p2pctl("run", *options, "--", "python", r"src\save.py", r"data\set\a.yaml", r"runs\new")
    assert (laptop.project / "runs/new/a.yaml").read_text() == "a"
    assert laptop.p2pctl("job", "last", "--json").json["resume_with"] == ["--resume", "runs/new/last.pt"]


def test_absolute_paths_and_file_urls_lead_to_the_copy(laptop: Laptop) -> None:
    """The URLs are spelled as in ray-project/ray#22640 and #66365."""
    top = laptop.top
    laptop.write("my data/b.txt", "b")
    laptop.write("show.py", "import json, os, sys; print(json.dumps(sys.argv[1:]).replace(os.getcwd(), '@'))")
    expected = {
        rf"{top}\conf\a.yaml": "@/conf/a.yaml",
        rf"{top}\my data\b.txt": "@/my data/b.txt",
        f"--out={top}\\out\\": "--out=@/out/",
        f"c{top.as_posix()[1:]}/conf": "@/conf",
        rf"file:///{top}\mlruns": "file://@/mlruns",
        (top / "mlruns").as_uri(): "file://@/mlruns",
        rf"sqlite:///{top}\study.db": "sqlite:///@/study.db",
    }
    assert laptop.p2pctl("run", "--", "python", "show.py", *expected).json == list(expected.values())


def test_other_arguments_and_the_output_are_unchanged(laptop: Laptop) -> None:
    """Ray's client let the node's shell expand variables (ray-project/ray#63797)."""
    words = ["--config $CONFIG_PATH", "%PATH%", "*", "~", r"\d+", r"one\ntwo", "Ω ✓"]
    laptop.write("show.sh", """printf '%s\\n' "$@" | tee Ω.txt""")
    expected = "".join(f"{word}\n" for word in words)
    assert laptop.p2pctl("run", "--", "sh", "show.sh", *words).out == expected
    assert (laptop.project / "Ω.txt").read_text() == expected
    assert laptop.p2pctl("logs", "last").out == expected


def test_grid_brings_back_the_files_of_each_run(laptop: Laptop) -> None:
    laptop.write("conf/b.yaml", "b")
    laptop.p2pctl("run", "--grid", r"file=conf\a.yaml,conf\b.yaml", "--", "python", "src/save.py", "{file}", "out")
    assert sorted(path.read_text() for path in laptop.project.glob("p2p-runs/*/*/out/*")) == ["a", "b"]
