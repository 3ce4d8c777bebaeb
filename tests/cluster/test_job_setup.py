"""Jobs with their own code get their environment, which is built once per node."""

from __future__ import annotations

import time
import zipfile
from collections import Counter
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from coordination.http.link import Link, address
from p2p.files.scan import scan
from p2p.files.upload import upload
from tests.support.nodes import NodeProcess, wait_until

PROJECT = '[project]\nname = "mine"\nversion = "0"\nrequires-python = ">=3.11"\ndependencies = ["tiny-model"]\n'
PROGRAM = "import sys, tiny_model, tiny_data\nprint(tiny_model.NAME, tiny_data.NAME, sys.argv[1])\n"


class Index(ThreadingHTTPServer):
    """Serves two tiny wheels and counts the requests for each path."""

    def __init__(self, folder: Path) -> None:
        self.asked = Counter[str]()
        wheels = [_make_wheel(folder, "tiny_model", needs="tiny-data"), _make_wheel(folder, "tiny_data")]
        links = (f'<a data-core-metadata="true" href="{name}">{name}</a>' for name in wheels)
        (folder / "index.html").write_text("".join(links))
        super().__init__(("127.0.0.1", 0), partial(_Handler, directory=str(folder)))
        self.url = f"http://127.0.0.1:{self.server_port}/"


class _Handler(SimpleHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path.endswith(".whl"):
            time.sleep(1)  # simulate a large package, so that downloads can overlap
        self.server.asked[self.path] += 1  # type: ignore[attr-defined]
        super().do_GET()

    def log_message(self, format: str, *args: Any) -> None: ...


def _make_wheel(folder: Path, name: str, *, needs: str = "") -> str:
    """Write a wheel and return its file name. Its metadata is written beside it, as on PyPI, because uv otherwise reads
    each wheel twice."""
    about, requires = f"{name}-1.0.dist-info", f"Requires-Dist: {needs}\n" if needs else ""
    files = {
        f"{name}.py": f"NAME = {name!r}\n",
        f"{about}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n{requires}",
        f"{about}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[f"{about}/RECORD"] = "".join(f"{path},,\n" for path in (*files, f"{about}/RECORD"))
    file = f"{name}-1.0-py3-none-any.whl"
    (folder / f"{file}.metadata").write_text(files[f"{about}/METADATA"])
    with zipfile.ZipFile(folder / file, "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)
    return file


@pytest.fixture(scope="module")
def index(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Index]:
    with Index(tmp_path_factory.mktemp("index")) as index:
        thread = Thread(target=index.serve_forever)
        thread.start()
        yield index
        index.shutdown()
        thread.join()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, index: Index) -> Iterator[NodeProcess]:
    node = NodeProcess(tmp_path_factory.mktemp("node"), ["--no-populate"])
    node.environment = {"UV_FIND_LINKS": index.url, "UV_NO_INDEX": "1", "UV_PROJECT_ENVIRONMENT": "/nowhere/at/all"}
    with node:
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
    jobs = together(node, 6, working_dir=root, command=["uv", "run", "train.py", "7"])
    for job in jobs:
        node.wait_for(job, "completed")
        assert output(node, job) == "tiny_model tiny_data 7\n"
    assert {path: count for path, count in index.asked.items() if path.endswith(".whl")} == {
        "/tiny_model-1.0-py3-none-any.whl": 1,
        "/tiny_data-1.0-py3-none-any.whl": 1,
    }
    installed = list((node.data / "jobs").glob("*.1/work/.venv/lib/*/site-packages/tiny_data.py"))
    assert len(installed) == 6 and len({path.stat().st_ino for path in installed}) == 1, "all are linked to the cache"


def test_setup_runs_once_and_its_jobs_get_its_files(node: NodeProcess, project: Path) -> None:
    runs = node.folder / "runs"
    line = f"echo x >> {runs}; uv sync -q; echo made > made"
    command = ["sh", "-c", ".venv/bin/python train.py 8; cat made; echo mine > made"]
    for job in together(node, 4, working_dir=send(node, project), setup=line, command=command):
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
    def knows_all_workers() -> bool:
        """A new leader keeps retrying a failed job, in case another node joins."""
        lost = node.submit(command=["/no/such/program"], requires={"cpus": 0.01}, retry_backoff_seconds=0)
        return node.wait_for(lost, "failed")["failed_attempts"] == 1

    wait_until(knows_all_workers)
    line = "echo 'no compiler here' >&2; exit 2"
    for job in together(node, 3, working_dir=send(node, project), setup=line, command=["true"]):
        record = node.wait_for(job, "failed")
        assert record["error"].startswith("its setup failed with exit code 2: echo 'no compiler here'")
        assert record["failed_attempts"] == 1, "no other node could run it"
        status, text = node.request("GET", f"/jobs/{job}/logs?stream=stderr")
        assert (status, text) == (200, "no compiler here\n")


def test_url_input_is_downloaded_once_into_the_job_folder(node: NodeProcess, index: Index) -> None:
    inputs = {"data/page": f"{index.url}index.html"}
    for job in together(node, 3, inputs=inputs, command=["cat", "data/page"]):
        node.wait_for(job, "completed")
        assert "tiny_model" in output(node, job)
    assert index.asked["/index.html"] == 1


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
