"""The background tasks in which the steps of attempts run."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine

from p2p.worker.attempt.local_job import Key, LocalJob

log = logging.getLogger(__name__)


class AttemptTasks(dict[Key, asyncio.Task[None]]):
    """The newest task of each attempt. A task is removed one iteration of the event loop after it has finished."""

    def begin(self, job: LocalJob, work: Coroutine[None, None, None]) -> None:
        task = self[job.key] = asyncio.create_task(work, name=f"files-of-{job.id}")

        def ended(task: asyncio.Task[None]) -> None:
            if self.get(job.key) is task:
                del self[job.key]
            if not task.cancelled() and (error := task.exception()) is not None:
                log.error("the files of job %s: %r", job.id, error, exc_info=error)

        task.add_done_callback(ended)
