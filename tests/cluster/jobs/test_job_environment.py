"""A program prints the same in the user's shell and as a job, whichever Python, modules and folders it uses."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.nodes import NodeProcess

ROOT = Path(__file__).parents[3]
PROGRAM = """
import json, os, sys
import app, config, pydantic
print(json.dumps([sys.prefix, app.__file__, config.WHOSE, pydantic.VERSION, sys.path, os.environ["PWD"], os.getcwd()]))
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node started as in the tutorial: manually, in the project's activated environment."""
    node = NodeProcess(tmp_path_factory.mktemp("surroundings"), ["--no-populate"])
    own = Path(sys.prefix)
    node.environment = {"VIRTUAL_ENV": str(own), "PATH": f"{own}/bin:{os.environ['PATH']}", "PYTHONPATH": ""}
    node.environment["PYTHONUNBUFFERED"] = "1"
    with node:
        yield node


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A user's project, with its own pydantic and with modules that have the same names as ours."""
    folder = tmp_path_factory.mktemp("project")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / "venv"], check=True)
    (packages,) = (folder / "venv/lib").glob("python*/site-packages")
    (packages / "pydantic.py").write_text("VERSION = 'as their author likes it'")
    (folder / "config").mkdir()
    (folder / "config/__init__.py").write_text("WHOSE = 'mine'")
    (folder / "app.py").write_text("")
    (folder / "program.py").write_text(PROGRAM)
    return folder


def output(node: NodeProcess, id: str) -> str:
    return (node.data / f"jobs/{id}.1/stdout").read_text()


def test_job_imports_the_same_modules_as_in_the_shell(node: NodeProcess, project: Path) -> None:
    command = ["venv/bin/python", "program.py"]
    shell = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    told = subprocess.run(
        command, cwd=project, env={**shell, "PWD": str(project)}, check=True, capture_output=True, text=True
    )
    id = node.submit(command=command, cwd=str(project))
    node.wait_for(id, "completed")
    assert output(node, id) == told.stdout


@pytest.mark.parametrize("env", [{}, {"PYTHONPATH": "lib"}])
def test_print_reaches_the_log_at_once_but_a_pipe_is_buffered(node: NodeProcess, project: Path, env: dict) -> None:
    python = "venv/bin/python -c 'import os, sys; print(sys.argv[1]); os._exit(0)'"
    id = node.submit(command=["sh", "-c", f"{python} logged; {python} piped | cat"], cwd=str(project), env=env)
    node.wait_for(id, "completed")
    assert output(node, id) == "logged\n"


def test_bare_python_is_not_the_interpreter_of_the_node(node: NodeProcess) -> None:
    id = node.submit(command=["python", "-c", "import sys; print(sys.prefix)"])
    node.wait_for(id, "completed")
    assert output(node, id).strip() != sys.prefix


def test_tilde_means_the_home_folder_of_the_node(node: NodeProcess, project: Path) -> None:
    programs = f"~/{os.path.relpath(project / 'venv/bin', Path.home().resolve())}"
    for job in ({"command": [f"{programs}/python", "-V"]}, {"command": ["python", "-V"], "env": {"PATH": programs}}):
        assert node.wait_for(node.submit(**job, max_attempts=1), "completed", "failed")["error"] is None


def test_example_modules_can_run_as_jobs(node: NodeProcess) -> None:
    id = node.submit(command=["p2p-python", "-m", "examples.learner", "--help"])
    node.wait_for(id, "completed")


def test_stdin_of_the_job_reaches_its_process(node: NodeProcess) -> None:
    script = 'echo "in $PWD"; exit 3'
    id = node.submit(command=["bash", "-s"], stdin=script, no_retry_exit_codes=[3])
    assert node.wait_for(id, "failed")["exit_code"] == 3
    assert output(node, id) == f"in {node.data}/jobs/{id}.1\n"
    assert node.job(id)["stdin"] == script
