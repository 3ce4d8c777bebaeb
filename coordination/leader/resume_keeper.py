"""Writes to the journal which arguments of `resume_with` an attempt is about to get."""

from __future__ import annotations

from collections.abc import Sequence

from coordination.errors import Refused
from coordination.jobs.limits import MAX_JOB_BYTES
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c


async def note_resume(dispatcher: Dispatcher, job: str, attempt: int, arguments: Sequence[str], warnings: str) -> None:
    """Safe to repeat. Does nothing while a voter cannot read the entry. Raises Refused (422) if it is too large."""
    dispatcher.check_leads()
    if sum(map(len, (*arguments, warnings))) > MAX_JOB_BYTES:
        raise Refused(422, "are longer than a job may be", field="arguments")
    if dispatcher.level() >= c.RESUMING:
        await dispatcher.propose(c.NoteResume(dispatcher.now_ms(), job, attempt, tuple(arguments), warnings))
