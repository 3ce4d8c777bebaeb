import pytest

from p2p.filestore import store
from p2p.worker.snapshots import watcher


@pytest.fixture(autouse=True)
def _simulated_costs(monkeypatch):
    """A look costs no simulated time, whatever the load on this machine. No test here loses power, so nothing syncs."""
    monkeypatch.setattr(watcher, "thread_time", lambda: 0.0)
    for name in ("sync_files", "sync_names"):
        monkeypatch.setattr(store, name, lambda paths, near: None)
