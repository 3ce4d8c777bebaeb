"""The first command of the Hugging Face guide, from a default wheel, with the real model and the real libraries.

The model comes from the public hub once. The tests' hub then serves it to the nodes, and counts the bytes.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import uv

from p2p.deploy import package
from tests import pins
from tests.cluster.crashes import job_processes
from tests.lab import packages
from tests.support.nodes import QUICK, ClusterProcesses, queue_of, wait_until
from tests.support.platforms.programs import lack
from tests.support.repository import ROOT
from tests.support.servers.hub import Hub
from tests.support.sources.documents import SECONDS, Page, activated

pytestmark = pytest.mark.campaign("libraries")
MODEL = "distilbert/distilgpt2"
FILES = (
    *("config.json", "generation_config.json", "model.safetensors"),
    *("merges.txt", "tokenizer.json", "tokenizer_config.json", "vocab.json"),
)
STEPS = 20


@pytest.fixture
def model():
    download = f"import sys, huggingface_hub as h; print(h.snapshot_download({MODEL!r}, allow_patterns=sys.argv[1:]))"
    variables = os.environ | {"HF_HUB_CACHE": str(packages.CACHE / "models")}
    done = subprocess.run([sys.executable, "-c", download, *FILES], env=variables, capture_output=True, text=True)
    if done.returncode:
        lack(f"cannot download {MODEL}:\n{done.stderr}")
    return {name: Path(done.stdout.strip(), name).read_bytes() for name in FILES}


@pytest.fixture
def folder(tmp_path):
    yield tmp_path
    for large in tmp_path.glob("n?/*/"):
        shutil.rmtree(large, ignore_errors=True)


@pytest.fixture
def installed(folder):
    """An environment with the wheel, and no extra."""
    environment = folder / "installed"
    subprocess.run([uv.find_uv_bin(), "venv", "--python", packages.SYSTEM_PYTHON, environment], check=True)
    install = [uv.find_uv_bin(), "pip", "install", "--python", environment, package.find(None).wheel()]
    subprocess.run(install, check=True)
    return environment


@pytest.fixture
def hub(model):
    with Hub() as hub:
        hub.push(MODEL, model | {"pytorch_model.bin": b"the same weights in another format"})
        yield hub


@pytest.fixture
def cluster(folder, installed, hub):
    packages.download(*pins.PYTORCH, *pins.HUGGING_FACE, "peft==0.22.0")
    variables = hub.variables | {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(packages.WHEELS), "OMP_NUM_THREADS": "1"}
    with ClusterProcesses(folder, 3, flags=["--no-populate"], settings=QUICK) as cluster:
        for node in cluster.all:
            # The prefix replaces the Python and the program of the checkout.
            node.prefix = [
                "sh",
                "-c",
                'shift 2; exec "$0" -Im scripts.p2p_orchestrator "$@"',
                f"{installed}/bin/python",
            ]
            node.environment = variables | {"XDG_CACHE_HOME": f"{node.folder}/cache", "PATH": "/usr/bin:/bin"}
        yield cluster.start(voters=3)


class Run:
    """The guide's command in a copy of the example."""

    def __init__(self, folder, installed, cluster):
        self._example = folder / "examples/lora"
        self._log = folder / "log"
        shutil.copytree(ROOT / "examples/lora", self._example, ignore=shutil.ignore_patterns("out"))
        command = Page("docs/guides/hugging-face.md").take("bash")[0].strip()
        variables = activated(PATH=f"{installed}/bin:/usr/bin:/bin", P2P_URL=",".join(n.url for n in cluster.all))
        script = f"exec {command} --steps {STEPS} > log 2>&1"
        self._log.touch()
        self._process = subprocess.Popen(["bash", "-c", script], cwd=folder, env=variables, stdin=subprocess.DEVNULL)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._process.kill()
        self._process.wait()

    @property
    def output(self):
        return self._log.read_text()

    def wait_for(self, text):
        wait_until(lambda: text in self.output or self._process.poll() is not None, seconds=SECONDS)
        assert text in self.output

    def adapter(self):
        assert self._process.wait(SECONDS) == 0, self.output
        return (self._example / "out/adapter/adapter_model.safetensors").read_bytes()


def has_model(node):
    """A second node copies the model once the job has run for a lease."""
    return any(MODEL.encode() in entry.read_bytes() for entry in node.data.glob("files/cache/*"))


def test_example_downloads_its_model_once_and_gives_the_same_adapter_after_losing_its_machine(
    folder, installed, cluster, hub, model
):
    with Run(folder / "disturbed", installed, cluster) as disturbed:
        disturbed.wait_for(f"step 5/{STEPS}")
        ((job, record),) = queue_of(cluster.leader()).items()
        node = cluster[record["worker"]]
        for process in job_processes(node, job):
            process.suspend()  # so that the training cannot finish first
        wait_until(lambda: (node.job(job)["snapshot"] or {}).get("files"))
        wait_until(lambda: any(has_model(other) for other in cluster.all if other is not node), seconds=SECONDS)
        node.destroy()
        adapter = disturbed.adapter()
    assert f"moved from {node.node_id}" in disturbed.output
    assert "resuming after step" in disturbed.output

    with Run(folder / "undisturbed", installed, cluster) as undisturbed:
        assert undisturbed.adapter() == adapter
    assert "resuming" not in undisturbed.output
    assert hub.sent[MODEL] == sum(map(len, model.values()))
