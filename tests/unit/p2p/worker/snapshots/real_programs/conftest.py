import pytest

from p2p.filestore import objects, store
from p2p.worker.snapshots import watcher


@pytest.fixture(autouse=True)
def _simulated_costs(monkeypatch):
    """Replace the fixture of the folder above, because real programs need the real waits for a timestamp's tick."""
    monkeypatch.setattr(watcher, "thread_time", lambda: 0.0)
    for module in (store, objects):
        monkeypatch.setattr(module, "sync_all", lambda paths, near: None)
