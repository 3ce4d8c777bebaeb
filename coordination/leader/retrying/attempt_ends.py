"""Takes failed attempts through `retry_decision`, which describes a retry from start to end.

The rules are pure, so everything that must be looked up or awaited happens here, before they are asked. `with_rulings`
reads each job's facts from the queue (`coordination.reads.retry_facts`), and adds those that exist only in the leader's
memory: whether a needed component was down, whether an untried node fits the job, and whether a member of a gang has
only failed because of another member. Its callers put the results and the rulings into one journal entry, which is a
`Finish` for a worker's report and an `Expire` for a lapsed lease.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence

from coordination import job_warnings
from coordination.causes import GPU_FAILED, MEMBER_LOST
from coordination.leader.components.readiness import needed_is_down
from coordination.leader.core import LeaderCore
from coordination.leader.retrying.retry_decision import STOPPED_WORKING, AttemptFailure, RetryDecision, decide
from coordination.queue import commands as c
from coordination.queue.retry import pause_can_cause
from coordination.reads.retry_facts import JobStanding, SavedWork, signs_of, with_summary
from coordination.scheduling.fit import need_of

SILENT_SHARE = 0.4  # of a lease: a member that was silent for this long has missed two heartbeats
LOOK_SECONDS = 0.05
MOST_WAIT_SECONDS = 12.0  # a worker waits 15 s for the response to its results


async def with_rulings(
    leader: LeaderCore, items: Sequence[c.AttemptDone], *, are_lapses: bool = False
) -> tuple[tuple[c.AttemptDone, ...], list[c.Ruling]]:
    """Returns the results as they are to be journaled, and the rulings on those that failed."""
    ids = {done.id for done in items if not done.ok}
    jobs = await leader.ask(lambda reader: reader.standings(ids)) if ids else {}
    results, rulings = list(items), []
    down = await _needs_down(leader, items, jobs) if jobs and not are_lapses else {}
    for n, done in enumerate(items):
        if done.ok or (job := jobs.get(done.id)) is None or job.attempt != done.attempt:
            continue
        failure = failure_of(leader, _with_pause_of_gang(leader, done), job)
        failure = failure._replace(is_lapse=are_lapses, need_down=down.get(done.id, ""))
        if failure.lacks:
            failure = failure._replace(has_untried_node=await _has_untried_node(leader, failure))
        elif failure.is_unexplained and not failure.need_down:
            failure = await _with_fault_of_gang(leader, failure)
        decision = decide(failure)
        results[n] = _journaled(failure, decision)
        rulings.append(decision.ruling)
    return tuple(results), rulings


async def _needs_down(
    leader: LeaderCore, items: Sequence[c.AttemptDone], jobs: Mapping[str, JobStanding]
) -> dict[str, str]:
    """For the components whose program has stopped working, the name of a needed one that was down, or ""."""
    crashed = [done for done in items if done.id in jobs and not done.ok and done.cause in STOPPED_WORKING]
    ids = [done.id for done in crashed if jobs[done.id].policy.is_component and jobs[done.id].attempt == done.attempt]
    return dict(zip(ids, await asyncio.gather(*(needed_is_down(leader, id) for id in ids)), strict=True)) if ids else {}


def failure_of(leader: LeaderCore, done: c.AttemptDone, job: JobStanding) -> AttemptFailure:
    if done.worker == job.worker and _has_changed(done.checkpoint, job.checkpoint):
        job = job._replace(saved=SavedWork(1), has_changed=True, has_advanced=True)
    was_alone = not leader.leases.by_worker.get(done.worker, {}).keys() - {done.id}
    return AttemptFailure(done, job.policy, job, leader.now_ms(), signs_of(done), was_alone)


def rulings_of(items: Sequence[c.AttemptDone | c.Lapse], rulings: Sequence[c.Ruling]) -> tuple[c.Ruling, ...]:
    """The rulings for the items of one entry, except those that change nothing."""
    ids = {item.id for item in items} if rulings else ()
    return tuple(ruling for ruling in rulings if ruling.id in ids and ruling != c.Ruling(*ruling[:3]))


def _journaled(failure: AttemptFailure, decision: RetryDecision) -> c.AttemptDone:
    """The result, with those parts of the decision that the queue does not take from a ruling."""
    done, ruling = with_summary(failure.done)._replace(cause=decision.cause), decision.ruling
    if done.details is not None:
        details = done.details | {"rule": decision.rule}
        details.pop("ran_ms", None)
        done = done._replace(details=details)
    if failure.policy.is_service and ruling.is_last and failure.signal_code:
        done = done._replace(cause=f"{done.cause}: code {failure.signal_code}", is_final=True)
    return done


def _has_changed(saved: bytes | None, received: bytes | None) -> bool:
    return saved is not None and (received is None or json.loads(saved) != json.loads(received))


async def _has_untried_node(leader: LeaderCore, failure: AttemptFailure) -> bool:
    """A new leader assumes that there is one until all workers have requested work."""
    workers = await leader.ask(lambda reader: reader.workers())
    asked, candidates = need_of(failure.job.requires), leader.rounds.planner.candidates
    need = candidates.could(asked) or asked
    fitting = {name for name, node in candidates.nodes.items() if node.admits(need) is not None}
    untried = fitting.difference(failure.tried_nodes)
    return len(untried) >= need.nodes or not leader.knows_all_workers(row.worker for row in workers)


def _with_pause_of_gang(leader: LeaderCore, done: c.AttemptDone) -> c.AttemptDone:
    """A member that fails because of another one may report that first. This adds the warning of the paused one."""
    if done.id not in leader.leases.gangs or not pause_can_cause(done.cause, done.exit_code):
        return done
    if done.details is None or any(map(job_warnings.AFTER_PAUSE.matches, done.details["warnings"])):
        return done
    for lease in leader.leases.members(done.id):
        capacity = leader.rounds.capacities.get(lease.worker) if lease.worker != done.worker else None
        if capacity is not None and (done.id, done.attempt) in capacity.just_paused:
            return done.with_warning(job_warnings.after_pause(f"its rank on {lease.worker}"))
    return done


async def _with_fault_of_gang(leader: LeaderCore, failure: AttemptFailure) -> AttemptFailure:
    """Gives the failure of a gang's survivor the cause `MEMBER_LOST` or `GPU_FAILED`."""
    done = failure.done
    if done.id not in leader.leases.gangs or leader.leases.of(done.worker, done.id) is None:
        return failure
    others = [lease.worker for lease in leader.leases.members(done.id) if lease.worker != done.worker]
    then = f"and then: {done.error or 'it failed'}"
    if lost := await _lost_member(leader, done, failure.job, others):
        done = done._replace(cause=MEMBER_LOST, error=f"its gang lost {lost}, {then}")
    elif fault := _failed_gpu(leader, done.id, others):
        done = done._replace(cause=GPU_FAILED, error=f"{fault}, {then}")
    return failure._replace(done=done, lost_member=lost)


async def _lost_member(leader: LeaderCore, done: c.AttemptDone, job: JobStanding, others: list[str]) -> str:
    """The silent member of a gang, whose loss has made this one fail, or "".

    A survivor may fail before that silence shows. If the count of attempts depends on it, this waits until each
    member counts as silent, or has made contact and reported its GPUs. The next attempt would have to wait for them
    anyway."""
    asked_at, limit_ms = leader.mono_ms(), leader.leases.lease_ms * SILENT_SHARE
    waits = job.policy.is_of_run or (job.has_changed and job.policy.renews)
    waits |= job.saved is None and (job.can_fall_back or job.is_fallback)  # so does the choice of the snapshot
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
    if exited := leader.rounds.exits_of(job).get(worker):
        return exited.gpus
    return next((attempt.gpus for attempt in leader.rounds.planner.usage.attempts(worker) if attempt.job == job), ())
