"""Which files count as a job's result, where they are fetched to, and the message if there are none."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from coordination.job_warnings import SAVE_INTERRUPTED
from p2p.cli.output import jobs as show_jobs
from p2p.transfer.fetching.results import AttemptChoice, NothingToFetch, folder_of, left_by, places, why_nothing

OUT = Path("out")


def a_job(state: str, *outputs: tuple[int, int, bool], attempt: int = 2, **more: object) -> dict[str, object]:
    rows = [
        {"attempt": tried, "rank": rank, "ok": ok, "root": f"{tried}{rank}", "size": 3, "files": 1}
        for tried, rank, ok in outputs
    ]
    return {"id": "j", "state": state, "attempt": attempt, "finished_at": 5.0, "outputs": rows, "array": None, **more}


@pytest.mark.parametrize(
    ("ids", "folder", "found"),
    [
        (["a"], "out", ["out"]),
        (["a"], None, ["a"]),
        (["a", "b"], "out", ["out/a", "out/b"]),
        (["a", "b"], None, ["a", "b"]),
        (["a.1", "a.7"], "out", ["out", "out"]),
        (["a.1"], None, ["a"]),
        (["a.1", "b"], "out", ["out/a", "out/b"]),
    ],
)
def test_single_job_uses_the_folder_and_several_get_subfolders(
    ids: list[str], folder: str | None, found: list[str]
) -> None:
    assert [str(place.folder) for place in places(ids, Path(folder) if folder else None)] == found


def a_snapshot(attempt: int, *ranks: int, final: bool = False) -> dict[str, object]:
    members = [
        {
            "rank": rank,
            **{kind: {"root": f"{kind}{rank}", "size": 3, "files": 1} for kind in ("outputs", "checkpoints")},
        }
        for rank in ranks
    ]
    return {"attempt": attempt, "at": 4.0, "final": final, "members": members}


def chosen(record: dict[str, object], **options: Any) -> tuple[object, ...] | None:
    """Return (roots, folder, time, whether it is partial)."""
    left = left_by(record, folder_of(record, OUT), AttemptChoice(**options))
    return left and (" ".join(part.root for part in left.parts), str(left.into), left.at, left.is_partial)


def test_only_outputs_of_the_completed_attempt_are_the_result() -> None:
    tried_twice = a_job("completed", (2, 0, True), (1, 0, False), snapshot=a_snapshot(2, 0))
    assert chosen(tried_twice) == chosen(tried_twice, attempt=2) == ("20", "out", 5.0, False)
    assert chosen(tried_twice, attempt=1) == ("10", "out/attempt-1", None, False)
    assert chosen(tried_twice, checkpoints=True) == ("checkpoints0", "out", 4.0, False)
    assert chosen(a_job("completed", (1, 0, False), snapshot=a_snapshot(2, 0))) is None
    assert chosen(a_job("failed", (2, 0, False)), completed=True) is None
    assert chosen(a_job("failed", (1, 0, False)), failed=True) == ("10", "out/attempt-1", None, False)
    assert chosen(a_job("running", (1, 0, False)), failed=True) is None, "it may still complete"


@pytest.mark.parametrize(
    ("job", "found"),
    [
        (a_job("running", (1, 0, False), snapshot=a_snapshot(2, 0)), ("outputs0", 4.0)),
        (a_job("running", (1, 0, False), snapshot=a_snapshot(1, 0, final=True)), ("10", 4.0)),
        (a_job("pending", (2, 0, False), snapshot=a_snapshot(2, 0, final=True), finished_at=None), ("20", 4.0)),
        (a_job("failed", (2, 0, False), snapshot=a_snapshot(2, 0, final=True)), ("20", 5.0)),
        (a_job("failed", (2, 0, False), snapshot=a_snapshot(1, 0)), ("20", 5.0)),
        (a_job("cancelled", snapshot=a_snapshot(1, 0)), ("outputs0", 4.0)),
        (a_job("running", (2, 1, True), snapshot=a_snapshot(2, 0, 1), nodes=2), ("outputs0 21", 4.0)),
    ],
)
def test_a_job_that_has_not_completed_gives_its_newest_files(job: dict[str, object], found: tuple[str, float]) -> None:
    assert chosen(job) == (found[0], "out", found[1], True)


def test_attempt_that_died_in_its_first_save_gives_the_snapshot_from_which_it_started() -> None:
    warnings = [SAVE_INTERRUPTED("'model.pt' is cut off", attempt=2)]
    job = a_job("failed", (2, 0, False), (1, 0, False), snapshot=a_snapshot(1, 0), warning_details=warnings)
    assert chosen(job) == ("outputs0", "out", 4.0, True)
    assert chosen(job, failed=True) == ("20", "out/attempt-2", 5.0, False)


def test_a_snapshot_stands_in_for_an_attempt_that_published_nothing() -> None:
    assert chosen(a_job("failed", snapshot=a_snapshot(2, 0)), failed=True) == ("outputs0", "out/attempt-2", 4.0, False)
    assert chosen(a_job("running", snapshot=a_snapshot(2, 0)), attempt=2) == ("outputs0", "out/attempt-2", 4.0, True)


def test_successful_member_of_a_failed_gang_attempt_has_no_result() -> None:
    gang = a_job("completed", (2, 1, True), (1, 0, True), (1, 1, False), nodes=2)
    assert chosen(gang) == ("21", "out", 5.0, False)
    assert chosen(a_job("running", (2, 0, True), nodes=2), completed=True) is None


def test_a_member_of_an_array_has_a_folder_by_its_index() -> None:
    member = a_job("completed", (2, 0, True), array={"id": "a", "index": 7, "size": 9})
    assert chosen(member) == ("20", "out/7", 5.0, False)
    assert chosen({**member, "state": "failed"}, failed=True) == ("20", "out/7/attempt-2", 5.0, False)


def test_jobs_without_files_are_named_together_with_what_to_do() -> None:
    jobs = [NothingToFetch(f"a.{n}", "completed", has_left=False) for n in range(5)] + [
        NothingToFetch("b", "running", False)
    ]
    (completed, try_that), (running, wait) = why_nothing(jobs, AttemptChoice())
    assert completed == "a.0, a.1, a.2 and 2 more: completed, and left no files"
    assert "--output" in try_that
    assert running.startswith("b: running")
    assert "--watch b" in wait
    assert "--output" in wait
    declared = NothingToFetch.of(a_job("completed", output_paths=["runs"]))
    assert why_nothing([declared], AttemptChoice())[0][0] == "j: completed, and left no files in runs"


def test_result_and_other_outputs_are_listed_on_separate_lines() -> None:
    job = a_job("completed", (2, 0, True), (1, 0, False))
    assert list(show_jobs.files_left(job)) == [
        "1 file, 3 B: p2pctl fetch j",
        "1 file, 3 B, by attempt 1, not the result: p2pctl fetch --attempt 1 j",
    ]
    assert list(show_jobs.files_left(a_job("running"))) == []


def test_inputs_are_shown_with_their_version_and_place() -> None:
    named = {"name": "data/x", "version": 3, "root": "0"}
    shown = show_jobs._inputs({"data/x": named, "y": named, "z": {"url": "https://host/z"}})
    assert shown == "data/x@3, data/x@3 at y, https://host/z at z"


def test_stopped_run_without_files_is_not_blamed_on_its_output_paths() -> None:
    stopped = NothingToFetch.of(a_job("completed", stopped_early=True, output_paths=["runs"]))
    assert why_nothing([stopped], AttemptChoice()) == [
        ("j: stopped early, before it had saved any files", "run it to its end: p2pctl rerun j")
    ]
