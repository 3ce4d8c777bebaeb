"""Writes the logs that workers have stored to the journal."""

from __future__ import annotations

import re
from collections.abc import Sequence

from coordination.errors import Refused
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c
from coordination.queue.tables.logs import EMPTY

_ROOT = re.compile(r"[0-9a-f]{64}")


async def keep_logs(dispatcher: Dispatcher, worker: str, root: str, items: Sequence[c.AttemptLog]) -> None:
    """Safe to repeat. Raises Refused: 409 while a voter cannot read the entry, and 422 if no voter could apply it."""
    dispatcher.check_leads()
    if dispatcher.level() < (c.EMPTY_LOGS if root == EMPTY else c.KEEPING):
        raise Refused(409, "logs are stored once every voter is upgraded; nothing was done")
    if root != EMPTY and not _ROOT.fullmatch(root):
        raise Refused(422, "must be 64 hexadecimal digits", field="root")
    if not all(map(_is_valid, items)):
        raise Refused(422, "each must be a job id, four non-negative 63-bit integers and a flag", field="items")
    await dispatcher.propose(c.KeepLogs(dispatcher.now_ms(), tuple(items), worker, root))


def _is_valid(item: c.AttemptLog) -> bool:
    numbers = item.attempt, item.rank, item.size, item.at_ms
    has_types = isinstance(item.id, str) and isinstance(item.final, bool)
    return has_types and all(type(number) is int and 0 <= number < 1 << 63 for number in numbers)
