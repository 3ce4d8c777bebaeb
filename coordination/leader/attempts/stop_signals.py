"""Records the signal with which a cancellation stops the attempts in progress.

The note precedes the cancellation in the journal, so a worker that hears of one can read the other from any leader.
"""

from __future__ import annotations

import json

from coordination.errors import Refused
from coordination.jobs.features import STOP_SIGNALS
from coordination.jobs.names import shortened_list
from coordination.leader.core import LeaderCore
from coordination.leader.term.leases import Lease
from coordination.queue import commands as c
from coordination.queue.tables.attempt_notes import STOP_SIGNAL


async def note(leader: LeaderCore, id: str, signal: str) -> None:
    """For a job, an array or all components. Raises Refused instead of letting a program get another signal."""
    leases = [lease for lease in leader.leases.by_job.values() if _belongs_to(lease, id)]
    if not leases:
        return
    workers = {member.worker for lease in leases for member in leader.leases.members(lease.job)}
    if nodes := [worker for worker in workers if STOP_SIGNALS not in leader.rounds.features_of(worker)]:
        cause = f"{shortened_list(sorted(nodes))} is down, is an external worker, or has an outdated runner"
        raise Refused(409, f"the job was not cancelled, because {cause}", field="signal")
    record = await leader.ask(lambda reader: reader.job(leases[0].job, history=False))
    if record is not None and record.get("slurm"):
        raise Refused(409, "a job from sbatch gets its signals from `scancel --signal`", field="signal")
    facts = json.dumps({STOP_SIGNAL: signal})
    notes = tuple(c.AttemptNote(lease.job, lease.attempt, facts) for lease in leases)
    await leader.propose(c.NoteAttempts(leader.now_ms(), notes))


def _belongs_to(lease: Lease, id: str) -> bool:
    is_component = lease.component is not None and lease.component["job"] == id
    return is_component or id in (lease.job, lease.job.partition(".")[0])
