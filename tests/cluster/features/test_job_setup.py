"""Jobs with their own code get their environment, which is built once per node."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.http.link import Link, address
from p2p.transfer.sending.scan import scan
from p2p.transfer.sending.upload import upload
from tests.support import cli
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.servers.package_index import Index, make_wheel

PROJECT = '[project]\nname = "mine"\nversion = "0"\nrequires-python = ">=3.11"\ndependencies = ["tiny-model"]\n'
PROGRAM = "import sys, tiny_model, tiny_data\nprint(tiny_model.NAME, tiny_data.NAME, sys.argv[1])\n"


@pytest.fixture(scope="module")
def index(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Index]:
    folder = tmp_path_factory.mktemp("index")
    make_wheel(folder, "tiny_model", needs="tiny-data")
    make_wheel(folder, "tiny_data")
    with Index(folder) as index:
        yield index


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, index: Index) -> Iterator[NodeProcess]:
    with pytest.MonkeyPatch.context() as patch:  # a node with its own `environment` could not be a fork
        patch.setenv("UV_DEFAULT_INDEX", index.url)
        patch.setenv("UV_PROJECT_ENVIRONMENT", "/nowhere/at/all")
        with NodeProcess(tmp_path_factory.mktemp("node"), ["--no-populate"]) as node:
            yield node


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("project")
    (folder / "pyproject.toml").write_text(PROJECT)
    (folder / "train.py").write_text(PROGRAM)
    return folder


def send(node: NodeProcess, folder: Path) -> str:
    scanned, link = scan(folder), Link(address("n1", node.address, token=None, tls=None))
    try:
        upload(link, scanned)
    finally:
        link.close()
    return scanned.tree.root


def output(node: NodeProcess, job: str, stream: str = "stdout") -> str:
    return (node.data / f"jobs/{job}.1/{stream}").read_text()


def together(node: NodeProcess, count: int, **job: Any) -> list[str]:
    """Submit identical jobs that are small enough to run concurrently, and return their ids."""
    status, answer = node.request("POST", "/jobs", {"jobs": [{**job, "requires": {"cpus": 0.01}}] * count})
    assert status == 201, answer
    return list(answer["ids"])


def test_concurrent_uv_runs_download_each_package_once(node: NodeProcess, project: Path, index: Index) -> None:
    root = send(node, project)
    jobs = together(node, 3, working_dir=root, command=["uv", "run", "train.py", "7"])
    for job in jobs:
        node.wait_for(job, "completed")
        assert output(node, job) == "tiny_model tiny_data 7\n"
    assert index.downloads() == {"tiny_model-1.0-py3-none-any.whl": 1, "tiny_data-1.0-py3-none-any.whl": 1}
    assert len(list(node.data.glob("setup/[0-9a-f]*/log"))) == 1, "the environment was built once"


def test_setup_runs_once_and_its_jobs_get_its_files(node: NodeProcess, project: Path) -> None:
    runs = node.folder / "runs"
    line = f"echo x >> {runs}; uv sync -q; echo made > made"
    command = ["sh", "-c", ".venv/bin/python train.py 8; cat made; echo mine > made"]
    for job in together(node, 2, working_dir=send(node, project), setup=line, command=command):
        node.wait_for(job, "completed")
        assert output(node, job) == "tiny_model tiny_data 8\nmade\n"
    assert runs.read_text() == "x\n"


def test_uv_pip_install_in_setup_makes_an_environment_for_the_jobs(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "requirements.txt").write_text("tiny-model\n")
    (tmp_path / "train.py").write_text(PROGRAM)
    root, line = send(node, tmp_path), "uv pip install -r requirements.txt"
    for python in (["python"], ["uv", "run"]):
        job = node.submit(working_dir=root, setup=line, command=[*python, "train.py", "9"], max_attempts=1)
        assert node.wait_for(job, "completed", "failed")["error"] is None
        assert output(node, job) == "tiny_model tiny_data 9\n"


def test_failed_setup_is_reported_in_the_job_log_and_error(node: NodeProcess, project: Path) -> None:
    node.wait_until_workers_are_known()
    line = "echo 'no compiler here' >&2; exit 2"
    for job in together(node, 3, working_dir=send(node, project), setup=line, command=["true"]):
        record = node.wait_for(job, "failed")
        assert record["error"].startswith("its setup failed with exit code 2: echo 'no compiler here'")
        assert record["failed_attempts"] == 1, "no other node could run it"
        status, text = node.request("GET", f"/jobs/{job}/logs?stream=stderr")
        assert (status, text) == (200, "no compiler here\n")


def test_url_input_is_downloaded_once_into_the_job_folder(node: NodeProcess, index: Index) -> None:
    inputs = {"data/page": f"{index.url}/tiny-model/index.html"}
    for job in together(node, 3, inputs=inputs, command=["cat", "data/page"]):
        node.wait_for(job, "completed")
        assert "tiny_model" in output(node, job)
    assert index.asked["/simple/tiny-model/index.html"] == 1


def test_running_setup_is_shown_by_why_and_in_the_log(node: NodeProcess, project: Path, tmp_path: Path) -> None:
    line = f"echo step one; until [ -e {tmp_path}/go ]; do sleep 0.05; done"
    command = ["sh", "-c", f"until [ -e {tmp_path}/end ]; do sleep 0.05; done"]
    job = node.submit(working_dir=send(node, project), setup=line, command=command)
    wait_until(lambda: p2pctl("why", job, via=node).out.endswith("n1 is running its setup\n  last stderr: step one\n"))
    (tmp_path / "go").touch()
    assert node.wait_for(job, "running")["progress"] is None
    (tmp_path / "end").touch()
    node.wait_for(job, "completed")
    assert output(node, job, "stderr") == "step one\n"


def test_setup_process_dies_with_its_node(node: NodeProcess, project: Path) -> None:
    pid = node.folder / "pid"
    line = f"echo $$ > {pid}.new; mv {pid}.new {pid}; sleep 1000"
    job = node.submit(working_dir=send(node, project), setup=line, command=["true"])
    wait_until(pid.exists)
    process = Path(f"/proc/{pid.read_text().strip()}")
    assert process.exists()
    node.kill()
    wait_until(lambda: not process.exists())
    pid.unlink()
    node.start()
    wait_until(pid.exists)
    assert node.job(job)["state"] == "claimed", "the job waits for the setup to run again"
    assert node.request("POST", f"/jobs/{job}/cancel")[0] == 200
    process = Path(f"/proc/{pid.read_text().strip()}")
    wait_until(lambda: not process.exists())


@pytest.mark.campaign("variants")
def test_command_that_enters_a_job_has_its_environment_after_a_restart(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "requirements.txt").write_text("tiny-model\n")
    job = node.submit(working_dir=send(node, tmp_path), environment="requirements.txt", command=["sleep", "1000"])
    node.wait_for(job, "running")
    node.kill()
    node.start()
    said = cli.p2pctl("jobs", "exec", job, "--", "python", "-c", "import tiny_model; print(tiny_model.NAME)", via=node)
    assert (said.out, said.err) == ("tiny_model\n", "")
    p2pctl("cancel", job, via=node)


def test_unused_lock_file_is_named_by_submit_and_by_job(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text(PROJECT)
    (tmp_path / "pdm.lock").write_text("")
    said = p2pctl("submit", "--working-dir", tmp_path, "--", "uv", "run", "true", via=node)
    assert "warning: pdm.lock is not used" in said.err
    node.wait_for(job := said.out.strip(), "completed")
    assert "its environment: pdm.lock is not used" in p2pctl("job", job, via=node).out


def test_frozen_line_is_named_by_submit_and_by_the_failure(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "requirements.txt").write_text("tiny-model\nsix @ file:///croot/six_1700000000000/work\n")
    options = ("--working-dir", tmp_path, "--environment", "requirements.txt", "--max-attempts", "1")
    said = p2pctl("submit", *options, "--", "true", via=node)
    assert "warning: requirements.txt, line 2 (six @" in said.err
    assert node.wait_for(said.out.strip(), "failed")["error"].startswith("requirements.txt, line 2 (six @")


def test_mistyped_environment_is_rejected_before_the_upload(node: NodeProcess, project: Path) -> None:
    said = p2pctl("submit", "--working-dir", project, "--environment", "requirements.txt", "--", "true", via=node)
    said.refused(cli.USAGE, "--environment: there is no file requirements.txt")
