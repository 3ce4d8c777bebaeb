"""On a far node, downloads the next version of a running job's input, such as a model, before a GPU waits for it.

The leader names the versions (`coordination.leader.copies.next_versions`). Like `prefetch`, this uses only free space,
and an attempt does whatever is still missing and reports any problem.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from coordination.errors import in_words
from p2p.filestore.fetching.priorities import Priority
from p2p.filestore.node_files import NodeFiles
from p2p.system.tasks import run_periodically
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.hooks import AttemptHook
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.prefetching.prefetch import EXPECTED_ERRORS, FREE_SHARE

log = logging.getLogger(__name__)

POLL_SECONDS = 5.0
SHORT_JOB_SECONDS = 900.0  # during a longer job, many versions might be downloaded and never used


class NextVersions(AttemptHook):
    def __init__(
        self, dispatcher: DispatcherClient, files: NodeFiles, allocations: Allocations, is_far: Callable[[], bool]
    ) -> None:
        self._dispatcher = dispatcher
        self._files = files
        self._allocations = allocations
        self._is_far = is_far
        self._tried: set[str] = set()  # a tree that is evicted or unavailable is not downloaded again and again

    async def run(self) -> None:
        await run_periodically(self.turn, POLL_SECONDS, wait_first=True)

    async def turn(self) -> None:
        names = self._names_in_use()
        if not names or not self._is_far():
            return
        try:
            roots = await self._dispatcher.next_versions(self._allocations.node, names)
        except NO_ANSWER:
            return
        missing = [root for root in roots if root not in self._tried and not self._files.store.has(root)]
        self._tried = set(roots)
        for root in missing:
            try:
                await self._download(root)
            except Exception as error:
                is_bug = not isinstance(error, EXPECTED_ERRORS)
                log.warning("cannot prefetch the files %s: %s", root[:12], in_words(error), exc_info=is_bug)

    def _names_in_use(self) -> list[str]:
        since_ms = (time.time() - SHORT_JOB_SECONDS) * 1000
        jobs = [job for job in self._allocations.jobs.values() if (job.started_ms or 0) >= since_ms]
        return sorted({given["name"] for job in jobs for given in job.spec.inputs.values() if "name" in given})

    async def _download(self, root: str) -> None:
        size = await self._files.data_bytes_of(root)
        free_bytes = await self._files.free_bytes()
        if free_bytes is None or size <= free_bytes * FREE_SHARE:
            await self._files.ensure(root, priority=Priority.REPAIR)
            log.info("the files %s were prefetched for pending jobs", root[:12])
