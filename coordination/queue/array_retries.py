"""Prepares an array and its members for `commands.RetryArray`. Part of the state machine, which does the retries."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from coordination.queue import commands as c
from coordination.queue import specs
from coordination.queue.arrays import ArrayTable

_FINISHED = "SELECT spec FROM jobs WHERE id = ? AND finished_ms IS NOT NULL"
# A retry gives a job the requirements in `asked`.
_SET = (
    "UPDATE jobs SET priority = ?, asked = ?, max_attempts = ?, backoff_ms = ?, timeout_ms = ?, no_retry = ?, spec = ? "
    "WHERE id = ?"
)


def prepare(
    run: Callable[..., Any], statements: dict[str, str], arrays: ArrayTable, command: c.RetryArray
) -> list[str] | None:
    """Reopens the array, and applies the new settings. Returns the members to retry, or None if nothing was done."""
    array = arrays.by_id(command.id)
    if array is None or (array.closed == 2 and array.unfinished):
        return None
    if array.state and run(statements["unfinished_by_key"], (array.unique_key,)).fetchall():
        return None
    changes = json.loads(command.changes)
    settings: dict[str, Any] = {
        "priority": command.priority,
        "requires": command.requires,
        "max_attempts": command.max_attempts,
        "backoff_ms": command.backoff_ms,
        "timeout_ms": command.timeout_ms,
        "no_retry": command.no_retry,
    }
    template = arrays.template(array)
    template = template._replace(spec=specs.changed(template.spec, changes), **settings)
    arrays.resume(array, template, command.indexes)
    finished = [(id, spec) for id in command.members for (spec,) in run(_FINISHED, (id,)).fetchall()]
    for id, spec in finished:
        run(_SET, (*settings.values(), specs.changed(spec, changes), id))
    return [id for id, _ in finished]
