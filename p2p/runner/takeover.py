"""Kills an attempt when a later attempt of its job takes over its folder.

A runner that is out of touch with the leader cannot tell whether its job has moved, or whether the leader is down. If
the job works in a folder of the host, that folder tells it: a later attempt writes its number to a file there, and
waits for several `LOOK_SECONDS` before it starts (`p2p.worker.lifecycle.folder_takeover`). A plain file works on every
shared file system, and a dead machine holds no lock.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from p2p.runner.attempts import RunnerAttempt
from p2p.system.job_user import JobUser, acting

LOOK_SECONDS = 0.5
REASON = "lease_lost"
_NAME_CHARACTERS = 200


def file_name(job: str) -> str:
    return f".p2p-attempt-{quote(job, safe='')[-_NAME_CHARACTERS:]}"


def newest_attempt(folder: str, job: str) -> int:
    """The attempt that has taken over the folder, or 0. Blocks. Raises PermissionError."""
    try:
        directory = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)  # makes NFS forget that the file was absent
        try:
            handle = os.open(file_name(job), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)
        finally:
            os.close(directory)
        try:
            return int(os.read(handle, 20))
        finally:
            os.close(handle)
    except PermissionError:
        raise
    except (OSError, ValueError):
        return 0


class TakeoverWatch:
    """Calls ``kill(attempt, error)``. Each folder is read on a thread of its own, because a file server may hang."""

    def __init__(
        self,
        running: Callable[[], Sequence[RunnerAttempt]],
        busy: asyncio.Event,
        kill: Callable[[RunnerAttempt, str], None],
    ) -> None:
        """`busy` is set when an attempt starts."""
        self._running, self._busy, self._kill = running, busy, kill
        self._loop = asyncio.get_running_loop()
        self._being_read: set[str] = set()

    async def run(self) -> None:
        while True:
            if not self._running():
                await self._busy.wait()
            await asyncio.sleep(LOOK_SECONDS)
            by_folder = defaultdict[str, list[RunnerAttempt]](list)
            for attempt in self._running():
                if attempt.host_folder and attempt.host_folder not in self._being_read:
                    by_folder[attempt.host_folder].append(attempt)
            for folder, attempts in by_folder.items():
                threading.Thread(target=self._read, args=(folder, attempts), name="takeover", daemon=True).start()
                self._being_read.add(folder)

    def _read(self, folder: str, attempts: Sequence[RunnerAttempt]) -> None:
        found = {}
        try:
            found = {attempt: _newest_for(attempt) for attempt in attempts}
        finally:
            with suppress(RuntimeError):  # the runner has exited
                self._loop.call_soon_threadsafe(self._on_read, folder, found)

    def _on_read(self, folder: str, found: dict[RunnerAttempt, int]) -> None:
        self._being_read.discard(folder)
        for attempt, newest in found.items():
            if newest > attempt.attempt:
                file = f"{folder}/{file_name(attempt.job)}"
                self._kill(attempt, f"killed, because attempt {newest} has taken over its folder (see {file})")


def _newest_for(attempt: RunnerAttempt) -> int:
    """A file server may give root fewer rights than the job's user."""
    with suppress(PermissionError):
        return newest_attempt(attempt.host_folder, attempt.job)
    with suppress(OSError):
        owner = Path(f"/proc/{attempt.command_pid}").stat()
        if os.geteuid() == 0 and owner.st_uid:
            with acting(JobUser("", owner.st_uid, owner.st_gid, (), "")):
                return newest_attempt(attempt.host_folder, attempt.job)
    return 0
