"""The built-in steps that `finishing` lists, apart from its `checks`. Most of them call one part of the worker."""

from __future__ import annotations

import os
from collections.abc import Container, Mapping, Sequence
from typing import NamedTuple

from coordination.causes import SERVICE_EXITED
from coordination.queue.commands import UNSPENT, AttemptDone
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.gpu_faults import GpuFaults
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.credentials.job_secrets import mask_report_files
from p2p.worker.disk.quota_faults import QuotaFaults
from p2p.worker.hooks import CollectedMetrics, WorkerHooks
from p2p.worker.lifecycle.job_files import AttemptFiles, ran_to_end
from p2p.worker.logs.job_logs import FinishedLogs, JobLogs, Noted
from p2p.worker.outputs.job_outputs import StoredFiles
from p2p.worker.to_leader.attempt_notes import AttemptNotes
from p2p.worker.to_leader.resume_reports import ResumeReports


class FinishingParts(NamedTuple):
    """The parts of the worker that the steps use. A step does nothing if its part is None."""

    hooks: WorkerHooks
    files: AttemptFiles | None = None
    logs: JobLogs | None = None
    quota_faults: QuotaFaults | None = None
    gpu_faults: GpuFaults | None = None
    resumes: ResumeReports | None = None
    notes: AttemptNotes | None = None


class ExitBatch(NamedTuple):
    """Attempts that have exited. The steps of `READ` fill in the fields that have defaults."""

    ended: Sequence[tuple[LocalJob, AttemptReport]]
    logs_seen: Container[Key]  # the attempts whose logs an earlier batch has found
    with_folder: Sequence[tuple[LocalJob, AttemptReport]] = ()
    unstored: Mapping[Key, AttemptReport] = {}  # the attempts that must wait for `STORE`
    metrics: Mapping[Key, CollectedMetrics] = {}
    unread: Sequence[Key] = ()  # the attempts that must wait for a later batch to read the rest of their metrics
    logs: Noted = Noted({}, [])  # the attempts in `logs.awaited` must wait until their logs are stored

    def only(self, keys: Container[Key]) -> ExitBatch:
        """The input for a step that is to see just these attempts."""
        ended = [(job, report) for job, report in self.ended if job.key in keys]
        return self._replace(ended=ended, with_folder=[ended for ended in self.with_folder if ended[0].key in keys])


# -- EXAMINE -----------------------------------------------------------------------------------------------------------


def wait_for_quota_test(parts: FinishingParts, job: LocalJob, report: AttemptReport) -> bool:
    return parts.quota_faults is not None and parts.quota_faults.holds(job, report)


def wait_for_gpu_reading(parts: FinishingParts, job: LocalJob, report: AttemptReport) -> bool:
    return bool(job.gpus) and not job.ended and parts.gpu_faults is not None and parts.gpu_faults.holds(job, report)


# -- READ --------------------------------------------------------------------------------------------------------------


def update_resume_checks(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    if parts.resumes is not None:
        parts.resumes.update(job for job, _ in batch.ended)
    return batch


def find_folders(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    """A job that was given no folder may have created it."""
    found = [(job, report) for job, report in batch.ended if job.spec.folder or os.access(job.directory, os.F_OK)]
    return batch._replace(with_folder=found)


def mask_secrets(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    for job, _ in batch.with_folder:
        if job.mask and job.outcome.outputs is None:  # stored outputs have passed this step already
            mask_report_files(job)
    return batch


def find_unstored_files(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    if (files := parts.files) is None:
        return batch
    unstored = {job.key: report for job, report in batch.with_folder if files.has_left(job, report)}
    return batch._replace(unstored=unstored)


def collect_metrics(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    ended = [(job, ran_to_end(report)) for job, report in batch.with_folder]
    metrics, unread = parts.hooks.metrics.collect(ended, batch.unstored)
    return batch._replace(metrics=metrics, unread=unread)


def find_unstored_logs(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    if parts.logs is None:
        return batch
    unseen = []
    for job, report in batch.with_folder:
        if job.key in batch.metrics and job.key not in batch.logs_seen:
            unseen.append(FinishedLogs(job, report, batch.metrics[job.key].names))
    return batch._replace(logs=parts.logs.note(unseen))


# -- STORE -------------------------------------------------------------------------------------------------------------


async def call_completion_hooks(
    parts: FinishingParts, job: LocalJob, report: AttemptReport, stored: StoredFiles
) -> StoredFiles:
    for hook in parts.hooks.attempts:
        if job.spec.component and ran_to_end(report):
            await hook.after_completion(job)
        if job.spec.published and job.pid is not None:
            await hook.after_service(job, is_successful=report.reason == SERVICE_EXITED)
    return stored


async def store_outputs(
    parts: FinishingParts, job: LocalJob, report: AttemptReport, stored: StoredFiles
) -> StoredFiles:
    """Takes the last snapshot, and adds the outputs to this node's store."""
    if parts.files is None:
        return stored
    found = await parts.files.store_outputs(job, report)
    if report.reason in UNSPENT:  # the job will run again, even if these files could not be stored
        found = found._replace(owes_outputs=False)
    return found._replace(warnings=[*stored.warnings, *found.warnings], failure=stored.failure or found.failure)


async def copy_outputs(parts: FinishingParts, job: LocalJob, report: AttemptReport, stored: StoredFiles) -> StoredFiles:
    """Copies the outputs to other nodes, and meanwhile searches for files that the job wrote outside its project."""
    return stored if parts.files is None else await parts.files.copy_outputs(job, report, stored)


# -- ANNOUNCE ----------------------------------------------------------------------------------------------------------


async def report_resumption(
    parts: FinishingParts, results: Sequence[AttemptDone], reports: Mapping[Key, AttemptReport]
) -> None:
    if parts.resumes is not None:
        await parts.resumes.before_results(results)


async def send_timeline_notes(
    parts: FinishingParts, results: Sequence[AttemptDone], reports: Mapping[Key, AttemptReport]
) -> None:
    if parts.notes is not None:
        await parts.notes.before_results((reports[result.id, result.attempt], result.ok) for result in results)
