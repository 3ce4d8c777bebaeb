"""Stores the outputs of a finished attempt, for the stage `STORE` in `finishing`.

**An attempt completes only if some node has stored its outputs**, because its dependents need them. If this node cannot
store them, the attempt fails and its error gives their location. If other nodes reject their copies or stay away, the
job completes with a warning.

`has_left` says whether an attempt has anything to store. `store_outputs` has `JobSnapshots` take its last snapshot, and
chooses the outputs from that (`p2p.worker.outputs.job_outputs`). `copy_outputs` waits until other nodes have them.
`AttemptFiles` also holds the parts with which `preparing` builds an attempt's folder.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Awaitable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from coordination import job_warnings
from coordination.causes import STOPPED_EARLY
from coordination.job_warnings import JobWarning
from coordination.queue.commands import UNSPENT
from coordination.queue.tables.files import Outputs
from p2p.filestore.copying.awaited import TreeCopies
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import BadPart
from p2p.runner.client import AttemptReport
from p2p.runner.containers import unkept
from p2p.snapshots.storing.files import ChangedSinceListing
from p2p.snapshots.trees import Final, summary
from p2p.transfer.tree import BadTree
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.records import Preparation
from p2p.worker.folders.job_folders import FolderOutcomes
from p2p.worker.hooks import WorkerHooks
from p2p.worker.inputs.work_folder import WorkFolders
from p2p.worker.outputs.job_outputs import StoredFiles, outputs_of
from p2p.worker.outputs.outside_files import OutsideFiles
from p2p.worker.outputs.undeclared import UndeclaredFiles, declare_outputs, rest_is_scratch
from p2p.worker.snapshots.job_snapshots import STOPPED_FOR, JobSnapshots

log = logging.getLogger(__name__)

AGAIN_SECONDS = 5.0  # between retries to store outputs on a full disk
TRIES_WITHOUT_ROOM = 7
TRIES_WHILE_CHANGING = 3  # a process that has outlived the job may still be writing


class _AtQuota(NamedTuple):
    """The folder of an attempt that failed at a disk quota. Its retry needs that space immediately."""

    folder: Path
    is_unstored: bool  # see `_leave_at_quota`


class AttemptFiles:
    """Not thread-safe."""

    def __init__(
        self,
        files: NodeFiles,
        work: WorkFolders,
        snapshots: JobSnapshots,
        hooks: WorkerHooks,
        *,
        undeclared: UndeclaredFiles,
        outside: OutsideFiles,
        outcomes: FolderOutcomes,
    ) -> None:
        self.undeclared = undeclared
        self.node_files, self.snapshots, self.work, self._hooks = files, snapshots, work, hooks
        self.outside, self._outcomes = outside, outcomes
        self._failed_at_quota: dict[str, _AtQuota] = {}  # by job, until its next attempt here
        self.expected: dict[Key, bytes] = {}  # packed outputs, which clients may download while they are copied
        self._unreported: dict[Key, list[str]] = {}  # the roots of results that the leader does not know yet

    def has_left(self, job: LocalJob, report: AttemptReport) -> bool:
        """Whether a finished attempt has files that are not stored yet. Blocks."""
        if job.outcome.outputs is not None or not _is_worth_reading(job, report):
            return False
        try:
            return (
                self.snapshots.has_files(job)
                or (_result_has_outputs(job, report, None) and self.undeclared.has_any(job))
                or bool(job.spec.image and os.path.lexists(job.folder / unkept.COPIES))
            )
        except Exception:  # storing them then fails too, or succeeds
            log.exception("the files of job %s", job.id)
            return True

    async def store_outputs(self, job: LocalJob, report: AttemptReport) -> StoredFiles:
        """Records the last snapshot, and adds the outputs to this node's store."""
        try:
            return await self._take_patiently(job, report)
        except Exception as error:  # the job must not stay running
            log.exception("the outputs of job %s", job.id)
            return self._give_up(job, report, f"{type(error).__name__}: {error}")

    async def copy_outputs(self, job: LocalJob, report: AttemptReport, stored: StoredFiles) -> StoredFiles:
        """Lets clients download the outputs from now on, and waits until other nodes have them."""
        self._expect(job, report, stored.outputs, None if job.spec.keeps_written else stored.project)
        if job.spec.is_like_shell or job.spec.image:
            searching = self.outside.warnings(job, report.ended_ms, owes_outputs=stored.owes_outputs)
            copied, outside = await asyncio.gather(self._replicate(job, report, stored), searching)
        else:
            copied, outside = await self._replicate(job, report, stored), []
        if not all(copies.nodes for copies in copied):  # they were lent, and the node gave them up
            lost = self._give_up(job, report, "they were given up before another node had them")
            self.expected.pop(job.key, None)
            warnings = [*stored.warnings, *lost.warnings, *outside]
            return stored._replace(outputs=None, warnings=warnings, failure=lost.failure)
        few_copies = [_too_few_copies(copies) for copies in copied if copies.refusals][:1]
        return stored._replace(warnings=[*stored.warnings, *few_copies, *outside])

    def _expect(self, job: LocalJob, report: AttemptReport, outputs: Outputs | None, project: Outputs | None) -> None:
        """The files of an attempt that was stopped or lost are seldom the job's result."""
        if outputs is not None and report.reason in ("exit", "timeout", STOPPED_EARLY):
            self.expected[job.key] = outputs.packed(project)
            self.node_files.on_change()

    def is_in_use(self, root: str) -> bool:
        """Whether a job is about to record this tree. A deleted job may have had an equal one."""
        return self.snapshots.is_in_use(root) or any(root in roots for roots in list(self._unreported.values()))

    def reported(self, job: LocalJob) -> None:
        """Cleans up after the leader has accepted the result."""
        self.expected.pop(job.key, None)
        self._unreported.pop(job.key, None)
        self.snapshots.reported(job)

    async def _replicate(self, job: LocalJob, report: AttemptReport, stored: StoredFiles) -> list[TreeCopies]:
        if stored.outputs is None:
            return []
        self.node_files.on_change()
        if self.snapshots.is_futile(job):
            return []  # they are published only if the job is not retried, and the leader then has them copied
        near = self.snapshots.copied_to(job)

        def copy(root: str) -> Awaitable[TreeCopies]:
            """A retry does not wait for absent nodes."""
            replicate = partial(self.node_files.replicate, root, near=near, of=[job.key])
            return self.node_files.completions.copy(root, replicate) if completed(report) else replicate()

        copying = [copy(root) for root in stored.roots]
        # A task would start later than the copies of other jobs and of logs, and so not share their request.
        return [await copying[0]] if len(copying) == 1 else await asyncio.gather(*copying)

    async def _take_patiently(self, job: LocalJob, report: AttemptReport) -> StoredFiles:
        """Retries for a while if the disk is full, unless the job continues elsewhere."""
        tries, waits = TRIES_WHILE_CHANGING, TRIES_WITHOUT_ROOM
        while True:
            try:
                return await self._take(job, report)
            except (BadTree, BadPart, ChangedSinceListing) as error:
                tries -= 1
                if isinstance(error, BadTree) or not tries:
                    return StoredFiles(warnings=[job_warnings.OUTPUTS_DROPPED(str(error))])
            except OSError as error:
                if report.reason in STOPPED_FOR:
                    log.warning("the last files of job %s stay in %s: %s", job.id, job.folder, error)
                    return StoredFiles(warnings=[job_warnings.CHECKPOINT_DROPPED(str(error))])
                waits -= 1
                if not waits:
                    return self._give_up(job, report, error.strerror or str(error))
                log.warning("the outputs of job %s will be retried: %s", job.id, error.strerror)
                await asyncio.sleep(AGAIN_SECONDS)

    def _give_up(self, job: LocalJob, report: AttemptReport, cause: str) -> StoredFiles:
        """Fails an attempt that would have completed, so that no dependent job starts without its outputs. Any other
        attempt gets a warning."""
        problem = f"{cause}; its files are in {job.folder} on node {self.node_files.node}"
        log.warning("the outputs of job %s cannot be stored: %s", job.id, problem)
        if not completed(report):
            warning = job_warnings.OUTPUTS_DROPPED(problem, node=self.node_files.node, folder=job.directory)
            return StoredFiles(warnings=[warning])
        return StoredFiles(failure=f"its process succeeded, but its outputs could not be stored: {problem}")

    async def _take(self, job: LocalJob, report: AttemptReport) -> StoredFiles:
        def expect(final: Final) -> None:
            if not final.interruption:
                self._expect(job, report, summary(final.outputs), summary(final.project) if final.project else None)

        if job.quota.is_exceeded:
            is_alone = not self.snapshots.other_nodes()
            is_unstored = job.quota.was_unknown and is_alone and self.snapshots.has_recorded(job)
            self._failed_at_quota[job.id] = _AtQuota(job.folder, is_unstored)
            if is_unstored:
                return StoredFiles(warnings=[self._leave_at_quota(job)])
        choose = partial(self._choose_outputs, job, report)
        if self.snapshots.expects_files(job) or await self.node_files.run(self.snapshots.has_files, job):
            return await self.snapshots.finish(job, report, completed=completed(report), on_stored=expect, then=choose)
        return await self.node_files.run(choose, None)

    def _choose_outputs(self, job: LocalJob, report: AttemptReport, final: Final | None) -> StoredFiles:
        """Blocks."""
        warnings = []
        if final is not None:
            if final.interruption and report.reason == STOPPED_EARLY:
                warnings.append(job_warnings.STOPPED_IN_SAVE(final.interruption))
            elif final.is_passed_over and (final.resumes or report.reason in STOPPED_FOR) and not job.is_session:
                warnings.append(job_warnings.SAVE_INTERRUPTED(final.interruption, attempt=job.attempt))
                log.warning("job %s, attempt %d: %s", *job.key, warnings[0]["message"])
            if report.reason == "exit" and not ran_to_end(report):
                warnings += _about_failure_after_restore(final)
        owes_outputs = report.reason not in UNSPENT
        if not _result_has_outputs(job, report, final):
            return StoredFiles(owes_outputs=owes_outputs, warnings=warnings)
        store, is_completed = self.node_files.store, ran_to_end(report)
        stored = outputs_of(job, final, self.undeclared, store, completed=is_completed, owes_outputs=owes_outputs)
        self._unreported[job.key] = stored.roots
        is_left_out = stored.outputs is not None and report.reason in UNSPENT and not job.is_session
        if is_left_out and (warnings or not rest_is_scratch(job, owes_outputs=stored.owes_outputs)):
            advice = "" if warnings else f"; to continue from them next time, {declare_outputs(job, 'submit with')}"
            fetch = f"p2pctl fetch --attempt {job.attempt} {job.id}"
            warnings.append(job_warnings.NOT_RESTORED(f"{fetch} downloads them{advice}", attempt=job.attempt))
        return stored._replace(warnings=[*stored.warnings, *warnings])

    def _leave_at_quota(self, job: LocalJob) -> JobWarning:
        """Stored outputs would take the room that the retry needs, and no other node can hold them."""
        problem = f"the disk quota was exceeded; they stay in {job.folder} on node {self.node_files.node} until a retry"
        return job_warnings.OUTPUTS_DROPPED(problem, node=self.node_files.node, folder=job.directory)

    async def free_quota(self, job: LocalJob) -> Preparation | None:
        """A preparing step. Deletes the files of the job's previous attempt, if it failed at this node's disk quota."""
        if (earlier := self._failed_at_quota.pop(job.id, None)) is None:
            return None
        await self.node_files.run(partial(self._outcomes.release, with_only_copy=earlier.is_unstored), earlier.folder)
        await self.node_files.run(self.node_files.room.make, 0, ())
        return Preparation(follows_quota_fault=True)

    async def stop(self) -> None:
        """Cancels the work that continues between an attempt's steps."""
        await self._hooks.setup.stop()
        await self.snapshots.stop()


