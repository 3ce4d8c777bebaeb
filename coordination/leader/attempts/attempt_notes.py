"""Journals the notes about attempts (`coordination.queue.tables.attempt_notes`), with their times on the leader's
clock. They come from workers, and from the leases of the attempts that the leader gives up."""

from __future__ import annotations

import json
import logging
from collections.abc import Sequence
from typing import NamedTuple

from pydantic import TypeAdapter, ValidationError

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.core import LeaderCore
from coordination.leader.proposals import entry_slices
from coordination.leader.term.leases import LeaseVerdict
from coordination.queue import commands as c
from coordination.queue.tables.attempt_notes import Facts

log = logging.getLogger(__name__)

MOST_NODES, MOST_BYTES = 16, 8_192


class WorkerNote(NamedTuple):
    """The times in `facts` are on the worker's clock."""

    job: str
    attempt: int
    facts: Facts


async def from_worker(leader: LeaderCore, worker: str, clock_ms: int, items: Sequence[WorkerNote]) -> None:
    """`clock_ms` is the worker's time now. Raises Refused (422) for an invalid note."""
    leader.check_leads()
    now, notes = leader.now_ms(), []
    for job, attempt, sent in items:
        facts = _checked(attempt, sent)
        for key in ("started", "working", "checkpointed", "ended"):
            if key in facts:
                facts[key] += now - clock_ms
        facts |= {"noted": now, "clock_offset": now - clock_ms}
        members = [lease.worker for lease in leader.leases.members(job) if lease.attempt == attempt]
        if "gpu" in facts or members[:1] == [worker]:
            facts["nodes"] = members[:MOST_NODES] or [worker]
        notes.append(c.AttemptNote(job, attempt, json.dumps(facts)))
    await _propose(leader, notes)


_FACTS = TypeAdapter(Facts)


def _checked(attempt: int, sent: Facts) -> Facts:
    """Drops the keys of later releases."""
    try:
        facts = _FACTS.validate_python(sent, strict=True)
    except ValidationError as error:
        raise Refused(422, f"a note is invalid: {error.errors()[0]['msg']}", field="items") from None
    has_paces = all(0 < pace < 1e18 for pace in facts.get("paces", {}).values())
    if not (has_paces and 0 < attempt < 1 << 63 and len(json.dumps(facts)) <= MOST_BYTES):
        raise Refused(422, "a note is too large, or has a number that is out of range", field="items")
    return facts


def of_verdicts(leader: LeaderCore, verdicts: Sequence[LeaseVerdict]) -> list[c.AttemptNote]:
    """Call this while the attempts still have their leases."""
    to_unix, notes = leader.now_ms() - leader.mono_ms(), []
    for lease, cause, *_ in verdicts:
        facts = Facts()
        if cause == "lease_lapsed":
            facts["silent"] = to_unix + min(lease.renewed_at, leader.last_heard_at(lease.worker))
            if lease.worker not in leader.leases.seen_at:  # it fell silent under an earlier leader
                facts["is_rough"] = True
        elif cause == "no_sign_of_life":
            facts["inactive"] = to_unix + lease.alive_at
        if saved_at := leader.leases.by_job.get(lease.job, lease).checkpointed_at:
            facts["checkpointed"] = to_unix + saved_at
        if facts:
            notes.append(c.AttemptNote(lease.job, lease.attempt, json.dumps(facts)))
    return notes


async def keep(leader: LeaderCore, notes: Sequence[c.AttemptNote]) -> None:
    """A timeline without these notes says that its times are estimates, so a failure is not raised."""
    try:
        await _propose(leader, notes)
    except (Refused, OutcomeUnknown) as error:
        log.info("the times of %d lost attempts were not recorded: %s", len(notes), error)


async def _propose(leader: LeaderCore, notes: Sequence[c.AttemptNote]) -> None:
    for part in entry_slices(tuple(notes)):
        await leader.propose(c.NoteAttempts(leader.now_ms(), part))
