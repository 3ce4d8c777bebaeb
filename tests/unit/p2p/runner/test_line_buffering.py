"""A plain ``print`` reaches the log immediately, and pipes between programs stay as in a shell."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from p2p.features.engines import worker_site
from p2p.runner import line_buffering

PRINTS_AND_DIES = "import os; print('epoch 1'); os._exit(0)"
OLD_PYTHONS = sorted(Path.home().glob(".pyenv/versions/[23].[67].*/bin/python"))


def output(folder, program, env=None, *, python=sys.executable, to="file", script='exec "$@"'):
    env = {"PYTHONDONTWRITEBYTECODE": "1", **(env or {})}
    (folder / "bin").mkdir(exist_ok=True)
    (folder / "bin/main.py").write_text(program)
    reading, writing = os.pipe()
    if to == "log pipe":
        line_buffering.mark_as_log(writing)
    with (folder / "log").open("w+") as log, open(reading) as pipe:  # noqa: PTH123
        command, stdout = ["/bin/sh", "-c", script, "sh", python, "bin/main.py"], log if to == "file" else writing
        done = subprocess.run(command, env=env | line_buffering.variables(env), cwd=folder, stdout=stdout, stderr=-1)
        os.close(writing)
        assert (done.returncode, done.stderr) == (0, b"")
        return pipe.read() + (folder / "log").read_text()


@pytest.mark.parametrize("python", [sys.executable, *OLD_PYTHONS], ids=str)
@pytest.mark.parametrize(("to", "expected"), [("file", "epoch 1\n"), ("log pipe", "epoch 1\n"), ("program", "")])
def test_only_a_pipe_to_a_program_is_buffered(tmp_path, python, to, expected):
    assert output(tmp_path, PRINTS_AND_DIES, python=python, to=to) == expected


@pytest.mark.parametrize("python", [sys.executable, *OLD_PYTHONS], ids=str)
def test_program_has_its_own_sitecustomize_and_search_path(tmp_path, python):
    (tmp_path / "sitecustomize.py").write_text("print('own'); value = 7")
    program = f"import sitecustomize, sys; print(sitecustomize.value); print(sys.path[1]); {PRINTS_AND_DIES}"
    printed = output(tmp_path, program, {"PYTHONPATH": str(tmp_path)}, python=python)
    assert printed.split("\n") == ["own", "7", str(tmp_path), "epoch 1", ""]


def test_sitecustomize_that_runs_this_one_is_not_run_again(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("print('own')")
    first = str(Path(worker_site.__file__).parent)
    program = f"import sitecustomize; print(sitecustomize.__file__); {PRINTS_AND_DIES}"
    script = f'PYTHONPATH={first}:$PYTHONPATH exec "$@"'
    printed = output(tmp_path, program, {"PYTHONPATH": str(tmp_path)}, script=script)
    assert printed == f"own\n{first}/sitecustomize.py\nepoch 1\n"


def test_script_that_extends_an_empty_search_path_still_imports_from_its_directory(tmp_path):
    (tmp_path / "settings.py").write_text("print('found')")
    assert output(tmp_path, "import settings", script='PYTHONPATH=$PYTHONPATH:lib exec "$@"') == "found\n"


@pytest.mark.parametrize("value", ["1", ""])
def test_job_that_sets_pythonunbuffered_is_left_alone(value):
    assert line_buffering.variables({"PYTHONUNBUFFERED": value}) == {}
