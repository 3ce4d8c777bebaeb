"""Builds the result of a finished attempt: its cause, its error, and the warnings of the `checks`. Blocks."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from config.credentials import masked_text
from coordination import job_warnings
from coordination.causes import (
    DISK_QUOTA,
    IDLE,
    INCOMPLETE,
    INPUT_NOT_FOUND,
    SOURCE_WENT_BACK,
    STOPPED_EARLY,
    incomplete,
)
from coordination.job_warnings import JobWarning, Trait, has
from coordination.jobs import error_text
from coordination.leader.retrying import failure_signs
from coordination.queue.commands import SETUP_FAILED, UNSPENT, AttemptDone
from coordination.scheduling.cuda_oom import TAIL_BYTES, is_cuda_oom
from coordination.wording import last_line, span
from p2p.runner import logs as runner_logs
from p2p.runner.client import AttemptReport
from p2p.runner.scripts import WINDOWS_LINES
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.gpu_faults import trusted_until
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.credentials.job_secrets import SECRET_MISSING
from p2p.worker.folders.folder_layout import CHECKPOINT_FILE
from p2p.worker.hooks import NOTHING, CollectedMetrics
from p2p.worker.inspection import python_stack
from p2p.worker.lifecycle import verdict
from p2p.worker.lifecycle.checks import FinishedAttempt
from p2p.worker.lifecycle.finishing import internal_error, run_checks
from p2p.worker.lifecycle.job_files import completed, ran_to_end
from p2p.worker.logs import failure_summary
from p2p.worker.outputs import denials
from p2p.worker.reports import progress_log
from p2p.worker.reports.small_files import MAX_CHECKPOINT_BYTES, MAX_RESULT_BYTES, read_end, read_json

REPORT_BYTES = 4 << 20  # of results and checkpoints in one report
OUTPUTS_NOT_STORED = "outputs_not_stored"
NO_FAILURE = UNSPENT | {"cancelled", "stale", "lease_lost", "runner_stopped", IDLE}  # causes that were requested


def collect_results(
    allocations: Allocations, ended: list[tuple[AttemptReport, LocalJob]], metrics: Mapping[Key, CollectedMetrics]
) -> tuple[AttemptDone, ...]:
    """As many results as one journal entry should carry; at least one. Blocks."""
    items: list[AttemptDone] = []
    size = 0
    for report, job in ended:
        try:
            item = result_of(allocations, report, job, metrics.get(job.key, NOTHING))
        except Exception as error:  # the other results must still be sent
            item = _unknown_result(allocations, report, job, internal_error(job, error))
        items.append(item)
        size += len(item.result or b"") + len(item.checkpoint or b"") + len(item.metrics or b"")
        if size >= REPORT_BYTES:
            break
    return tuple(items)


def _unknown_result(allocations: Allocations, report: AttemptReport, job: LocalJob, problem: str) -> AttemptDone:
    return AttemptDone(
        id=report.job,
        attempt=report.attempt,
        worker=allocations.node,
        ok=False,
        result=None,
        error=job.reportable(f"its result could not be read, because of {problem}"),
        exit_code=report.exit_code,
        retryable=True,
        started_ms=report.started_ms or 0,
        cause=OUTPUTS_NOT_STORED,
        outputs=job.outcome.outputs or None,
    )


def result_of(
    allocations: Allocations, report: AttemptReport, job: LocalJob, metrics: CollectedMetrics = NOTHING
) -> AttemptDone:
    """Builds an attempt's result. Blocks."""
    outcome = job.outcome
    ok = completed(report) and not outcome.storage_failure
    if report.reason == STOPPED_EARLY:  # how the process took the signal is not a result of the job
        report = report._replace(error=None, exit_code=None, signal=None)
    if report.reason == IDLE:
        why = f"it was stopped because it was idle for {span(job.spec.idle_seconds or 0)} (--idle-timeout)"
        report = report._replace(error=why, exit_code=None, signal=None)
    result, checkpoint, unreadable = _read_files(job, report, metrics, ok=ok)
    ending = "" if ok else _ending(job, report)
    cause = OUTPUTS_NOT_STORED if outcome.storage_failure else report.reason or "exit"
    if cause == "exit" and not ok and _ran_out_of_gpu_memory(job, ending):
        cause = "cuda_oom"
    if cause == "exit" and job.quota.is_exceeded:
        cause = DISK_QUOTA
    code = report.exit_code if report.exit_code is not None else (-report.signal if report.signal else None)
    has_failed = not ok and cause in ("exit", "spawn_failed", SETUP_FAILED)
    unreadable += metrics.warnings
    warnings = run_checks(FinishedAttempt(job, report, allocations, ok, has_failed, cause, code, unreadable))
    has_only_copy = bool(outcome.storage_failure) or any(map(_leaves_only_copy, warnings))
    if ok and ran_to_end(report):
        problems, warnings = verdict.judge(job, report, warnings)
        if problems:
            ok, cause, ending = False, INCOMPLETE, incomplete(problems)
            code = job.resumption.faults.exit_code or code
    error, details = None, None
    if warnings or not ok:
        disk = f"; the disk of {allocations.node} was full" if job.met_full_disk and cause not in NO_FAILURE else ""
        failure = None if ok else job.reportable(_with_advice(ending, job, report, has_failed=has_failed) + disk)
        warnings = job.masked(warnings)
        error = error_text.joined([failure, *job_warnings.messages(warnings)])
        details = failure_signs.details_of(job.reportable(ending), warnings)
        if not ok and report.started_ms and report.ended_ms:
            details["ran_ms"] = report.ended_ms - report.started_ms
        if cause != INCOMPLETE and (summary := _summary(ending, job, report)):
            details["summary"] = job.reportable(_with_advice(summary, job, report, has_failed=has_failed) + disk)
    if outcome.has_folder:
        is_failure = not ok and cause not in NO_FAILURE
        allocations.folder_outcomes.note_end(job.directory, failed=is_failure, has_only_copy=has_only_copy)
    return AttemptDone(
        id=report.job,
        attempt=report.attempt,
        worker=allocations.node,
        ok=ok,
        result=result,
        error=error,
        exit_code=code,
        retryable=cause not in (SECRET_MISSING, INPUT_NOT_FOUND, INCOMPLETE, SOURCE_WENT_BACK),
        started_ms=report.started_ms or 0,
        cause=cause,
        gpu_memory_mb=allocations.smallest_gpu_mb(job),
        checkpoint=checkpoint,
        outputs=outcome.outputs or None,
        metrics=None if job.rank else metrics.summary(result),
        details=details,
    )


