"""How a snapshot with flawed files is described to the queue, and which saves it protects."""

from __future__ import annotations

import math
import time

import pytest

from p2p.snapshots.storing.files import UNREADABLE, SnapshotContents
from p2p.worker.attempt.protection import Protection
from tests.unit.p2p.snapshots.attempt import Attempt

UNPROVEN = "kept changing"


@pytest.fixture
def save(tmp_path, monkeypatch):
    """Writes files, and returns the snapshot in which `flaws` are flawed."""
    attempt = Attempt(tmp_path)

    def save(*names, flaws):
        by_path = {f"declared/out/{name}".encode(): phrase for name, phrase in flaws.items()}
        monkeypatch.setattr(SnapshotContents, "flawed", lambda files: by_path)
        for name in names:
            attempt.write(name, f"{name} at {attempt.now}".encode())
        attempt.run(60)
        return attempt.snapshots[-1].snapshot

    return save


def test_flawed_checkpoint_is_no_new_work(save):
    complete = save("last.pt", flaws={})
    assert complete.saved_after_ms and not (complete.flaw or complete.doubt)
    flawed = save("last.pt", flaws={"last.pt": UNPROVEN})
    assert (flawed.saved_after_ms, flawed.has_new_state, flawed.has_state, flawed.is_unproven) == (0, False, True, True)
    assert flawed.flaw == flawed.doubt == f"'out/last.pt' {UNPROVEN}"
    assert flawed.is_overdue and not flawed.may_be_in_save


def test_checkpoint_beside_an_unreadable_file_is_new_work(save):
    complete = save("last.pt", "key", flaws={})
    assert not save("train.log", flaws={"key": UNREADABLE}).has_new_state
    flawed = save("last.pt", flaws={"key": UNREADABLE})
    assert flawed.saved_after_ms > complete.saved_after_ms and flawed.has_new_state and not flawed.is_unproven


@pytest.mark.parametrize(("is_in_saves", "at_risk"), [(True, 2), (False, 0)])
def test_saves_stay_at_risk_while_their_files_are_flawed(is_in_saves, at_risk):
    protection, began = Protection(), time.monotonic()
    protection.note_save(began, 1)
    protection.note_capture(-math.inf)
    for saved_at in (began + 3600, began + 7200):
        protection.note_save(saved_at, 1)
        protection.note_capture(saved_at if is_in_saves else began)
        protection.note_recorded(saved_at)
    assert protection.report("a", 1, 0).unrecorded == at_risk
