"""The steps that prepare an attempt, in order (`Preparer.steps`).

A step is an async function of the job. It returns a `Preparation` with what it has found, or None, and it raises
`CannotStart` to fail the attempt. The steps of one attempt run one at a time, and each sees what the earlier ones have
returned in `LocalJob.preparation`. A job that needs none of them skips this module (`LocalJob.needs_preparation`).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress

from p2p.filestore.storing.store import Missing
from p2p.transfer.download import Unavailable
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.attempt.records import Preparation
from p2p.worker.hooks import CannotStart, WorkerHooks
from p2p.worker.inputs.work_folder import NotPrepared
from p2p.worker.lifecycle import folder_takeover
from p2p.worker.lifecycle.attempt_tasks import AttemptTasks
from p2p.worker.lifecycle.job_files import AttemptFiles

log = logging.getLogger(__name__)

FILES_MISSING = "files_missing"  # the cause of a failed attempt

PreparingStep = Callable[[LocalJob], Awaitable[Preparation | None]]
OnPrepared = Callable[[LocalJob, CannotStart | None], Awaitable[None]]


class Preparer:
    """Used only on the event loop. For the last two arguments, see `JobSecrets.fetch` and `record_restore`."""

    def __init__(
        self, files: AttemptFiles, hooks: WorkerHooks, *, fetch_secrets: PreparingStep, record_restore: PreparingStep
    ) -> None:
        self._files, self._hooks = files, hooks
        self._fetch_secrets, self._record_restore = fetch_secrets, record_restore
        self.tasks = AttemptTasks()

    def steps(self, job: LocalJob) -> Iterator[PreparingStep]:
        """A condition is tested only after the steps above it have run. An image, for example, can give the job a
        working directory."""
        spec, files, hooks = job.spec, self._files, self._hooks.attempts
        if spec.earlier_may_run:
            yield folder_takeover.take_over
        if spec.secrets:  # early, because the job's image and setup need them
            yield self._fetch_secrets
        yield from (hook.prepare for hook in hooks)  # such as pulling its image
        if spec.has_work_folder or spec.may_be_restored:
            yield files.free_quota
            yield files.work.make  # unpacks its project, calls `Setup.install`, and places its inputs
            if spec.links:  # after the inputs, so that none is written through a link
                yield files.create_links
            yield from (hook.add_files for hook in hooks)
            if job.reach is not None:
                yield files.check_confined_outputs
            yield files.restore  # its snapshot
            if spec.resume_with or job.preparation.restore_warnings:
                yield self._record_restore
        if spec.component:
            yield from (hook.before_start for hook in hooks)

    def begin(self, job: LocalJob, then: OnPrepared) -> None:
        """Runs the steps in the background, unless they have begun already. Then calls `then` with any error."""
        if job.phase is Phase.CLAIMED:
            job.enter(Phase.PREPARING)
            self.tasks.begin(job, self._prepare(job, then))

    def cancel(self, key: Key) -> None:
        """Cancels the preparation of an attempt, if it is in progress."""
        if (task := self.tasks.get(key)) is not None:
            task.cancel()

    async def _prepare(self, job: LocalJob, then: OnPrepared) -> None:
        problem = None
        try:
            for step in self.steps(job):
                record(job, await step(job))
        except CannotStart as error:
            problem = error
        except (NotPrepared, Unavailable, Missing, OSError) as error:
            problem = CannotStart(f"its files could not be prepared on the node: {error}", FILES_MISSING)
            with suppress(Exception):  # the explanation is optional
                problem = await self._files.denial_of(job, error) or problem
        except Exception as error:
            log.exception("the files of job %s", job.id)
            why = f"because of an internal error: {type(error).__name__}: {error}"
            problem = CannotStart(f"its files could not be prepared on the node, {why}", FILES_MISSING)
        await then(job, problem)


def record(job: LocalJob, found: Preparation | None) -> None:
    """Adds what a step has returned. Nothing else writes `LocalJob.preparation`."""
    if found is not None:
        job.preparation = job.preparation.merged(found)