def _leaves_only_copy(warning: JobWarning) -> bool:
    """Whether the warning is about files that are only in the attempt's folder."""
    is_left = job_warnings.CHECKPOINT_DROPPED.matches(warning) or job_warnings.FILES_OUTSIDE.matches(warning)
    return is_left or has(warning, Trait.DROPS_RESULTS) or "folder" in warning["fields"]


def _read_files(
    job: LocalJob, report: AttemptReport, metrics: CollectedMetrics, *, ok: bool
) -> tuple[bytes | None, bytes | None, list[JobWarning]]:
    """Reads ``result.json``, and ``checkpoint.json`` if the attempt did not complete."""
    result, checkpoint, warnings = None, None, list[JobWarning]()
    if report.started_ms is None or not job.outcome.has_folder:
        return result, checkpoint, warnings
    try:
        if not metrics.names or "result.json" in metrics.names:
            judged = job.spec.publish_if if isinstance(job.spec.publish_if, Mapping) else ()
            result = read_json(f"{job.directory}/result.json", MAX_RESULT_BYTES, warnings, unique=judged)
    except ValueError as problem:
        warnings.append(job_warnings.RESULT_DROPPED(str(problem)))
    try:
        if not ok:
            _check_written_before(job.folder / CHECKPOINT_FILE, trusted_until(job, report))
            checkpoint = read_json(f"{job.directory}/{CHECKPOINT_FILE}", MAX_CHECKPOINT_BYTES, warnings)
    except ValueError as problem:
        warnings.append(job_warnings.CHECKPOINT_DROPPED(str(problem)))
    if ok and metrics.may_have_reports and (gaps := progress_log.gaps(job.directory)):
        warnings.append(job_warnings.CURVES_INCOMPLETE(", ".join(gaps)))
    return result and job.mask.json(result), checkpoint and job.mask.json(checkpoint), warnings


