"""The error and the details of an attempt's result."""

from __future__ import annotations

from pathlib import Path

import msgpack
import pytest

from coordination import job_warnings
from coordination.queue.commands import AttemptDone
from coordination.reads.retry_facts import FailureSigns, signs_of, with_summary, with_valid_details
from p2p.runner.client import AttemptReport
from p2p.runner.logs import tail
from p2p.runner.masking import Mask
from p2p.worker.lifecycle.results import result_of
from p2p.worker.logs.failure_summary import LONGEST_LINE
from tests.unit.p2p.worker.attempt.test_occupancy import Machine
from tests.unit.p2p.worker.logs.test_failure_summary import BATCH, log


def result(
    folder: Path, *warnings: job_warnings.JobWarning, error: str | None = None, reason: str = "exit"
) -> AttemptDone:
    machine = Machine()
    job = machine.start("a")
    job.directory, job.mask = str(folder), Mask(["output_absent", "hunter2-hunter2"])
    job.outcome.warnings = warnings
    report = AttemptReport(job="a", attempt=1, state="exited", reason=reason, error=error, exit_code=int(bool(error)))
    return result_of(machine.node, report, job)


def test_plain_completion_has_no_error_and_no_details(tmp_path: Path) -> None:
    done = result(tmp_path)
    assert (done.ok, done.error, done.details) == (True, None, None)


def test_secrets_are_masked_in_every_text_but_not_in_codes(tmp_path: Path) -> None:
    warning = job_warnings.OUTPUT_ABSENT(
        "hunter2-hunter2", paths=["hunter2-hunter2", "caf\udce9"], path="hunter2-hunter2"
    )
    done = result(tmp_path, warning, error="exit code 1: ImportError: hunter2-hunter2")
    assert b"hunter2" not in msgpack.packb(done)
    assert with_valid_details(done) == done and done.details["warnings"][0]["code"] == "output_absent"


def test_signs_do_not_depend_on_the_error(tmp_path: Path) -> None:
    def signs(error: str, reason: str) -> FailureSigns:
        return signs_of(result(tmp_path, error=error, reason=reason)._replace(error="other words"))

    assert signs("exit code 1: x\nImportError: y", "exit") == FailureSigns(import_error="ImportError: y")
    assert signs("cannot enter the directory '/x': gone", "spawn_failed") == FailureSigns(lacks_directory=True)


def failed_with(folder: Path, stderr: str, *warnings: job_warnings.JobWarning) -> AttemptDone:
    (folder / "stderr").write_text(stderr)
    return with_valid_details(result(folder, *warnings, error=f"exit code 1: {tail(str(folder))}"))


def test_cause_above_the_end_of_the_log_becomes_the_last_line_before_the_warnings(tmp_path: Path) -> None:
    done = failed_with(tmp_path, log("torchrun"), warning := job_warnings.METRICS("none"))
    assert BATCH not in done.error, "the leader decides about a retry first"
    assert with_summary(done).error.endswith(f"====\n{BATCH}; {warning['message']}")


def test_cause_that_is_the_last_line_is_not_repeated(tmp_path: Path) -> None:
    done = failed_with(tmp_path, log("chain"))
    assert with_summary(done).error == done.error


def test_cause_is_masked(tmp_path: Path) -> None:
    done = with_summary(failed_with(tmp_path, log("torchrun").replace("33", "hunter2-hunter2")))
    assert "must be even" in done.error and b"hunter2" not in msgpack.packb(done)


@pytest.mark.parametrize("hidden", ["TypeError: x", "ImportError: x", "torch.OutOfMemoryError: CUDA out of memory"])
def test_found_cause_does_not_change_the_facts_for_a_retry(tmp_path: Path, hidden: str) -> None:
    done = failed_with(tmp_path, log("torchrun").replace(BATCH, hidden))
    assert (done.details["summary"], done.cause, signs_of(done)) == (hidden, "exit", FailureSigns())


def test_gpu_memory_error_is_detected_although_another_line_is_the_cause(tmp_path: Path) -> None:
    done = failed_with(tmp_path, f"RuntimeError: CUDA out of memory\n{BATCH}\nwandb: done\n")
    assert (done.details["summary"], done.cause) == (BATCH, "cuda_oom")


def test_password_of_a_url_is_masked_before_the_cause_is_cut(tmp_path: Path) -> None:
    line = "ValueError: ".ljust(LONGEST_LINE - 20, "x") + " https://ann:letmein-letmein@host/"
    assert "letmein" not in failed_with(tmp_path, log("torchrun").replace(BATCH, line)).details["summary"]
