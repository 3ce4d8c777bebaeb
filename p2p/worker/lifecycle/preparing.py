"""Prepares an attempt: the steps from its claim until it can start, in order (`Preparer.steps`).

**A process starts only after all its steps have succeeded.** A program that found half of its inputs or of its snapshot
could succeed with a wrong result. The first error therefore skips the remaining steps, and fails the attempt with a
message for the job's author.

A step is an async function of the job. It returns a `Preparation` with what it has found, or None, and it raises
`CannotStart` to fail the attempt. The steps of one attempt run one at a time, and each sees what the earlier ones have
returned in `LocalJob.preparation`. A step may be cancelled wherever it waits, because a user may cancel the job.

`starting` calls `Preparer.begin`, and afterwards sends the job to the runner. A job that needs no step skips this
module (`LocalJob.needs_preparation`). The largest steps are in `p2p.worker.inputs.work_folder`, which builds the
working directory, and in `p2p.worker.snapshots.restoring`, which restores it. Features add theirs through
`p2p.worker.hooks`.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial

from p2p.filestore.storing.store import Missing
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.transfer.download import Unavailable
from p2p.transfer.sending import outside_links
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.attempt.records import Preparation
from p2p.worker.hooks import CannotStart, Denied, WorkerHooks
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
        run = files.node_files.run  # on a thread
        if spec.earlier_may_run:
            yield folder_takeover.take_over
        if spec.secrets:  # early, because the job's image and setup need them
            yield self._fetch_secrets
        yield from (hook.prepare for hook in hooks)  # such as pulling its image
        if spec.has_work_folder or spec.may_be_restored:
            yield files.free_quota
            yield files.work.make  # unpacks its project, calls `Setup.install`, and places its inputs
            if spec.links:  # after the inputs, so that none is written through a link
                yield partial(run, _create_links)
            yield from (hook.add_files for hook in hooks)
            if job.reach is not None:
                yield partial(run, _check_outputs)
            yield partial(files.snapshots.restore, then=self._complete_folder)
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
            if job.reach is not None:
                with suppress(Exception):  # the explanation is optional
                    problem = await self._files.node_files.run(_denial_of, job, error) or problem
        except Exception as error:
            log.exception("the files of job %s", job.id)
            why = f"because of an internal error: {type(error).__name__}: {error}"
            problem = CannotStart(f"its files could not be prepared on the node, {why}", FILES_MISSING)
        await then(job, problem)

    def _complete_folder(self, job: LocalJob) -> None:
        """Notes the state of the folder after its snapshot is restored, to find the job's own changes later. Blocks."""
        if job.reach is not None:  # a snapshot may have links too
            check_mounts(job)
        self._files.undeclared.mark_start(job)


def record(job: LocalJob, found: Preparation | None) -> None:
    """Adds what a step has returned. Nothing else writes `LocalJob.preparation`."""
    if found is not None:
        job.preparation = job.preparation.merged(found)


def _create_links(job: LocalJob) -> None:
    """Blocks."""
    may_exist = bool(job.spec.setup)  # which may have put something else in a link's place
    job.act(partial(outside_links.create, may_exist=may_exist), job.work, job.spec.links)


# -- the paths of a confined job ---------------------------------------------------------------------------------------
#
# These functions block, and refuse a confined job with a message that names the path. The kernel keeps the node within
# the job's reach (`LocalJob.act`). It does not do that for the job's mounts, so they are checked here, when the job's
# folder is complete and no process can change it.


def _check_outputs(job: LocalJob) -> None:
    for denial in SnapshotPlaces(job).denials():
        raise Denied(f"its output {denial}")


def check_mounts(job: LocalJob) -> None:
    paths = [path for mount in job.launch.mounts for path in (mount.target, mount.scratch)]
    paths += job.launch.container.places_in_folder(job) if job.launch.container is not None else ()
    folder = os.path.realpath(job.folder)
    for path in paths:
        if not (real := os.path.realpath(path)).startswith(f"{folder}/"):
            raise Denied(f"{os.path.relpath(path, folder)!r} is needed for a mount, but a link leads it to {real!r}")


def _denial_of(job: LocalJob, error: Exception) -> Denied | None:
    """Explains an error of the job's preparation, if the kernel has refused a path."""
    if job.reach is not None and isinstance(error, PermissionError):
        for path in (
            filename
            for filename in (error.filename, error.filename2)
            if isinstance(filename, str | bytes | os.PathLike)
        ):
            if denial := job.reach.denial(os.fsdecode(path), writing=True):
                return Denied(f"its files could not be prepared: {denial}")
    return None
