"""Declaring outputs with ``submit --output``, ``sbatch --outputs`` and in job files."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from p2p.cli.client import CliClient
from p2p.cli.output.terminal import say
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.jobfile import reader
from p2p.system.errors import CommandFailed, Usage
from tests.support.cli import DONE, USAGE
from tests.support.inside import p2pctl

ID, ROOT = "1mad7476caqw2fxtjcvj6", "a" * 64
Posted = list[dict[str, Any]]


@pytest.fixture
def posted(monkeypatch: pytest.MonkeyPatch) -> Posted:
    """The submitted jobs, and ``{"upload": True}`` for each uploaded directory."""
    bodies: Posted = []

    def post(client: CliClient, path: str, body: dict[str, Any], *, key: str | None = None) -> dict[str, Any]:
        bodies.append(body)
        return {"id": ID, "created": True}

    def send(*arguments: Any, **options: Any) -> dict[str, Any]:
        bodies.append({"upload": True})
        return {"working_dir": ROOT}

    monkeypatch.setattr(CliClient, "post_once", post)
    monkeypatch.setattr(WorkingFolder, "send", send)
    return bodies


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "project" / "src").mkdir(parents=True)
    (tmp_path / "project" / "src" / "train.py").touch()
    (tmp_path / "link").symlink_to("project")
    return tmp_path / "project"


@pytest.mark.parametrize("separator", [["--"], []])
def test_output_after_the_program_is_an_option_of_the_program(posted: Posted, separator: list[str]) -> None:
    assert p2pctl("submit", "--output", "a,b", "--output=./c/", *separator, "sort", "--output", "d").code == DONE
    assert (posted[0]["outputs"], posted[0]["command"]) == (["a,b", "c"], ["sort", "--output", "d"])


@pytest.mark.parametrize(
    ("options", "path", "expected"),
    [
        ([], "project/out", "out"),
        ([], "project", "."),
        ([], "link/out/", "out"),
        (["--cwd", "src"], "project/src/out", "out"),
        (["--working-dir", "."], "project/src/out", "src/out"),
        (["--working-dir", "../link", "--cwd", "src"], "project/src/out", "out"),
    ],
)
def test_an_absolute_path_becomes_relative_to_the_start_directory(
    posted: Posted, project: Path, options: list[str], path: str, expected: str
) -> None:
    result = p2pctl("submit", *options, "--output", f"{project.parent}/{path}", "--", "true", cwd=project)
    assert (result.code, posted[-1]["outputs"]) == (DONE, [expected])


@pytest.mark.parametrize(
    ("options", "path", "message"),
    [
        (["--working-dir", "."], "{project}2/out", "is outside"),
        (["--working-dir", ".", "--cwd", "src"], "{project}/out", "is outside"),
        (["--working-dir", "."], "*.pt", "is a pattern"),
        (["--no-cwd"], "{project}/out", "must be a relative path"),
    ],
)
def test_an_invalid_output_is_rejected_before_the_upload(
    posted: Posted, project: Path, options: list[str], path: str, message: str
) -> None:
    result = p2pctl("submit", *options, "--output", path.format(project=project), "--", "true", cwd=project)
    assert (result.code, posted) == (USAGE, [])
    assert "--output: " in result.err
    assert message in result.err


def test_a_command_that_writes_outside_the_uploaded_copy_gets_a_warning(posted: Posted, project: Path) -> None:
    out = f"{project}/out"
    words = ("--output", out, "--", "train", f"--dir={out}")
    assert "use the relative path out" in p2pctl("submit", "--working-dir", ".", *words, cwd=project).err
    assert "relative path" not in p2pctl("submit", *words, cwd=project).err


def test_sbatch_collects_outputs_from_directives_and_the_command_line(posted: Posted, project: Path) -> None:
    script = "#!/bin/sh\n#SBATCH -J fit -a 0-3 --outputs=runs/%x-%a --outputs b%%\n#SBATCH --outputs c -o train.log\n"
    assert p2pctl("sbatch", "--outputs", f"{project}/d", stdin=f"{script}true\n", cwd=project).code == DONE
    assert posted[0]["outputs"] == ["runs/fit-{array_index}", "b%", "c", "d"]
    assert posted[0]["slurm"]["output"] == "train.log"


@pytest.mark.parametrize("option", ["--output", "--outpu", "--out", "-o"])
def test_sbatch_output_and_its_abbreviations_name_the_log_file(posted: Posted, option: str) -> None:
    assert p2pctl("sbatch", option, "train.log", "--wrap=true").code == DONE
    assert "outputs" not in posted[0]
    assert posted[0]["slurm"]["output"] == "train.log"


@pytest.mark.parametrize(("path", "message"), [("run-%j", "%j is not supported"), ("../out", "'../out' must be")])
def test_sbatch_names_the_line_of_an_invalid_output(posted: Posted, path: str, message: str) -> None:
    result = p2pctl("sbatch", stdin=f"#!/bin/sh\n#SBATCH --outputs={path}\n#SBATCH --outputs=ok\ntrue\n")
    assert (result.code, posted) == (USAGE, [])
    assert f"stdin:2: --outputs: {message}" in result.err


def test_sbatch_names_its_option_in_an_error_from_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    def reject(*arguments: Any) -> None:
        raise CommandFailed("overlaps", status=422, field="outputs")

    monkeypatch.setattr(CliClient, "post_once", reject)
    assert "--outputs: overlaps" in p2pctl("sbatch", "--outputs=out", "--wrap=true").err


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("command: [a]\noutputs: ./out/", ["out"]),
        ("command: [a]\noutputs: 1.10", ["1.10"]),
        ("command: [a]\noutputs: [007, 2026-01-31, no]", ["007", "2026-01-31", "no"]),
        ("command: [a]\noutputs:\n  # - out", None),
        ('{"command": ["a"], "outputs": "a"}\n{"command": ["a"], "outputs": ["b", "c"]}', ["b", "c"]),
    ],
)
def test_outputs_in_a_job_file_are_read_as_written(tmp_path: Path, text: str, expected: list[str] | None) -> None:
    (tmp_path / "jobs").write_text(text)
    assert reader.read(tmp_path / "jobs", note=say)[-1].body.get("outputs") == expected


@pytest.mark.parametrize(("value", "line"), [("~", 2), ("\n- out\n- /tmp", 4)])
def test_a_job_file_error_names_the_line_of_the_output(tmp_path: Path, value: str, line: int) -> None:
    (tmp_path / "jobs").write_text(f"command: [a]\noutputs: {value}\n")
    with pytest.raises(Usage, match=f"jobs:{line}: outputs.* must be a relative path"):
        reader.read(tmp_path / "jobs", note=say)
