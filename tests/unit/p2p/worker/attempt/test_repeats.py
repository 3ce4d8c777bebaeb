"""Which failures a worker reports as possibly its own doing."""

from __future__ import annotations

import time
from types import SimpleNamespace

import pytest

from coordination.queue.retry import PAUSE_SECONDS
from coordination.scheduling.fit import Offer
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.lifecycle.results import result_of
from p2p.worker.to_leader.capacity import CapacityReporter

HOUR = 3600


def job_in(folder, **fields):
    return LocalJob(id="a", attempt=1, spec=ClaimedSpec(fields), directory=str(folder))


def allocations_in(folder):
    return Allocations("n1", Offer(node="n1", cpus=1), folder, 1)


def codes_of(job, exit_code=1, reason="exit", age_seconds=0):
    ended_ms = round((time.time() - age_seconds) * 1000)
    error = f"exit code {exit_code}" if exit_code else None
    report = AttemptReport("a", 1, "exited", 1, 1, ended_ms, exit_code, None, reason, error)
    details = result_of(allocations_in(job.folder), report, job).details
    return [warning["code"] for warning in details["warnings"]] if details else []


@pytest.mark.parametrize(
    ("seconds_later", "ending", "is_reported"),
    [(0, {}, True), (PAUSE_SECONDS / 2, {}, True), (PAUSE_SECONDS * 2, {}, False), (0, {"exit_code": 0}, False),
     (0, {"exit_code": 137}, False), (0, {"reason": "timeout"}, False)],
)  # fmt: skip
def test_own_failure_soon_after_a_pause_is_reported_however_late_its_result_is(
    tmp_path, seconds_later, ending, is_reported
):
    job = job_in(tmp_path)
    job.paused_at = time.monotonic() - HOUR - seconds_later
    assert codes_of(job, age_seconds=HOUR, **ending) == ["after_pause"] * is_reported


@pytest.mark.parametrize(("progress_seconds", "is_reported"), [(-1, True), (PAUSE_SECONDS * 2, False)])
def test_hang_is_dated_by_the_last_progress(tmp_path, progress_seconds, is_reported):
    job = job_in(tmp_path)
    job.paused_at = time.monotonic() - HOUR
    job.progress.hang, job.progress.last_at = "it waits", job.paused_at + progress_seconds
    assert codes_of(job, reason="hung") == ["after_pause"] * is_reported


def test_leader_learns_of_the_pause_of_a_gang_member(tmp_path):
    allocations, reports = allocations_in(tmp_path), []
    job = allocations.jobs["a", 1] = job_in(tmp_path, gang={"rank": 1, "members": ["n0", "n1"]})
    reporter = CapacityReporter(SimpleNamespace(update_capacity=reports.append), allocations, SimpleNamespace(free=()))
    for job.paused_at in (time.monotonic() + HOUR, time.monotonic() - HOUR):
        reporter.report()
    assert [report.just_paused for report in reports] == [(("a", 1),), ()]


@pytest.mark.parametrize(
    "line",
    ["OSError: [Errno 22] Invalid argument", "OSError: [Errno 29] Illegal seek", "fsync: Invalid argument",
     "io.UnsupportedOperation: underlying stream is not seekable", "sync /dev/stdout: invalid argument",
     "sync: error syncing '/dev/stdout': Invalid argument", "Error: EINVAL: invalid argument, fsync"],
)  # fmt: skip
def test_program_that_needs_a_file_is_reported_if_it_can_get_one(tmp_path, line):
    (tmp_path / "stderr").write_text(f"{line}\nthe launcher exits\n")
    assert codes_of(job_in(tmp_path, piped_logs=True)) == ["needs_log_files"]
    assert codes_of(job_in(tmp_path)) == codes_of(job_in(tmp_path, piped_logs=True, secrets={"S": "s"})) == []


@pytest.mark.parametrize("line", ["OSError: [Errno 22] Invalid argument: 'a:b'", "rsync: invalid argument"])
def test_other_invalid_argument_is_not_reported(tmp_path, line):
    (tmp_path / "stderr").write_text(f"{line}\n")
    assert codes_of(job_in(tmp_path, piped_logs=True)) == []


def test_completed_repetition_says_how_it_differs(tmp_path):
    job = job_in(tmp_path, may_be_paused=False, switched_to_log_files=True)
    assert codes_of(job, exit_code=0) == ["repeated"] * 2
