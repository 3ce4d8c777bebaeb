"""The copy of a confined job's window is moved with that job's rights, and only to jobs of the same user."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import pytest

from p2p.runner.confinement import landlock
from p2p.worker.inputs.copies import InputCopies
from p2p.worker.inputs.input_times import TimesReader
from p2p.worker.inputs.window_copies import InputWindow, WindowCopies
from p2p.worker.inputs.windows import Windows
from tests.unit.p2p.worker.behalf.test_races import stored


@pytest.mark.parametrize("abi", [1, None], ids=["first Landlock", "newest Landlock"])
@pytest.mark.parametrize("is_parked", [False, True])
def test_window_passes_only_to_the_next_job_of_its_user(confining, monkeypatch, abi, is_parked):
    if abi is not None:
        monkeypatch.setattr(landlock, "version", lambda: abi)
    monkeypatch.setattr(InputCopies, "_detects_writes", True)
    monkeypatch.setattr("p2p.worker.inputs.copies.FREE_SHARE", 0)
    (store, tree), inodes = stored(confining, {"sub/a": b"1"}), []
    earlier = WindowCopies(SimpleNamespace(folder=confining.jobs, jobs={}), store.has)
    windows = Windows(SimpleNamespace(store=store), InputCopies(store, confining.jobs, set), earlier)
    for attempt, user in enumerate(("ann", "bob", "ann"), 1):
        job = confining.job(attempt, user)
        windows.place(
            job, "games", InputWindow("games", "last9", [[1, tree.root]]), TimesReader(store), threading.Event()
        )
        inodes.append((job.work / "games/00000001/sub/a").stat().st_ino)
        if is_parked:
            earlier.tidy()
            assert not any((job.work / "games").iterdir())
    assert inodes[0] == inodes[2] != inodes[1]
