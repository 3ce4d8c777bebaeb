"""Collects what `rulings` needs to know about attempts that have ended: their saved work, and the faults of gangs."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from coordination.causes import GPU_FAILED, MEMBER_LOST
from coordination.jobs.field_types import is_exit_code_of
from coordination.leader.core import LeaderCore
from coordination.leader.retry_decision import got_further
from coordination.leader.rulings import STOPPED_WORKING, ruling_on
from coordination.queue import commands as c
from coordination.reads.saved_work import SavedWork, Standing

SILENT_SHARE = 0.4  # of a lease: a member that was silent for this long has missed two heartbeats
LOOK_SECONDS = 0.05
MOST_WAIT_SECONDS = 12.0  # a worker waits 15 s for the response to its results


async def with_rulings(
    leader: LeaderCore, items: Sequence[c.AttemptDone]
) -> tuple[tuple[c.AttemptDone, ...], list[c.Ruling]]:
    """Returns the results and their rulings. The failure of a gang's survivor gets the cause `MEMBER_LOST` or
    `GPU_FAILED`."""
    ids = {done.id for done in items if not done.ok}
    if not ids or leader.level() < c.RULINGS:
        return tuple(items), []
    jobs = await leader.ask(lambda reader: reader.standings(ids))
    results, rulings = list(items), []
    for n, done in enumerate(items):
        if done.ok or (job := jobs.get(done.id)) is None or job.attempt != done.attempt:
            continue
        if done.worker == job.worker and not job.started_over and got_further(done.checkpoint, job.checkpoint):
            job = job._replace(saved=SavedWork(1))
        others, then = _other_members(leader, done, job), f"and then: {done.error or 'it failed'}"
        if lost := await _lost_member(leader, done, job, others):
            results[n] = done._replace(cause=MEMBER_LOST, error=f"its gang lost {lost}, {then}")
        elif fault := _failed_gpu(leader, done.id, others):
            results[n] = done._replace(cause=GPU_FAILED, error=f"{fault}, {then}")
        if (ruling := ruling_on(results[n], job, leader.now_ms(), lost=lost)) is not None:
            rulings.append(ruling)
    return tuple(results), rulings


def rulings_of(items: Sequence[c.AttemptDone | c.Lapse], rulings: Sequence[c.Ruling]) -> tuple[c.Ruling, ...]:
    """The rulings for the items of one entry."""
    ids = {item.id for item in items} if rulings else ()
    return tuple(ruling for ruling in rulings if ruling.id in ids)


def _other_members(leader: LeaderCore, done: c.AttemptDone, job: Standing) -> list[str]:
    """The workers of a gang on which a fault could explain this failure."""
    if done.id not in leader.leases.gangs or done.cause not in STOPPED_WORKING or not done.retryable:
        return []
    if is_exit_code_of(job.no_retry, done.exit_code) or leader.leases.of(done.worker, done.id) is None:
        return []
    return [lease.worker for lease in leader.leases.members(done.id) if lease.worker != done.worker]


async def _lost_member(leader: LeaderCore, done: c.AttemptDone, job: Standing, others: list[str]) -> str:
    """The silent member of a gang, whose loss has made this one fail, or "".

    A survivor may fail before that silence shows. If the count of attempts depends on it, this waits until each
    member counts as silent, or has made contact and reported its GPUs. The next attempt would have to wait for them
    anyway."""
    asked_at, limit_ms = leader.mono_ms(), leader.leases.lease_ms * SILENT_SHARE
    waits = job.saved is not None and "max_attempts" not in job.given and not job.restarts_crashes
    capacities = leader.rounds.capacities
    outdated = {worker: capacities.get(worker) for worker in others if _gpus_of(leader, done.id, worker)}
    for worker in others if waits else ():
        leader.rounds.nudge(worker)  # it reads its GPUs and claims again, which is a contact
    for _ in range(round(MOST_WAIT_SECONDS / LOOK_SECONDS)):
        others = [worker for worker in others if leader.last_heard_at(worker) < asked_at]
        silent = [worker for worker in others if leader.mono_ms() - leader.last_heard_at(worker) >= limit_ms]
        is_open = others or any(capacities.get(worker) is before for worker, before in outdated.items())
        if silent or not (is_open and waits and done.id in leader.leases.gangs):
            return min(silent, default="")
        await asyncio.sleep(LOOK_SECONDS)
    return min(others, default="")


def _failed_gpu(leader: LeaderCore, job: str, workers: list[str]) -> str:
    """Describes an unhealthy GPU that the job has on one of these workers, or returns ""."""
    for worker in workers:
        capacity, given = leader.rounds.capacities.get(worker), _gpus_of(leader, job, worker)
        for gpu in capacity.free.gpus if capacity is not None else ():
            if gpu.uuid in given and not gpu.healthy:
                return f"its GPU {gpu.uuid} on {worker} failed" + (f" ({gpu.why})" if gpu.why else "")
    return ""


def _gpus_of(leader: LeaderCore, job: str, worker: str) -> tuple[str, ...]:
    return next((one.gpus for one in leader.rounds.planner.usage.attempts(worker) if one.job == job), ())
