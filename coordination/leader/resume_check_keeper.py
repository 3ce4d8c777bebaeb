"""Writes to the journal what workers report about whether their attempts resumed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from coordination.errors import Refused
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c
from coordination.queue.tables.resume_checks import merged
from coordination.reads.reader import QueueReader
from coordination.reads.resume_warnings import MOST_CHARS


async def keep_resume_checks(dispatcher: Dispatcher, items: Sequence[c.ResumeCheck]) -> None:
    """Safe to repeat. Raises Refused: 409 while a voter cannot read the entry, and 422 if no voter could apply it."""
    dispatcher.check_leads()
    if dispatcher.level() < c.RESUMING:
        raise Refused(409, "these warnings are stored once every voter is upgraded; nothing was done")
    if not all(map(_is_valid, items)):
        raise Refused(422, "each must have two attempt numbers, a flag and four short texts", field="items")
    if news := await dispatcher.ask(lambda reader: tuple(_news(reader, items))):
        await dispatcher.propose(c.KeepResumeChecks(dispatcher.now_ms(), news))


def _news(reader: QueueReader, items: Sequence[c.ResumeCheck]) -> Iterator[c.ResumeCheck]:
    """The reports that change something. Most members of a large gang report the same."""
    for item in items:
        known = reader.resume_check(item.id, item.attempt)
        if merged(known, item) != known and (record := reader.job(item.id, history=False)):
            is_known = record.get("resume_with") and record["attempt"] == item.attempt
            yield item._replace(got_arguments=bool(record.get("resumed_with")) if is_known else None)


def _is_valid(item: c.ResumeCheck) -> bool:
    texts, numbers = (item.id, item.saved, item.steps, item.checkpoint), (item.attempt, item.restored_from)
    return (
        isinstance(item.has_read, bool)
        and all(isinstance(text, str) and len(text) <= MOST_CHARS for text in texts)
        and all(type(number) is int and 0 <= number < 1 << 63 for number in numbers)
    )
