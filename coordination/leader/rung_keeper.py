"""Writes the rungs that workers report to the journal, where the decision to stop a job early is made."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace

from coordination.errors import Refused
from coordination.jobs.experiments import halving
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c

MOST_RUNGS = 64


async def reach_rungs(
    dispatcher: Dispatcher, job: str, attempt: int, values: Sequence[c.Rung], trend: float | None = None
) -> bool:
    """Returns whether the job must stop. Safe to repeat. Raises Refused (422) if no voter could apply the entry.
    `trend` is that of the reports up to the last of these rungs. Workers of earlier releases send none."""
    dispatcher.check_leads()
    if len(values) > MOST_RUNGS or not all(map(_is_valid, values)):
        raise Refused(422, "each must be a positive number of reports, and a finite number or null", field="values")
    if trend is not None and not (type(trend) is float and -1 <= trend <= 1):
        raise Refused(422, "must be a number from -1 to 1, or null", field="trend")
    record = await dispatcher.ask(lambda reader: reader.job(job, history=False))
    if record is None or record["attempt"] != attempt or not record["stop_early"]:
        return False
    rule = halving.parse(record["stop_early"])
    if rule.is_disabled:
        return False
    metric, highest = rule.objective.metric, rule.objective.maximize
    command = c.ReachRungs(dispatcher.now_ms(), tuple(values), job, attempt, metric, highest, rule.factor)
    if rule.is_guessed:
        command = replace(command, is_guessed=True, trend=trend)
    return bool(await dispatcher.propose(command))


def _is_valid(rung: c.Rung) -> bool:
    is_number = rung.value is None or (type(rung.value) is float and math.isfinite(rung.value))
    return is_number and type(rung.reports) is int and 0 < rung.reports < 1 << 63
