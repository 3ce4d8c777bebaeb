"""The node, which by default cannot see the user's projects."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest
import yaml

from tests.cluster.shell.projects import OFFLINE, Host
from tests.support.nodes import NodeProcess
from tests.support.platforms.programs import lack, needs
from tests.support.volumes import fixed_modes


@pytest.fixture(scope="module")
def hidden(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("users").resolve()


@pytest.fixture(scope="module")
def host() -> Host:
    return Host.REMOTE


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, hidden: Path, host: Host) -> Iterator[NodeProcess]:
    """Unless it sees the project, it has a mount namespace of its own, in which `hidden` is an empty folder."""
    if os.geteuid() != 0:
        lack("hiding a folder from the node needs root")
    folder = tmp_path_factory.mktemp("node")
    (resources := folder / "resources.yaml").write_text(yaml.safe_dump({"cpus": 8, "memory_mb": 16_000, "gpus": []}))
    prefix = [needs("unshare"), "--mount", "sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', str(hidden)]
    if host is Host.SEES_PROJECT:
        prefix = []
    with fixed_modes(folder / "data") if host is Host.FIXED_MODES else nullcontext():
        process = NodeProcess(folder, ["--no-populate", "--resources", str(resources)], prefix=prefix)
        process.environment |= OFFLINE
        with process:
            yield process


@pytest.fixture
def home(hidden: Path, node: NodeProcess, host: Host) -> Path:
    """A folder for one test's projects."""
    folder = Path(tempfile.mkdtemp(dir=hidden))
    assert Path(f"/proc/{node.process.pid}/root{folder}").exists() == (host is Host.SEES_PROJECT)
    return folder
