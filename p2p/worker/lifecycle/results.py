"""Builds the result of a finished attempt, and decides whether it completes its job. Blocks.

**A job completes only if its result is whole**, because a completed job is published, is cached and starts its
dependents. An attempt whose process has succeeded therefore fails if an output is absent or was dropped, if its
background work was killed, or if an earlier attempt has left something unfinished
(`p2p.snapshots.earlier_work`). It keeps its files, and is not retried, because the same program would leave the
same result.

`outbox` calls `collect_results` once the steps in `finishing` have stored an attempt's files. `result_of` then

1. reads the attempt's ``result.json`` or ``checkpoint.json``, and names the cause of its exit,
2. runs the checks in `finishing`. They report what is missing as warnings, which is all that a failed attempt gets,
3. has `judge` turn those warnings into a failure, if the process has succeeded,
4. writes the error for the user, and
5. records whether the attempt's folder has the only copy of a file (`p2p.worker.folders.job_folders`).
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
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
from coordination.jobs.values import kept_paths
from coordination.queue.commands import SETUP_FAILED, UNSPENT, AttemptDone
from coordination.reads import retry_facts
from coordination.scheduling.cuda_oom import TAIL_BYTES, is_cuda_oom
from coordination.wording import last_line, span
from p2p.job_folder.folder_layout import CHECKPOINT_FILE
from p2p.job_folder.small_files import MAX_CHECKPOINT_BYTES, MAX_RESULT_BYTES, read_end, read_json
from p2p.runner import logs as runner_logs
from p2p.runner.client import AttemptReport
from p2p.runner.leftovers import record
from p2p.runner.leftovers.record import KilledWork
from p2p.runner.scripts import WINDOWS_LINES
from p2p.snapshots import names
from p2p.snapshots.listing.places import SnapshotPlaces, user_path
from p2p.worker.attempt import withheld_input
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.gpu_faults import trusted_until
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.credentials.job_secrets import SECRET_MISSING
from p2p.worker.hooks import NOTHING, CollectedMetrics
from p2p.worker.inspection import python_stack
from p2p.worker.lifecycle.finishing import FinishedAttempt, internal_error, run_checks
from p2p.worker.lifecycle.job_files import completed, ran_to_end
from p2p.worker.logs import failure_summary
from p2p.worker.outputs import denials
from p2p.worker.reports import progress_log

REPORT_BYTES = 4 << 20  # of results and checkpoints in one report
OUTPUTS_NOT_STORED = "outputs_not_stored"
NO_FAILURE = UNSPENT | {"cancelled", "stale", "lease_lost", "runner_stopped", IDLE}  # causes that were requested
MOST_RECORD_BYTES = 1 << 20
CLOCKS_APART_NS = 60 * 10**9  # a file server has a clock of its own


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
        problems, warnings = judge(job, report, warnings)
        if problems:
            ok, cause, ending = False, INCOMPLETE, incomplete(problems)
            code = job.resumption.faults.exit_code or code
    error, details = None, None
    if warnings or not ok:
        disk = f"; the disk of {allocations.node} was full" if job.met_full_disk and cause not in NO_FAILURE else ""
        failure = None if ok else job.reportable(_with_advice(ending, job, report, has_failed=has_failed) + disk)
        warnings = job.masked(warnings)
        error = error_text.joined([failure, *job_warnings.messages(warnings)])
        details = retry_facts.details_of(job.reportable(ending), warnings)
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


def _check_written_before(path: Path, trusted_until: float) -> None:
    """Raises ValueError."""
    with suppress(OSError):
        if path.lstat().st_ctime - time.time() + time.monotonic() > trusted_until:
            raise ValueError(f"its GPU may have failed before it wrote {path.name}")


# -- whether the result is whole ---------------------------------------------------------------------------------------


def judge(job: LocalJob, report: AttemptReport, warnings: Sequence[JobWarning]) -> tuple[list[str], list[JobWarning]]:
    """Returns why the result is incomplete, and the remaining warnings. Blocks."""
    problems = [warning["message"] for warning in warnings if _is_gap(job, warning)]
    if killed := killed_work(job, report):
        problems.insert(0, killed)
    if unread := withheld_input.problem(job):
        problems.insert(0, unread)
    problems += job.resumption.faults.problems  # last, because they may end with the program's own error
    return problems, [warning for warning in warnings if not _is_gap(job, warning)]


def _is_gap(job: LocalJob, warning: JobWarning) -> bool:
    """Whether the warning says that a part of the result is missing."""
    spec, fields = job.spec, warning["fields"]
    if job_warnings.OUTPUT_ABSENT.matches(warning):  # only the leader sees all ranks of a gang
        return bool(fields.get("absent")) and job.nodes == 1
    if job_warnings.BEST_REPLACED.matches(warning):  # without a metric, the new model may be better
        return "metric" in fields
    if fields.get("undeclared") and (spec.recurring or kept_paths.is_call(spec.command)):  # they are probably scratch
        return spec.publish is not None
    dropped = (job_warnings.RESULT_DROPPED, job_warnings.OUTPUTS_DROPPED, job_warnings.SOME_OUTPUTS_DROPPED)
    return any(kind.matches(warning) for kind in dropped)


def killed_work(job: LocalJob, report: AttemptReport) -> str:
    """Why the attempt is incomplete if work that it had started in the background was killed, or "". The runner has
    waited for that work, and has recorded what was still running (`p2p.runner.leftovers`). Pass the text through
    `LocalJob.reportable`."""
    # The report of a success has an error only if a process was killed. A batch script's are watched inside the job.
    if not ran_to_end(report) or not (report.error or job.spec.slurm) or not (killed := _recorded_kills(job)):
        return ""
    since_ns = killed[0].since_ns - CLOCKS_APART_NS
    listing = SnapshotPlaces(job).list()
    kept = {stamp.inode: path for path, stamp in listing.items() if stamp.is_file and stamp.ctime_ns >= since_ns}
    for work in killed:
        created = (kept[inode] for inode in work.created if inode in kept and not _is_bookkeeping(kept[inode]))
        if paths := [*created, *(kept[inode] for inode in work.rewritten if inode in kept)]:
            return _why_killed(work, f"writing {user_path(paths[-1])}")
    return next((_why_killed(work, "working") for work in killed if work.is_busy), "")


def _recorded_kills(job: LocalJob) -> list[KilledWork]:
    try:
        return record.parse(read_json(job.folder / record.FILE, MOST_RECORD_BYTES) or b"[]")
    except (ValueError, TypeError, OverflowError):
        return []


def _is_bookkeeping(path: bytes) -> bool:
    """A server or a monitor that has only just started may create such a file."""
    is_log = (names.is_log(path) and names.is_monitoring(path)) or names.is_about_machine(path)
    return is_log or names.suffix(path) in (b"pid", b"lock")


def _why_killed(work: KilledWork, doing: str) -> str:
    return (
        f"{work.command!r} was still {doing} in the background {span(work.waited_seconds)} after the main process had "
        "exited, and was killed; make the main process wait for it (in a shell script, end with `wait`), or stop it"
    )


# -- the text of a failure ---------------------------------------------------------------------------------------------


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


def _ran_out_of_gpu_memory(job: LocalJob, error: str) -> bool:
    if is_cuda_oom(error):
        return True
    log = job.folder / ("stdout" if _has_merged_output(job) else "stderr")
    return bool(job.gpus) and is_cuda_oom(read_end(log, TAIL_BYTES))


def _has_merged_output(job: LocalJob) -> bool:
    """Whether this is a batch script whose stderr goes to its stdout (see `p2p.features.slurm.in_job.batch`)."""
    return job.spec.slurm is not None and not read_end(job.folder / "stderr", 1)