def _ending(job: LocalJob, report: AttemptReport) -> str:
    """How an attempt that did not complete has ended, with the end of its output."""
    ending = job.outcome.storage_failure or report.error or f"it finished with {report.reason}"
    if report.reason == "exit" and _has_merged_output(job) and (output := runner_logs.tail(job.directory, "stdout")):
        ending = f"{ending}: {output}"
    if (known := job.environment.known_failure) is not None and ending.endswith(known[0]):
        return f"{ending.partition(': ')[0]}: {known[1]}"
    return ending


def _summary(ending: str, job: LocalJob, report: AttemptReport) -> str:
    """The cause of a program's failure, or "" if `ending` ends with it."""
    has_output = ending and job.spec.folder and report.reason in ("exit", "out_of_memory")
    if not has_output or job.environment.known_failure is not None or ending.endswith(WINDOWS_LINES):
        return ""
    stderr, stdout = (read_end(job.folder / name, failure_summary.READ_BYTES) for name in ("stderr", "stdout"))
    is_whole = len(ending) < runner_logs.TAIL_BYTES // 4 and ending.count("\n") < runner_logs.TAIL_LINES - 1
    if _has_merged_output(job):
        stderr = stdout
    elif is_whole:  # the log may begin with the output of a setup, which the runner leaves out
        stderr = ending.partition(": ")[2]
    found = failure_summary.summary(ending, *(masked_text(job.reportable(log)) for log in (stderr, stdout)))
    is_shown = found == ending or (found in last_line(ending) and not ending.startswith(found))
    return "" if is_shown else found


def _with_advice(ending: str, job: LocalJob, report: AttemptReport, *, has_failed: bool) -> str:
    """Adds what the node knows about the failure, and where to look."""
    if report.reason == "exit" and not job.spec.folder:
        ending += "; submit it with a folder to see what it prints"
    if report.reason == "timeout" and python_stack.kept(job.folder):
        ending += "; for its stack trace: p2pctl logs ID --stack"
    if job.stop_reason is not None and report.reason != "exit":
        ending += f": {job.stop_reason}"
    if not has_failed or job.confinement is None:
        return ending
    denial = "" if "work.shared_paths" in ending else denials.explain(job, report.error or "")
    because = (denial or report.reason != "exit") and job.spec.confined_because  # such as a refused input
    return error_text.joined([ending, denial, f"it was confined, because {because}" if because else ""]) or ""


def _check_written_before(path: Path, trusted_until: float) -> None:
    """Raises ValueError."""
    with suppress(OSError):
        if path.lstat().st_ctime - time.time() + time.monotonic() > trusted_until:
            raise ValueError(f"its GPU may have failed before it wrote {path.name}")


def _ran_out_of_gpu_memory(job: LocalJob, error: str) -> bool:
    if is_cuda_oom(error):
        return True
    log = job.folder / ("stdout" if _has_merged_output(job) else "stderr")
    return bool(job.gpus) and is_cuda_oom(read_end(log, TAIL_BYTES))


def _has_merged_output(job: LocalJob) -> bool:
    """Whether this is a batch script whose stderr goes to its stdout (see `p2p.features.slurm.in_job.batch`)."""
    return job.spec.slurm is not None and not read_end(job.folder / "stderr", 1)
