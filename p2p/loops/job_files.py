"""The files of jobs on this node: the folder that a job starts in, and what it has left when it ends. What it saves for
its next attempt is the business of `saved_files`.

`work_folder` builds the directory that a job starts in. What the job leaves in ``outputs`` is published together with
its result, once as many nodes have it as the settings say.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from functools import partial
from signal import SIGKILL
from typing import Any

from coordination import job_warnings
from coordination.leader.older_voters import held_progress
from coordination.queue.commands import SETUP_FAILED, UNSPENT
from coordination.queue.file_table import Outputs
from p2p.files import outside_links
from p2p.files.download import Unavailable
from p2p.files.node_files import NodeFiles
from p2p.files.scan import scan
from p2p.files.store import BadPart, Missing
from p2p.files.tree import BadTree
from p2p.files.undeclared import UndeclaredFiles
from p2p.loops.job_setup import SetupFailed
from p2p.loops.saved_files import SavedFiles
from p2p.loops.work_folder import NotPrepared, WorkFolders
from p2p.runner.client import AttemptReport
from p2p.worker.allocations import OUTPUTS, Key, LocalJob

log = logging.getLogger(__name__)

AGAIN_SECONDS = 5.0  # between two tries to keep outputs for which there is no room
UPGRADE_CHECK_SECONDS = 0.5


class JobFiles:
    """Belongs to the event loop. A job has at most one task here at a time: before it starts, or after it has ended."""

    def __init__(self, files: NodeFiles, work: WorkFolders, undeclared: UndeclaredFiles | None = None) -> None:
        self.undeclared = undeclared or UndeclaredFiles()
        self._files, self.saves, self.work = files, SavedFiles(files), work
        self._tasks: dict[Key, asyncio.Task[None]] = {}

    # -- before a job starts -----------------------------------------------------------------------------------------

    def prepare(self, job: LocalJob, ready: Callable[[LocalJob, str], Awaitable[None]]) -> None:
        """Begins to make the job's folder, unless that is under way. `ready` is told when it is there, or why it cannot
        be."""
        if job.key not in self._tasks:
            self._begin(job, self._prepare(job, ready))

    def _begin(self, job: LocalJob, work: Any) -> None:
        job.moves_files = True
        task = self._tasks[job.key] = asyncio.create_task(work, name=f"files-of-{job.id}")

        def ended(task: asyncio.Task[None]) -> None:
            job.moves_files = False
            if self._tasks.get(job.key) is task:
                del self._tasks[job.key]
            if not task.cancelled() and (error := task.exception()) is not None:
                log.error("the files of job %s: %r", job.id, error, exc_info=error)

        task.add_done_callback(ended)

    async def _prepare(self, job: LocalJob, ready: Callable[[LocalJob, str], Awaitable[None]]) -> None:
        problem = ""
        try:
            await self._make_folder(job)
            job.prepared = True
        except SetupFailed as error:
            job.unprepared_cause, problem = SETUP_FAILED, str(error)
        except (NotPrepared, Unavailable, Missing, OSError) as error:
            problem = f"its files could not be brought here: {error}"
        except Exception as error:
            log.exception("the files of job %s", job.id)
            problem = f"its files could not be brought here, by a defect of this node: {type(error).__name__}: {error}"
        await ready(job, problem)

    async def _make_folder(self, job: LocalJob) -> None:
        await self.work.make(job)
        await self.saves.restore(job)
        if links := job.description.get("links"):  # last, so that nothing is written through them
            # The job's setup or an earlier attempt may have put something else in a link's place.
            may_exist = bool(job.description.get("setup") or job.description.get("output_paths"))
            await self._files.run(partial(outside_links.create, job.work, links, may_exist=may_exist))
        await self._files.run(self.undeclared.mark_start, job)

    def cancel(self, key: Key) -> bool:
        """Ends what is done for a job that has not started; returns whether there was anything."""
        task = self._tasks.get(key)
        return task is not None and task.cancel()

    # -- after it has ended ------------------------------------------------------------------------------------------

    def has_left(self, job: LocalJob, report: AttemptReport) -> bool:
        """Whether an ended attempt has left something that is not kept yet. Blocks."""
        return (not completed(report) and self.saves.has_more(job)) or self._has_unkept(job, report)

    def _has_unkept(self, job: LocalJob, report: AttemptReport) -> bool:
        """Whether it has outputs, declared or not, that are not kept yet. What an attempt has left that made way for
        others is not kept: the next one writes it anew. Blocks."""
        is_due = job.outputs is None and report.reason not in UNSPENT
        return is_due and (_has_outputs(job) or self.undeclared.has_any(job))

    def save(self, job: LocalJob, report: AttemptReport, saved: Callable[[], None]) -> None:
        """Begins to keep what the job has left, unless that is under way; calls `saved` once that is done, and
        `job.outputs` and `job.saved` are set."""
        if job.key not in self._tasks:
            self._begin(job, self._save(job, report, saved))

    async def _save(self, job: LocalJob, report: AttemptReport, saved: Callable[[], None]) -> None:
        await self._await_upgrade(job)
        if not completed(report) and not job.rank:
            job.saved = await self.saves.last(job, whole=report.signal != SIGKILL)
        if await self._files.run(self._has_unkept, job, report):
            await self._save_outputs(job)
        saved()

    async def _await_upgrade(self, job: LocalJob) -> None:
        """Waits until every voter can record files. Until then a leader would store the result without them. The files
        stay in the attempt's folder, and the runner keeps the result."""
        while voters := self._files.ways.voters_without_files():
            if job.held_progress is None:
                log.warning("the result of job %s waits for an upgrade of %s", job.id, ", ".join(voters))
            job.held_progress = held_progress(voters)
            await asyncio.sleep(UPGRADE_CHECK_SECONDS)
        if job.held_progress is not None:
            job.held_progress = b"null"

    async def _save_outputs(self, job: LocalJob) -> None:
        while True:
            try:
                outputs = await self._files.run(self._take, job)
                break
            except (BadTree, BadPart) as error:
                outputs, job.outputs_problem = None, f"{job_warnings.OUTPUTS_DROPPED}{error}"
                break
            except OSError as error:  # they are safe where they are, and nobody deletes them
                log.warning("the outputs of job %s wait: %s", job.id, error.strerror)
                await asyncio.sleep(AGAIN_SECONDS)
        if outputs is not None:
            self._files.on_change()
            await self._files.spread(outputs.root)
        job.outputs = outputs.packed() if outputs is not None else b""

    def _take(self, job: LocalJob) -> Outputs | None:
        """Blocks. Raises BadTree, BadPart if a file changes meanwhile, and OSError if there is no room."""
        if not _has_outputs(job):
            return self._take_undeclared(job)
        if not os.access(f"{job.outputs_folder}/.", os.R_OK):
            raise BadTree("$P2P_OUTPUT_DIR is not a readable directory")
        scanned = scan(job.outputs_folder, lenient=True)
        dropped = job_warnings.SOME_OUTPUTS_DROPPED + job_warnings.first_of(scanned.skipped) if scanned.skipped else ""
        job.outputs_problem = job_warnings.joined([dropped, *self.undeclared.left_behind(job)]) or ""
        self._files.store.add(scanned.tree, scanned.files, link=True)
        return Outputs(scanned.tree.root, scanned.tree.size, scanned.tree.files)

    def _take_undeclared(self, job: LocalJob) -> Outputs | None:
        scanned, warnings = self.undeclared.collect(job)
        job.outputs_problem = job_warnings.joined(warnings) or ""
        if scanned is None:
            return None
        self._files.store.add(scanned.tree, scanned.files, link=False)
        return Outputs(scanned.tree.root, scanned.tree.size, scanned.tree.files)

    async def stop(self) -> None:
        """What was under way is begun again when the worker is back."""
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self.saves.stop()


def has_files(job: LocalJob) -> bool:
    """Whether its folder must be prepared before it starts."""
    return not job.prepared and any(map(job.description.get, ("working_dir", "inputs", "checkpoints")))


def completed(report: AttemptReport) -> bool:
    return report.reason == "exit" and report.exit_code == 0


def _has_outputs(job: LocalJob) -> bool:
    """Whether there is something in its output folder. Blocks."""
    folder = f"{job.directory}/{OUTPUTS}"
    try:
        with os.scandir(folder) as entries:
            return next(entries, None) is not None
    except OSError:
        return os.path.lexists(folder)  # the job has replaced it or made it unreadable, which `_take` reports
