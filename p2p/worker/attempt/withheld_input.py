"""Observes whether a program has read an empty standard input in place of the data that its user had piped. Blocks.

The evidence is the access time of the empty file. Only on a disk without access times does the client's guess count.
"""

from __future__ import annotations

import os
from contextlib import ExitStack, suppress

from coordination.jobs.values.withheld_input import EXPECTED, REMEDY, VARIABLE
from p2p.job_folder.folder_layout import STDIN_FILE
from p2p.system.job_user import acting
from p2p.worker.attempt.local_job import LocalJob

UNREAD_SECONDS = 10**9  # an access time so old that any read changes it


def watch(job: LocalJob) -> None:
    """Call it before the start, once the file exists."""
    if _is_withheld(job):
        with suppress(OSError), acting(job.user):
            os.utime(job.folder / STDIN_FILE, (UNREAD_SECONDS, UNREAD_SECONDS), follow_symlinks=False)


def problem(job: LocalJob) -> str:
    """Why the attempt's result differs from that in a shell, or ""."""
    if not _is_withheld(job):
        return ""
    was_read = _was_read(job)
    if not (job.spec.env[VARIABLE] == EXPECTED if was_read is None else was_read):
        return ""
    verb = "has read" if was_read else "seems to read"
    return f"the program {verb} its standard input, which lacked the data piped into `p2pctl run`; {REMEDY}"


def _is_withheld(job: LocalJob) -> bool:
    return job.spec.stdin == "" and VARIABLE in job.spec.env


def _was_read(job: LocalJob) -> bool | None:
    """None if a read leaves no trace."""
    with suppress(OSError), acting(job.user), ExitStack() as stack:
        handle = os.open(job.folder / STDIN_FILE, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        stack.callback(os.close, handle)
        if (status := os.fstat(handle)).st_mtime != UNREAD_SECONDS:
            return None
        if status.st_atime != UNREAD_SECONDS:
            return True
        os.read(handle, 1)
        leaves_trace = os.fstat(handle).st_atime != UNREAD_SECONDS
        os.utime(handle, (UNREAD_SECONDS, UNREAD_SECONDS))  # a restarted node may ask again
        return False if leaves_trace else None
    return None
