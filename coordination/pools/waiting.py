"""What the pools mean for a pending job, as an addition to its `why_pending`."""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import NamedTuple

from coordination.findings import pending
from coordination.findings.finding import Finding
from coordination.jobs.names import shortened_list
from coordination.jobs.records import JobRecord
from coordination.pools.facts import NodeCapacity, Waiting
from coordination.pools.limits import Headroom
from coordination.pools.records import MachinePool, RentedMachine
from coordination.scheduling.fit import need_of, without_hints
from coordination.scheduling.pending_reasons import shape_of
from coordination.scheduling.quotas import POPULATOR
from coordination.scheduling.reasons import barred_by_trust, tally
from coordination.scheduling.wall_time import bound_ms_of
from coordination.wording import count, span

MOST_POOLS = 3


class Outlook(NamedTuple):
    """A pool after the last decision. `coming` has its machines that have not joined, with the provider's messages."""

    pool: MachinePool
    template: NodeCapacity
    headroom: Headroom
    coming: Sequence[tuple[RentedMachine, str]]


def explain(
    reason: Finding, record: JobRecord, outlooks: Sequence[Outlook], more_features: Set[str] = frozenset()
) -> Finding:
    """`reason` considers only the present nodes. `more_features` are as for `shape_of`."""
    if not outlooks or reason.code == pending.OVER_QUOTA or record.get("user") == POPULATOR:
        return reason
    bound_ms = bound_ms_of(record.get("timeout_seconds"), record.get("grace_seconds") or 0)
    job = Waiting(without_hints(need_of(shape_of(record, more_features)))[-1], 1, bound_ms)
    fitting = [outlook for outlook in outlooks if outlook.template.accepts(job)]
    never_starts = reason.code in pending.NEVER_STARTS
    if reason.code == pending.NO_ROUTE:  # a pool that can help has requested machines
        return reason.with_details(*(_note(job, outlook) for outlook in fitting[:MOST_POOLS] if outlook.coming))
    if not fitting:
        barred = [outlook for outlook in outlooks if barred_by_trust(job.need, [outlook.template.node])]
        shown = barred or (outlooks if never_starts else [])
        return reason.with_details(*(_misfit(job, outlook) for outlook in shown[:MOST_POOLS]))
    fitting.sort(key=lambda outlook: (not outlook.coming, outlook.pool.price_per_hour))
    notes = "; ".join(_note(job, outlook) for outlook in fitting[:MOST_POOLS])
    if never_starts and any(_can_serve(job, outlook) for outlook in fitting):
        upgrade = reason.details if pending.UPGRADE in reason.lacks else ()
        return pending.reason(pending.WAITS, f"waits for a node of a pool: {notes}").with_details(*upgrade)
    return reason.with_details(notes)


def _can_serve(job: Waiting, outlook: Outlook) -> bool:
    return bool(outlook.coming) or (not outlook.headroom.needs_admin and outlook.pool.max_nodes >= job.need.nodes)


def _note(job: Waiting, outlook: Outlook) -> str:
    pool, (machines, limit, _), coming = outlook.pool, outlook.headroom, outlook.coming
    if coming:
        names = shortened_list(machine.name for machine, _ in coming)
        message = next((text for _, text in coming if text), "")
        way = "is on its way" if len(coming) == 1 else "are on their way"
        note = f"{count(len(coming), 'node')} of pool {pool.name} {way}: {names}" + (f" ({message})" if message else "")
        note = note if machines else f"{note}; the pool {limit}"
        return note if pool.error in note else f"{note}; the pool's last failure was {pool.error}"
    if machines < job.need.nodes:
        gang = f", and the job needs {job.need.nodes} together" if machines else ""
        return f"pool {pool.name} {limit}{gang}"
    return f"pool {pool.name} adds nodes if the present ones are not free soon"


def _misfit(job: Waiting, outlook: Outlook) -> str:
    name, template = outlook.pool.name, outlook.template
    if template.node.admits(job.need) is not None:
        return f"pool {name} takes only jobs with a time limit of at most {span((template.longest_ms or 0) / 1000)}"
    return f"it does not fit pool {name} either: {tally(job.need, [template.node], idle=True)[0]}"
