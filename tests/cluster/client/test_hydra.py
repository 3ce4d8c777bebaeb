"""The Hydra launcher on a real node, with Hydra from PyPI and our wheel installed beside it."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.nodes import ROOT, NodeProcess, node_offering
from tests.support.platforms.libraries import shared_python
from tests.support.sources.documents import SECONDS, Page, activated, run

Multirun = Callable[..., subprocess.CompletedProcess[str]]
TRAIN = """
import json, os, pathlib
import hydra
from hydra.core.hydra_config import HydraConfig
from hydra.utils import get_original_cwd, to_absolute_path


@hydra.main(version_base=None, config_path=".", config_name="config")
def train(config):
    output = pathlib.Path(HydraConfig.get().runtime.output_dir)
    (output / "x.txt").write_text(str(config.x))
    if config.x == "fail":
        raise ValueError("the loss is NaN")
    if config.x == "crash":
        os._exit(7)
    if config.x == "model":
        pathlib.Path("model.txt").write_text("weights")
    if config.x == "paths":
        paths = [to_absolute_path("data.txt"), get_original_cwd() + "/data.txt", config.data]
        (output / "paths.json").write_text(json.dumps({path: open(path).read() for path in paths}))


train()
"""
CONFIG = "x: 0\ndata: ${hydra:runtime.cwd}/data.txt\n"


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return shared_python(tmp_path_factory)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    resources = {"cpus": 4, "gpus": [{"model": "A100", "memory_mb": 40_000}]}
    with node_offering(tmp_path_factory.mktemp("node"), resources) as node:
        yield node


@pytest.fixture
def multirun(tmp_path: Path, python: Path, node: NodeProcess) -> Multirun:
    for name, text in {"train.py": TRAIN, "config.yaml": CONFIG, "data.txt": "some data"}.items():
        (tmp_path / name).write_text(text)

    def start(*overrides: str, launcher: str = "p2p", code: int = 0) -> subprocess.CompletedProcess[str]:
        command = [python, "train.py", "-m", f"hydra/launcher={launcher}", f"hydra.sweep.dir={launcher}", *overrides]
        environment = activated(P2P_URL=node.url)
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=SECONDS)
        assert done.returncode == code, done.stdout + done.stderr
        return done

    return start


def array_of(done: subprocess.CompletedProcess[str]) -> str:
    return re.findall(r"\d+ jobs: (\w+)", done.stdout)[0]


def files_in(folder: Path) -> dict[str, str]:
    """The contents by path, without the files in which Hydra records the launcher."""
    files = (path for path in folder.rglob("*") if path.is_file() and path.name not in ("hydra.yaml", "multirun.yaml"))
    return {str(path.relative_to(folder)): path.read_text() for path in files if ".p2p" not in str(path)}


@pytest.mark.campaign("libraries")
def test_hydras_own_launcher_tests_pass(tmp_path: Path, python: Path, node: NodeProcess) -> None:
    (work := tmp_path / "work").mkdir()
    shutil.copy(ROOT / "tests/cluster/client/hydra_suite.py", work)
    plugins = "--disable-plugin-autoload -p hydra.extra.pytest_plugin -p no:cacheprovider"
    output = run(f"{python} -m pytest -q {plugins} --basetemp ../temporary hydra_suite.py", work, P2P_URL=node.url)
    assert re.match(r"\d\d passed(, \d+ warnings?)? in ", output.splitlines()[-1]), output


def test_documented_example_runs(tmp_path: Path, python: Path, node: NodeProcess) -> None:
    with Page("docs/guides/hydra.md") as page:
        (program, _), (commands,) = page.take("python"), page.take("bash")
    (tmp_path / "train.py").write_text(program)
    assert "train.log" in run(commands, tmp_path, P2P_URL=node.url, PATH=f"{python.parent}:{os.environ['PATH']}")


@pytest.mark.campaign("variants")
def test_second_sweep_leaves_the_same_files_as_the_basic_launcher(multirun: Multirun, tmp_path: Path) -> None:
    for launcher in ("basic", "p2p"):
        multirun("x=1,2", launcher=launcher)
        multirun("x=3", launcher=launcher)
    assert files_in(tmp_path / "p2p") == files_in(tmp_path / "basic")
    assert [(tmp_path / f"p2p/{number}/x.txt").read_text() for number in (0, 1)] == ["3", "2"]


def test_file_in_the_working_directory_comes_back(multirun: Multirun, tmp_path: Path) -> None:
    assert "matches no file" not in multirun("x=model,1").stdout
    assert (tmp_path / "model.txt").read_text() == "weights"
    assert {path.name for path in (tmp_path / "p2p").iterdir() if path.is_dir()} == {"0", "1"}


def test_failed_run_fails_its_job_and_reports_the_traceback(
    multirun: Multirun, node: NodeProcess, tmp_path: Path
) -> None:
    done = multirun("x=fail,crash,1", "hydra.launcher.fields.max_attempts=1", code=1)
    array = array_of(done)
    assert [node.job(f"{array}.{number}")["state"] for number in range(3)] == ["failed", "failed", "completed"]
    for text in (done.stderr, node.request("GET", f"/jobs/{array}.0/logs?stream=stderr")[1]):
        assert re.search(r'train\.py", line \d+, in train\n', text), text
        assert "ValueError: the loss is NaN" in text
    assert "Error executing job with overrides: ['x=fail']" in done.stderr
    assert f"#1 failed (job {array}.1)" in done.stdout
    assert [(tmp_path / f"p2p/{number}/x.txt").read_text() for number in (0, 2)] == ["fail", "1"]


@pytest.mark.campaign("variants")
def test_original_directory_is_the_jobs_copy(multirun: Multirun, tmp_path: Path) -> None:
    multirun("x=paths", "hydra.job.chdir=true")
    ((path, content),) = json.loads((tmp_path / "p2p/0/paths.json").read_text()).items()
    assert content == "some data"
    assert not Path(path).is_relative_to(tmp_path)


@pytest.mark.campaign("variants")
def test_fields_reach_the_job_with_or_without_a_plus(multirun: Multirun, node: NodeProcess) -> None:
    fields = ("gpus=1", "no_retry_exit_codes=[1,42]", "env.THREADS=4", "memory_mb=null")
    done = multirun(*(f"hydra.launcher.fields.{field}" for field in fields), "+hydra.launcher.fields.cpus=0.5")
    job = node.job(f"{array_of(done)}.0")
    assert (job["requires"]["gpus"], job["requires"]["cpus"], job["env"]["THREADS"]) == (1, 0.5, "4")
    assert (job["no_retry_exit_codes"], job["name"]) == (["1", "42"], "train")
    assert "gpsu" in multirun("hydra.launcher.fields.gpsu=1", code=1).stderr


@pytest.mark.campaign("variants")
def test_subdirectory_outside_the_sweep_directory_is_rejected(multirun: Multirun) -> None:
    assert "must be inside hydra.sweep.dir" in multirun("hydra.sweep.subdir=../elsewhere", code=1).stderr


@pytest.mark.campaign("variants")
def test_importing_the_launcher_registers_it_without_the_installed_plugin(multirun: Multirun, tmp_path: Path) -> None:
    (tmp_path / "hydra_plugins").mkdir()
    (tmp_path / "hydra_plugins/__init__.py").touch()  # a regular package hides the installed namespace package
    (tmp_path / "train.py").write_text(f"import p2p.client.hydra_launcher\n{TRAIN}")
    multirun("x=1")
    assert (tmp_path / "p2p/0/x.txt").read_text() == "1"
