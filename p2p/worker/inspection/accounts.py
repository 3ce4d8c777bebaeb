"""Finds out which Unix accounts an attempt runs as."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress

import psutil

from coordination.errors import Refused
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.inspection.processes import members


async def runs_as(job: LocalJob, uid: int, runner: int | None) -> bool:
    """Whether the attempt was started as `uid`, or has a process that has changed to it, as the entry point of an
    image may. `runner` is the runner's pid. Raises Refused (503) while the attempt's processes are not known yet."""
    if uid == (os.getuid() if job.user is None else job.user.uid):
        return True
    if job.pid is not None:
        return uid in await asyncio.to_thread(_accounts, job.pid, job.key, runner)
    if job.phase is Phase.SENT or job.is_running:
        raise Refused(503, "the job has just started, and its node does not know its accounts yet; nothing was done")
    return False


def _accounts(main: int, key: Key, runner: int | None) -> set[int]:
    """The effective uids of the attempt's processes. Blocks."""
    found = set()
    for process, _ in members({main: key}, runner):
        with suppress(psutil.Error):
            found.add(psutil.Process(process.pid).uids().effective)
    return found
