"""Nodes that are shared by all the tests in a module."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.far_proxy import FarLaptop, far_login
from tests.support.nodes import NodeProcess, node_offering


@pytest.fixture(scope="module")
def idle_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node that accepts jobs and runs none, so that queued jobs stay as the test left them."""
    with NodeProcess(tmp_path_factory.mktemp("idle"), ["--no-populate", "--no-worker"]) as node:
        yield node


@pytest.fixture(scope="module")
def running_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node with capacity for many jobs and no GPU, regardless of this machine's hardware."""
    folder = tmp_path_factory.mktemp("node")
    with node_offering(folder, {"cpus": 16, "memory_mb": 8000, "gpus": [], "labels": {"zone": "eu"}}) as node:
        yield node


@pytest.fixture(scope="module")
def far_laptop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FarLaptop]:
    """A login to a node with TLS, through a proxy that counts connections and round trips."""
    with far_login(tmp_path_factory.mktemp("far")) as laptop:
        yield laptop
