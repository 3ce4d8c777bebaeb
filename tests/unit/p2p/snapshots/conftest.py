import pytest

from p2p.filestore.storing import objects, store
from p2p.snapshots import capture, instant
from p2p.snapshots.storing import into_store


@pytest.fixture(autouse=True)
def _simulated_costs(monkeypatch):
    """Make scans take no simulated time under any load, and skip syncs because no test really loses power."""
    monkeypatch.setattr(capture, "thread_time", lambda: 0.0)
    monkeypatch.setattr(instant, "sleep", lambda seconds: None)
    for module in (store, objects):
        monkeypatch.setattr(module, "sync_all", lambda paths, near: None)


@pytest.fixture(params=["in memory", "in a folder"])
def either_staging(request, monkeypatch):
    """Stage a finished job's small files in both ways."""
    if request.param == "in a folder":
        monkeypatch.setattr(into_store, "MEMORY_FILES", 0)
