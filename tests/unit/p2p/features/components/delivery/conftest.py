import pytest

from p2p.features.components.delivery import source_folder
from tests.unit.p2p.features.components.delivery.folders import Follower, Source
from tests.unit.p2p.snapshots.conftest import _simulated_costs  # noqa: F401 - a fixture


@pytest.fixture(autouse=True)
def _free_scans(monkeypatch):
    monkeypatch.setattr(source_folder, "thread_time", lambda: 0.0)


@pytest.fixture
def source(tmp_path):
    return Source(tmp_path)


@pytest.fixture
def follower(tmp_path, source):
    return Follower(tmp_path, source.store)
