import pytest

from p2p.filestore import objects, store
from p2p.worker.snapshots import instant, watcher
from p2p.worker.snapshots.storing import staging


@pytest.fixture(autouse=True)
def _simulated_costs(monkeypatch):
    """Make scans take no simulated time under any load, and skip syncs because no test really loses power."""
    monkeypatch.setattr(watcher, "thread_time", lambda: 0.0)
    monkeypatch.setattr(instant, "sleep", lambda seconds: None)
    for module in (store, objects):
        monkeypatch.setattr(module, "sync_all", lambda paths, near: None)


@pytest.fixture(params=["read_fully", "copy_range"])
def copier(request, monkeypatch):
    """Stage small files in memory and then in a folder. Return the name of the function that copies them."""
    if request.param == "copy_range":
        monkeypatch.setattr(staging, "MEMORY_FILES", 0)
    return request.param
