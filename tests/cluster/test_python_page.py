"""docs/how-to/python.md with the real libraries, from PyPI: each block is a program that runs as it stands."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
import uv

from tests.support.documents import Page, run
from tests.support.nodes import ROOT, node_offering
from tests.support.programs import needs_packages

LIBRARIES = ("joblib", "scikit-learn", "optuna", "submitit", "hydra-core")
SAID = (
    "{'rate': 0.3, 'loss': 0.0}",
    "1048575",
    "the best of the grid: {'C': ",
    "the best rate: ",
    "{'rate': 0.3, 'loss': 1.0}]",
)
CHECKPOINT = """
import submitit, time
from p2p import Client


class Steps(submitit.helpers.Checkpointable):
    done = 0

    def __call__(self):
        if not self.done:
            self.done = 41
            print("waits")
            time.sleep(10_000)
        return submitit.JobEnvironment().job_id, self.done


job, client = submitit.AutoExecutor("runs", cluster="p2p").submit(Steps()), Client()
next(client.logs(job.job_id, follow=True))
client.connection.post(f"/jobs/{job.job_id}/release", {})
print(job.result() == (job.job_id, 41))
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A Python with the libraries, which also finds what this one has."""
    needs_packages(*LIBRARIES)
    folder = tmp_path_factory.mktemp("libraries") / "venv"
    ours = os.fspath(uv.find_uv_bin())
    subprocess.run([ours, "venv", "--quiet", "--python", sys.executable, folder], check=True)
    subprocess.run([ours, "pip", "install", "--quiet", "--python", folder / "bin/python", *LIBRARIES], check=True)
    (site,) = folder.glob("lib/python*/site-packages")
    (own,) = Path(sys.prefix).glob("lib/python*/site-packages")
    (site / "project.pth").write_text(f"{own}\n{ROOT}\n")
    return folder / "bin/python"


@pytest.mark.campaign("libraries")
def test_each_block_is_a_program(tmp_path: Path, python: Path) -> None:
    (tmp_path / "node").mkdir()
    with Page("docs/how-to/python.md") as page, node_offering(tmp_path / "node", {"cpus": 4}) as node:
        *programs, hydra = page.take("python")
        orders = [("python train.py", block, words) for block, words in zip(programs, SAID, strict=True)]
        orders.append((page.take("bash")[0], hydra, "train.log"))
        for number, (order, block, words) in enumerate(orders):
            folder = tmp_path / str(number)
            folder.mkdir()
            (folder / "train.py").write_text(block)
            assert words in run(order, folder, P2P_URL=node.url, PATH=f"{python.parent}:{os.environ['PATH']}")


@pytest.mark.campaign("libraries")
def test_a_function_of_submitit_goes_on_from_its_checkpoint(tmp_path: Path, python: Path) -> None:
    (tmp_path / "work").mkdir()
    (tmp_path / "work/steps.py").write_text(CHECKPOINT)
    with node_offering(tmp_path, {"cpus": 1}) as node:
        assert run(f"{python} steps.py", tmp_path / "work", P2P_URL=node.url) == "True\n"


@pytest.mark.campaign("libraries")
def test_a_second_hydra_sweep_replaces_the_files_of_the_first(tmp_path: Path, python: Path) -> None:
    (tmp_path / "work").mkdir()
    program = "import hydra, p2p.client.hydra_launcher\nhydra.main(version_base=None)(lambda config: None)()\n"
    (tmp_path / "work/train.py").write_text(program)
    with node_offering(tmp_path, {"cpus": 1}) as node:
        for rate in (1, 2):
            line = f"{python} train.py -m hydra/launcher=p2p hydra.sweep.dir=sweep +rate={rate}"
            run(line, tmp_path / "work", P2P_URL=node.url)
    assert (tmp_path / "work/sweep/0/.hydra/overrides.yaml").read_text() == "- +rate=2\n"
