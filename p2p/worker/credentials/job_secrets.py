"""Gets an attempt's secrets from the leader, and keeps them out of the files in which the job reports.

Values are only in memory: in the node, in the runner, and in the job's environment. After a restart, the node gets them
back from the runner, because the leader's may have changed since the job started. `p2p.runner.masker` masks the logs.
"""

from __future__ import annotations

import logging
import os
import stat
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.permissions.job_secrets import SecretValues
from p2p.job_folder.folder_layout import CHECKPOINT_FILE
from p2p.runner.client import RunnerClient
from p2p.runner.masking import Mask
from p2p.system.job_user import acting
from p2p.transfer.content import read_fully
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.credentials import unsealing
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.hooks import CannotStart
from p2p.worker.reports import progress_log, report_file

log = logging.getLogger(__name__)

SECRET_MISSING = "secret_missing"  # noqa: S105 - the cause of a failed attempt
REPORT_FILES = ("result.json", CHECKPOINT_FILE, progress_log.PROGRESS, report_file.REPORTS)
MOST_BYTES = 2 * report_file.MOST_BYTES  # at the end of a file; the node reads and stores no more than that

Retrying = Callable[[Callable[[], Awaitable[Any]]], Awaitable[Any]]


class JobSecrets:
    """`until_answered` repeats a call for as long as it raises Refused or OutcomeUnknown."""

    def __init__(self, node: str, dispatcher: DispatcherClient, runner: RunnerClient, until_answered: Retrying) -> None:
        self._node, self._dispatcher, self._runner, self._until_answered = node, dispatcher, runner, until_answered

    async def fetch(self, job: LocalJob) -> None:
        """Sets the job's `secrets` and `mask`, and unseals its spec. Waits for a leader. Raises CannotStart."""
        found = await self._until_answered(lambda: self._ask(job))
        if isinstance(found, Refused):
            raise CannotStart(found.detail, SECRET_MISSING if found.status == 404 else "stale")
        job.masked_values = _to_mask(job.spec, found)
        job.secrets, job.mask = found, Mask(job.masked_values)
        if found.credentials:
            unsealing.unseal(job.spec, found.credentials)

    async def recall(self, key: Key, spec: ClaimedSpec | None) -> Mask:
        """The mask of an attempt that was started before this node's restart. The leader has no `spec` of a
        superseded attempt. Raises RunnerError."""
        mask = Mask(await self._runner.secrets(key))
        if not mask and spec is not None and spec.secrets:  # the runner was restarted too
            with suppress(Refused, OutcomeUnknown):
                mask = Mask(_to_mask(spec, await self._dispatcher.secrets_of(*key, self._node)))
        return mask

    async def _ask(self, job: LocalJob) -> SecretValues | Refused:
        """Returns a final rejection, and raises any other."""
        try:
            return await self._dispatcher.secrets_of(*job.key, self._node)
        except Refused as error:
            if error.status in (404, 409):
                return error
            raise


def _to_mask(spec: ClaimedSpec, found: SecretValues) -> tuple[str, ...]:
    return (*found.values.values(), *unsealing.to_mask(spec, found.credentials))


def mask_report_files(job: LocalJob) -> None:
    """Masks the JSON files of a finished attempt in place, before they are read and stored. Blocks."""
    for name in REPORT_FILES:
        try:
            with acting(job.user):
                _mask_file(f"{job.directory}/{name}", job.mask)
        except FileNotFoundError:
            pass
        except OSError as error:
            log.warning("job %s, attempt %d: cannot mask secrets in %s: %s", *job.key, name, error.strerror)


def _mask_file(path: str, mask: Mask) -> None:
    handle = os.open(path, os.O_RDWR | report_file.FLAGS)
    try:
        status = os.fstat(handle)
        if not stat.S_ISREG(status.st_mode) or status.st_nlink != 1:  # a link may be to a file that is not the job's
            return
        start = max(status.st_size - MOST_BYTES, 0)
        data = read_fully(handle, status.st_size - start, start)
        if (masked := mask.json(data)) != data:
            os.ftruncate(handle, start + os.pwrite(handle, masked, start))
            os.utime(handle, ns=(status.st_atime_ns, status.st_mtime_ns))  # the time of the last report
    finally:
        os.close(handle)
