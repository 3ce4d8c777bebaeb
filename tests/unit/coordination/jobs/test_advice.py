"""What a failed job's record tells its user to do, and how it explains that the job was not retried."""

from __future__ import annotations

from typing import Any

import pytest

from coordination import job_warnings
from coordination.jobs import advice


def failed(reason: str, code: int | None = None, **more: Any) -> Any:
    return {"id": "a", "number": 7, "state": "failed", "worker": "n1", "reason": reason, "exit_code": code} | more


@pytest.mark.parametrize(
    ("record", "part"),
    [
        (failed("timeout", -15), "--time-limit"),
        (failed("memory_limit", -9), "--memory"),
        (failed("out_of_memory: more memory than the node has", -9), "--memory"),
        (failed("cuda_oom", 1), "--gpu-memory"),
        (failed("exit", -9), "dmesg on n1"),
        (failed("exit", 137), "dmesg on n1"),
        (failed("exit", -11), "PYTHONFAULTHANDLER"),
        (failed("spawn_failed: its program is not there", 127), "name"),
        (failed("exit: code 1 is not retried", 1, failure="exit code 1: x\nModuleNotFoundError: y"), "requirements"),
        (failed("setup_failed: something that it needs is not there"), "p2pctl logs 7"),
        (failed("lease_lapsed"), "p2pctl retry 7"),
        (failed("lease_lapsed", id="a.3", number=9), "p2pctl retry a.3"),
    ],
)
def test_next_step_follows_from_the_cause(record: Any, part: str) -> None:
    assert part in (advice.next_step(record) or "")


@pytest.mark.parametrize(
    "record", [failed("exit", 1), failed("timeout", state="waiting"), failed("new"), failed("gpu_memory", -9)]
)
def test_no_next_step_is_invented(record: Any) -> None:
    assert advice.next_step(record) is None


@pytest.mark.parametrize(
    ("rule", "is_of_run", "expected"),
    [
        ("own_error", True, "the program itself failed; --max-attempts N retries any failure"),
        ("listed_code", True, "this exit code is final"),
        ("listed_code", False, "--no-retry-on lists its exit code"),
    ],
)
def test_final_exit_code_names_only_an_option_that_the_user_has_set(rule: str, is_of_run: bool, expected: str) -> None:
    stored = job_warnings.LISTED_EXIT_CODE("exit code 1 is one of no_retry_exit_codes", rule=rule)
    shown = advice.reworded(stored, failed("exit", 1, restart_crashes=is_of_run))
    assert shown == stored | {"message": f"not tried again: {expected}"}


def test_files_outside_the_project_are_not_said_to_be_from_the_working_directory() -> None:
    stored = job_warnings.about("rank 0 of attempt 1", job_warnings.FILES_OUTSIDE("'/tmp/a'"))
    assert (
        advice.reworded(stored, failed("exit"))["message"]
        == "rank 0 of attempt 1: some files were not stored: '/tmp/a'"
    )
