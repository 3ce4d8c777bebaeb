"""Fixtures for tests in the lab. Starting one takes most of a minute, so tests share it and leave it running."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

import pytest

from tests.lab import packages
from tests.lab.lab import Lab, why_not
from tests.lab.machine import Folder
from tests.support import garbage
from tests.support.programs import lack

FRAMEWORKS = ("lightning==2.6.6", "transformers==5.27.1", "accelerate==1.16.0")


@pytest.fixture(scope="session", autouse=True)
def _can_run() -> None:
    if reason := why_not():
        lack(reason)


@pytest.fixture(scope="session")
def shared_lab() -> Iterator[Lab]:
    with Lab() as lab:
        lab.install()
        lab.up()
        yield lab


@pytest.fixture
def lab(shared_lab: Lab) -> Iterator[Lab]:
    """Three hosts after ``p2pctl fleet up`` with default settings. Hosts that a test has stopped are started again."""
    for host in shared_lab.hosts.values():
        host.run("sync -f .")  # a power cut in this test must not damage what earlier tests have installed
    yield shared_lab
    stopped = [host for host in shared_lab.hosts.values() if not host.is_on]
    for host in stopped:
        host.power_on()
    if stopped:
        shared_lab.up()


@pytest.fixture
def project(lab: Lab, request: pytest.FixtureRequest) -> Folder:
    """An empty folder on the laptop."""
    return Folder(lab.laptop, re.sub(r"\W+", "-", request.node.name))


@pytest.fixture(scope="session")
def torch_python(shared_lab: Lab) -> str:
    """A Python with PyTorch, at the same place in the home on every host."""
    packages.download(*packages.PYTORCH)
    shared_lab.laptop.run(
        "p2pctl fleet run -- 'uv=p2p-fleet/current/bin/uv; $uv venv venvs/torch &&"
        " $uv pip install --python venvs/torch torch numpy'"
    )
    site = f"venvs/torch/lib/python{packages.python_version()}/site-packages"
    for host in shared_lab.hosts.values():
        host.write({f"{site}/{garbage.PTH_NAME}": garbage.PTH_LINE})
    return "'~/venvs/torch/bin/python'"


@pytest.fixture(scope="session")
def frameworks_python(shared_lab: Lab, torch_python: str) -> str:
    """The same Python, with Lightning and Hugging Face Transformers."""
    packages.download(*packages.PYTORCH, *FRAMEWORKS)
    install = f"p2p-fleet/current/bin/uv pip install --python venvs/torch {' '.join(FRAMEWORKS)}"
    shared_lab.laptop.run(f"p2pctl fleet run -- {shlex.quote(install)}")
    return torch_python
