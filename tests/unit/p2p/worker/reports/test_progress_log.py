"""An attempt's progress history is stored in its folder, with a bounded size, whatever else the folder contains."""

from __future__ import annotations

import json
import os
from itertools import pairwise
from pathlib import Path
from unittest.mock import ANY

import pytest

from p2p.client import in_job
from p2p.client.in_job import report
from p2p.worker.reports import progress_log
from p2p.worker.reports.progress_log import FILE, add, read


def told(**numbers: float) -> bytes:
    return json.dumps({"phase": "train", **numbers}).encode()


def test_each_report_is_a_sample_and_the_newest_comes_from_the_file_itself(tmp_path: Path) -> None:
    add(tmp_path, 1_000, told(step=1))
    add(tmp_path, 1_000, told(step=1))  # a restarted node reads the same file again
    add(tmp_path, 6_000, told(step=2))
    add(tmp_path, 7_000, b'{"phase": "no numbers"}')
    (tmp_path / "progress.json").write_bytes(told(step=3, losses=1))
    os.utime(tmp_path / "progress.json", (9, 9))
    found = read(tmp_path)
    assert found is not None
    assert [(at, numbers["step"]) for at, numbers in found.samples] == [(1, 1), (6, 2), (9, 3)]
    assert found.last == {"phase": "train", "step": 3, "losses": 1}
    assert read(tmp_path / "gone") is None


def test_new_content_with_the_previous_mtime_is_kept(tmp_path: Path) -> None:
    """The job replaces its file between the stat and the read."""
    for step in (1, 1, 2):
        add(tmp_path, 1_000, told(step=step))
    found = read(tmp_path)
    assert found is not None
    assert [(at, numbers["step"]) for at, numbers in found.samples] == [(1.0, 1), (1.001, 2)]


def test_long_history_is_thinned_evenly_to_a_bounded_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress_log, "MOST_BYTES", 10_000)
    for n in range(5_000):
        add(tmp_path, 5_000 * n, told(step=n))
    assert (tmp_path / FILE).stat().st_size <= 10_100
    found = read(tmp_path)
    assert found is not None
    steps = [numbers["step"] for _, numbers in found.samples]
    assert (steps[0], steps[-1]) == (0, 4_999)
    assert len(steps) > 100
    assert max(b - a for a, b in pairwise(steps)) < 100  # no long gap anywhere


def test_malformed_content_links_and_pipes_are_harmless(tmp_path: Path) -> None:
    (tmp_path / FILE).write_text(
        '[1000, {"step": 1}]\nhalf a li\n[]\n["x", {"step": 1}]\n[2000, {"step": 2}]\n[3000, {"st'
    )
    (tmp_path / "progress.json").write_text("{not JSON")
    found = read(tmp_path)
    assert found is not None
    assert [numbers["step"] for _, numbers in found.samples] == [1, 2]
    (tmp_path / FILE).unlink()
    (tmp_path / FILE).symlink_to(tmp_path / "elsewhere")
    add(tmp_path, 1_000, told(step=1))
    assert not (tmp_path / "elsewhere").exists()
    (tmp_path / FILE).unlink()
    os.mkfifo(tmp_path / FILE)
    add(tmp_path, 1_000, told(step=1))
    assert read(tmp_path) == ([], None, (ANY,))  # with a warning about progress.json


def test_jobs_own_report_file_takes_precedence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    report(1.0, 0)  # does nothing outside a job
    monkeypatch.setenv("P2P_JOB_DIR", str(tmp_path))
    add(tmp_path, 1_000, told(step=7))  # a sample from a heartbeat
    for step in range(30):
        report(1 / (step + 1), step)
    report(accuracy=0.5, step=30)
    with (tmp_path / "reports.jsonl").open("a") as lines:
        lines.write('{"step": 31}\n{"step": 3')  # by a program in another language, and half a line
    found = read(tmp_path)
    assert found is not None
    assert [numbers["step"] for _, numbers in found.samples] == list(range(32))
    assert found.samples[30].numbers == {"step": 30, "accuracy": 0.5}
    assert all(before.at < after.at for before, after in pairwise(found.samples))
    assert json.loads((tmp_path / "progress.json").read_text()) == {"step": 30, "accuracy": 0.5}


def test_report_file_has_a_bounded_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(in_job, "MOST_BYTES", 5_000)
    monkeypatch.setenv("P2P_JOB_DIR", str(tmp_path))
    for step in range(2_000):
        report(0.5, step)
    assert (tmp_path / "reports.jsonl").stat().st_size <= 5_100
    found = read(tmp_path)
    assert found is not None
    assert (found.samples[0].numbers["step"], found.samples[-1].numbers["step"]) == (0, 1_999)
