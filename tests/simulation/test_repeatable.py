"""Seeds are reproducible within a process and across hash seeds, and the stored seeds pass."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation.bugs import BUGS, planted
from tests.simulation.campaign import SEEDS
from tests.simulation.profile import FAULTS, Profile, draw
from tests.simulation.schedule import run_seed
from tests.simulation.shrink import shrink, transcript

STORED = sorted(path for path in SEEDS.glob("*.json") if path.name != "bugs.json")


def test_recording_a_transcript_does_not_change_the_events() -> None:
    first, second = run_seed(3), run_seed(3, story=True)
    assert first._replace(story=[]) == second._replace(story=[])


@pytest.mark.system
def test_events_do_not_depend_on_the_hash_seed() -> None:
    program = "from tests.simulation.schedule import run_seed; print(*(run_seed(s).trace for s in (6, 24)))"
    traces = {
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hashes, "PYTHONPATH": str(Path(__file__).parents[2])},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hashes in ("1", "2")
    }
    assert len(traces) == 1


@pytest.mark.parametrize("path", STORED, ids=lambda path: path.stem)
def test_a_seed_that_once_failed_passes(path: Path) -> None:
    kept = json.loads(path.read_text())
    outcome = run_seed(kept["seed"], Profile.from_json(kept["profile"]))
    assert not outcome.violation, outcome.violation


def test_profiles_cover_all_sizes_and_faults_and_survive_json() -> None:
    drawn = [draw(seed) for seed in range(400)]
    assert {profile.voters for profile in drawn} == {1, 2, 3, 4, 5, 7}
    assert {kind for profile in drawn for kind in profile.faults} == set(FAULTS)
    assert any(not profile.faults for profile in drawn)
    assert all(Profile.from_json(json.loads(json.dumps(p.to_json()))) == p for p in drawn)


def test_failing_seed_is_shrunk_and_has_a_transcript() -> None:
    with planted("ack before fsync"):
        full = draw(0)
        less, outcome = shrink(0, full, "durability")
    assert len(less.faults) <= len(full.faults)
    assert "VIOLATION durability" in transcript(outcome)


def test_bug_whose_source_text_is_missing_raises(monkeypatch: pytest.MonkeyPatch) -> None:
    bug = BUGS["no pre-vote"]
    monkeypatch.setitem(BUGS, "gone", bug._replace(mutations=(bug.mutations[0]._replace(right="no such code"),)))
    with pytest.raises(LookupError, match="does not contain"), planted("gone"):
        pass
