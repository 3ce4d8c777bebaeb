"""Keeps two attempts of one job from writing into one folder of a host.

An attempt that the leader has given up may still run, because only its node has died or lost its network. Before the
next attempt starts in the job's `cwd`, it therefore makes the runners of earlier attempts kill them
(`p2p.runner.takeover`). It kills those on its own machine itself, because their runner may be dead too.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from config.atomic_files import write_atomically
from p2p.runner import takeover
from p2p.runner.linux import process_tree, processes, tags
from p2p.runner.linux.processes import JobMark, Stat
from p2p.system.job_user import acting_as_owner
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.hooks import CannotStart

log = logging.getLogger(__name__)

WAIT_SECONDS = 6 * takeover.LOOK_SECONDS
KILL_SECONDS = 30.0
REMOVE_SECONDS = 2.0  # a file server that hangs must not hold back the node's results


async def take_over(job: LocalJob) -> None:
    """A preparing step. Raises CannotStart."""
    if not (folder := job.host_folder):
        return
    job.doing = "stopping its earlier attempt"
    try:
        is_announced = await asyncio.to_thread(job.act, _announce, folder, job.id, job.attempt)
    except OSError as error:
        why = f"an earlier attempt may still run in {folder}; writing the file that stops it failed: {error.strerror}"
        raise CannotStart(why, "spawn_failed") from None
    await asyncio.gather(asyncio.to_thread(_kill_earlier, job, folder), asyncio.sleep(WAIT_SECONDS * is_announced))
    job.doing = ""


async def release(jobs: Iterable[LocalJob]) -> None:
    """Removes the files of these finished attempts. A file stays until then, for a machine that was frozen."""

    def remove_all() -> None:
        for job in in_host_folders:
            with suppress(OSError):
                job.act(_remove, job.host_folder, job.id, job.attempt)

    if in_host_folders := [job for job in jobs if job.host_folder]:
        with suppress(TimeoutError):
            async with asyncio.timeout(REMOVE_SECONDS):
                await asyncio.to_thread(remove_all)


def _announce(folder: str, job: str, attempt: int) -> bool:
    """Returns False if the job cannot write to the folder either."""
    if not os.access(folder, os.W_OK | os.X_OK, effective_ids=True):
        return False
    try:
        if takeover.newest_attempt(folder, job) < attempt:
            write_atomically(Path(folder, takeover.file_name(job)), b"%d\n" % attempt, mode=0o644)
    except (PermissionError, NotADirectoryError):  # a confined job has fewer rights than its user
        return False
    return True


def _remove(folder: str, job: str, attempt: int) -> None:
    if 0 < takeover.newest_attempt(folder, job) <= attempt:
        Path(folder, takeover.file_name(job)).unlink()


def _kill_earlier(job: LocalJob, folder: str) -> None:
    """Returns when no earlier attempt has a process on this machine. Blocks."""
    marks, until = set[JobMark](), time.monotonic() + KILL_SECONDS
    while found := _earlier_processes(job, folder, marks):
        if time.monotonic() > until:
            why = f"process {found[0].pid} of an earlier attempt still runs in {folder}, and cannot be killed"
            raise CannotStart(why, "spawn_failed")
        for stat in found:
            processes.signal_exactly(stat.pid, stat.start, signal.SIGKILL)
        time.sleep(takeover.LOOK_SECONDS / 10)
    for mark in marks:
        log.warning("job %s: killed attempt %d, which still ran in %s", job.id, mark.attempt, folder)


def _earlier_processes(job: LocalJob, folder: str, marks: set[JobMark]) -> list[Stat]:
    """Adds their attempts to `marks`. An attempt must have a process in the folder, as ids are unique only within one
    cluster."""
    found, real = dict[int, JobMark | None](), os.path.realpath(folder)
    for stat in processes.scan():
        with suppress(OSError), acting_as_owner(stat.pid):
            mark = found[stat.pid] = processes.mark_of(stat.pid)
            is_earlier = mark is not None and mark.job == job.id and mark.attempt < job.attempt
            if mark and is_earlier and Path(f"/proc/{stat.pid}/cwd").readlink().is_relative_to(real):
                marks.add(mark)
    values = {tags.ProcessTag(*mark).value for mark in marks}
    roots = {pid: True for pid, mark in found.items() if marks and (mark in marks or tags.of(pid) in values)}
    return [stat for stat, _ in process_tree.members(roots) if stat.alive]
