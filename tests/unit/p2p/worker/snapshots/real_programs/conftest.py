import os

import pytest

from p2p.filestore.storing import objects, store
from p2p.runner.linux import processes
from p2p.snapshots import capture


@pytest.fixture(autouse=True)
def _simulated_costs(monkeypatch):
    """Replace the fixture of the folder above, because real programs need the real waits for a timestamp's tick."""
    monkeypatch.setattr(capture, "thread_time", lambda: 0.0)
    for module in (store, objects):
        monkeypatch.setattr(module, "sync_all", lambda paths, near: None)


@pytest.fixture(autouse=True)
def _only_own_processes(monkeypatch):
    """Scan the test's descendants, which is cheaper than a scan of all processes on the machine."""

    def scan():
        pids = list(processes.children(os.getpid()))
        for pid in pids:
            pids.extend(processes.children(pid))
        return filter(None, map(processes.read_stat, pids))

    if processes.lists_children():
        monkeypatch.setattr(processes, "scan", scan)
