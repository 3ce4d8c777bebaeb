"""``reports.jsonl`` is read incrementally, with the same result as reading it from the start."""

from __future__ import annotations

import json
import random
from pathlib import Path

import pytest

from p2p.worker.reports import report_file
from p2p.worker.reports.report_file import (
    NOT_FINITE,
    NOT_JSON,
    REPORTS,
    TOO_LARGE,
    TOO_MANY,
    ReportFiles,
    SampleWindow,
    gaps_in,
)


def lines(steps: range, **numbers: float) -> bytes:
    return "".join(json.dumps({"step": step, **numbers}) + "\n" for step in steps).encode()


def steps_of(files: ReportFiles, folder: Path, wanted: SampleWindow | None = None) -> list[float]:
    return [sample.numbers["step"] for sample in files.read(folder, wanted)[0] or ()]


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.system
def test_incremental_reads_equal_fresh_reads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    for name, value in (("MOST_KEPT", 8), ("BOOKMARK_LINES", 5), ("BLOCK_BYTES", 64)):
        monkeypatch.setattr(report_file, name, value)
    rng, files, file = random.Random(seed), ReportFiles(), tmp_path / REPORTS
    pending = b""
    file.touch()
    for turn in range(40):
        if rng.random() < 0.1:  # the job starts its file again, in place or by a rename
            draft = rng.choice([file, tmp_path / "draft"])
            draft.write_bytes(lines(range(rng.randrange(60)), turn=turn))
            draft.replace(file)
        pending += rng.choice([b"", b"oops\n", b"\r\n"]) + lines(range(turn * 10, turn * 10 + 9), at=rng.randrange(9))
        cut = rng.randrange(len(pending) + 1)
        with file.open("ab") as out:
            out.write(pending[:cut])
        pending = pending[cut:]
        assert files.read(tmp_path, None) == ReportFiles().read(tmp_path, None)
        everything = ReportFiles().read(tmp_path, SampleWindow.of())[0] or []
        after = rng.choice([sample.at for sample in everything] or [0.0])
        expected = [sample for sample in everything if sample.at > after][:7]
        assert (files.read(tmp_path, SampleWindow(after, 7))[0] or []) == expected


def test_thinning_keeps_the_ends_and_rare_reports(tmp_path: Path) -> None:
    (tmp_path / REPORTS).write_bytes(
        lines(range(3_001), loss=1) + lines(range(3_001, 3_002), accuracy=1) + lines(range(3_002, 6_000), loss=1)
    )
    files = ReportFiles()
    steps = steps_of(files, tmp_path)
    assert 500 <= len(steps) <= 1_002
    assert (steps[0], steps[-1], 3_001 in steps) == (0, 5_999, True)
    assert steps_of(files, tmp_path, SampleWindow.of()) == list(range(6_000))


@pytest.mark.parametrize(
    ("content", "gaps"),
    [
        (lines(range(3), at=1, **{f"m{n}": n for n in range(99)}), []),
        (lines(range(3), **{f"m{n}": n for n in range(100)}), [TOO_MANY]),
        (b"{'step': 1}\n", [NOT_JSON]),
        (b'{"a":' * 900 + b"1" + b"}" * 900 + b"\n", [NOT_JSON]),
        (lines(range(1_000)), [TOO_LARGE]),
        (lines(range(3), loss=float("nan")), [NOT_FINITE]),
    ],
    ids=["at the limit", "too many numbers", "not JSON", "too deep", "too large", "NaN"],
)
def test_skipped_content_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: bytes, gaps: list[str]
) -> None:
    monkeypatch.setattr(report_file, "MOST_BYTES", 10_000)
    (tmp_path / REPORTS).write_bytes(content)
    assert ReportFiles().read(tmp_path, None)[1] == gaps_in(str(tmp_path)) == gaps


def test_least_recently_read_files_are_forgotten(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(report_file, "MOST_CACHED", 25)
    files = ReportFiles()
    for name in "abcde":
        (tmp_path / name).mkdir()
        (tmp_path / name / REPORTS).write_bytes(lines(range(10)))
        assert steps_of(files, tmp_path / name) == list(range(10))
    assert [file.parent.name for file in files._files] == ["c", "d", "e"]
