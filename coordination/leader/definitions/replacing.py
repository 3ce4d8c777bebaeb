"""Replaces the populator's waiting jobs after a change of the definition, and names the jobs that stay as they are.

The leader only withdraws jobs (`coordination.queue.versions.replacing`). The populator then submits whatever the new
definition asks for. Loops and schedules keep their jobs: an iteration is a unit, and a run is submitted only once.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from coordination.jobs import definition_digests, instances
from coordination.jobs.kinds import Kinds
from coordination.jobs.states import FINISHED
from coordination.jobs.training_loops import name_of
from coordination.leader.auto_submit.iterations import LastJob
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c
from coordination.queue.versions.replacing import AT_ONCE
from coordination.reads.reader import QueueReader
from coordination.wording import few

REASON = "replaced, because the definition of its kind has changed"


class Outdated(NamedTuple):
    """The ids of the populator's unfinished jobs whose kind has changed, or is gone."""

    replaceable: list[str]
    staying: list[str]


def outdated(kinds: Kinds, reader: QueueReader) -> Outdated:
    found = Outdated([], [])
    for job in reader.series.populated_jobs():
        if job.is_service:
            continue  # see `coordination.leader.auto_submit.service_updates`
        if job.kind not in kinds.by_name or job.definition != definition_digests.of_kind(kinds, job.kind):
            (found.replaceable if reader.series.may_replace(job.seq) else found.staying).append(job.id)
    return found


async def withdraw(dispatcher: Dispatcher, key: str) -> int:
    """Returns the number of jobs that were withdrawn under this idempotency key, also by an earlier leader. The
    populator must not be submitting. Raises Refused and OutcomeUnknown."""
    ids = (await dispatcher.ask(partial(outdated, dispatcher.kinds))).replaceable
    withdrawn, key = 0, f"replace {dispatcher.definition_version} {key}"
    for start in range(0, max(len(ids), 1), AT_ONCE):
        command = c.Withdraw(dispatcher.now_ms(), tuple(ids[start : start + AT_ONCE]), REASON, key)
        withdrawn = await dispatcher.propose(command)
    return withdrawn


def warnings(kinds: Kinds, reader: QueueReader, *, has_changed: bool) -> list[str]:
    """About the automatic jobs that run under an earlier definition. `has_changed`: `kinds` are new."""
    found = []
    if staying := outdated(kinds, reader).staying:
        found.append(
            "jobs of the populator that have started, or that other jobs await, keep their earlier definition; "
            f"to replace them too, cancel {few(staying, separator=' ')}"
        )
    wanted = {key for keys in instances.wanted(kinds).values() for key in keys}
    running = (row for row in reader.service_instances() if row.state == "running" and not row.stands_in_for)
    if outdated_ids := [row.id for row in running if row.key.startswith(instances.PREFIX) and row.key not in wanted]:
        found.append(f"this stops or replaces running instances of services: {few(outdated_ids, separator=' ')}")
    found += _about_loops(kinds, reader)
    last_runs = [row["last_job"] for row in reader.schedules() if row["last_job"]] if has_changed else []
    if runs := [id for id, state in reader.states(last_runs).items() if state not in FINISHED]:
        found.append(f"unfinished runs of schedules keep their earlier definition: {few(runs, separator=' ')}")
    return found


def _about_loops(kinds: Kinds, reader: QueueReader) -> Iterator[str]:
    for name in kinds.loops:
        record = reader.last_of_loop(name_of(name))
        if record is None or record["state"] in FINISHED:
            continue
        last = LastJob.of(record)
        if last.definition != definition_digests.of_definition(kinds):
            remedy = f"to repeat it under this one, cancel {last.id}"
            yield f"the loop {name} finishes iteration {last.iteration} under its earlier definition; {remedy}"
