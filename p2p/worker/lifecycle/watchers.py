"""The background tasks that look after attempts while the worker is connected to the runner (`Watchers.tasks`)."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterator

from p2p.runner.client import AttemptReport
from p2p.system.tasks import run_periodically
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.lifecycle.finishing import FinishingParts
from p2p.worker.lifecycle.job_files import AttemptFiles
from p2p.worker.outputs.undeclared import watch_unprotected
from p2p.worker.snapshots.job_snapshots import TURN_SECONDS
from p2p.worker.to_leader.checkpoints import Checkpoints

log = logging.getLogger(__name__)

NamedWork = tuple[str, Callable[[], Awaitable[None]]]


class Watchers:
    """`on_report` gets the exits that a step of `finishing.EXAMINE` has held back."""

    def __init__(
        self,
        dispatcher: DispatcherClient,
        allocations: Allocations,
        files: AttemptFiles,
        parts: FinishingParts,
        *,
        checkpoint_seconds: float,
        on_report: Callable[[list[AttemptReport]], None],
    ) -> None:
        self._allocations, self._files, self._parts = allocations, files, parts
        self._checkpoint_seconds, self._on_report = checkpoint_seconds, on_report
        self._checkpoints = Checkpoints(lambda saved: dispatcher.keep(allocations.node, saved), time.monotonic)

    def tasks(self) -> Iterator[NamedWork]:
        """Each is cancelled when the connection is lost, and started again after the reconnect."""
        files, parts = self._files, self._parts
        yield "save", lambda: run_periodically(self._save_checkpoints, self._checkpoint_seconds)
        yield "snapshot", lambda: run_periodically(self._take_snapshots, TURN_SECONDS)
        yield "warn", lambda: watch_unprotected(files.undeclared, self._allocations)
        yield "outside", files.outside.watch
        if parts.resumes is not None:
            yield "resumes", parts.resumes.run
        if parts.notes is not None:
            yield "notes", parts.notes.run
        yield "faults", lambda: files.snapshots.gpu_faults.run(self._on_report)
        if (quota_faults := parts.quota_faults) is not None:
            yield "quota", lambda: quota_faults.run(self._on_report)
        if parts.logs is not None:
            yield "logs", parts.logs.run
        for hook in parts.hooks.attempts:
            yield type(hook).__name__, hook.run

    async def _save_checkpoints(self) -> None:
        """Sends checkpoints to the leader, separately from heartbeats so that leases never wait for a disk."""
        due = await asyncio.to_thread(self._checkpoints.due, list(self._allocations.jobs.values()))
        trusted = await self._files.snapshots.gpu_faults.trusted([checkpoint.job for checkpoint in due])
        if checkpoints := [checkpoint for checkpoint in due if checkpoint.job.key in trusted]:
            try:
                await self._checkpoints.send(checkpoints)
            except NO_ANSWER as error:
                log.info("checkpoints will be sent again: %s", error)

    async def _take_snapshots(self) -> None:
        try:
            await self._files.snapshots.turn(list(self._allocations.jobs.values()))
        except NO_ANSWER as error:
            log.info("snapshots will be offered again: %s", error)