def _about_failure_after_restore(final: Final) -> list[JobWarning]:
    """Programs write their logs and settings before they find that a folder exists."""
    changed, last = final.changed_after_restore, final.taken and final.taken.snapshot
    if changed is None or (last is not None and last.has_advanced):
        return []
    return [
        job_warnings.FAILED_RESTORED("it failed before it had added to its restored work", has_changed=bool(changed))
    ]


def _too_few_copies(copies: TreeCopies) -> JobWarning:
    return job_warnings.FEW_COPIES(
        f"they were only on {', '.join(copies.nodes)}, instead of {copies.wanted} nodes "
        f"({job_warnings.first_of(copies.refusals)}). Copying continues; if a node is full, see p2pctl files usage",
        nodes=copies.nodes,
    )


def completed(report: AttemptReport) -> bool:
    """Whether the process has succeeded, or was stopped early by its array. Storing its outputs can still fail."""
    return ran_to_end(report) or report.reason == STOPPED_EARLY


def ran_to_end(report: AttemptReport) -> bool:
    """Whether the process has exited by itself, with code 0."""
    return report.reason == "exit" and report.exit_code == 0


def _is_worth_reading(job: LocalJob, report: AttemptReport) -> bool:
    """The directory of an attempt that never started may be half restored. After a power cut it lacks the last writes,
    so its declared outputs are worth less than their snapshot."""
    is_protected = bool(job.spec.output_paths and job.spec.snapshot)
    return report.started_ms is not None and not (report.reason == "machine_restarted" and is_protected)


def _result_has_outputs(job: LocalJob, report: AttemptReport, final: Final | None) -> bool:
    """Whether an attempt's result includes outputs. A preempted attempt includes only what its snapshot lacks. A stale
    one includes nothing, except in a gang, whose members become stale when one of them fails."""
    if report.reason in UNSPENT and not job.is_session:
        return final is None or final.is_passed_over or not final.written
    return report.reason != "stale" or job.nodes > 1
