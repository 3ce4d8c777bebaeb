"""Decides whether a failed job is worth retrying. The leader writes the decision into the journal entry
(`commands.AttemptDone`), so that voters of every version act alike.

- A job that lacked a program or module, or exhausted the node's memory, is retried while it fits a node on which it has
  not failed for that reason.
- A job that exceeded its own memory limit is not retried, nor is one whose `setup` has failed on two nodes.
- A job that ran out of memory is always retried if it saved a newer checkpoint or ran long enough to save its own.
- A job that could not parse the UUIDs of its GPUs gets a cause for which its later attempts have indexes.
- A job that failed for an unknown reason is retried. `rulings` decides whether its attempt counts.
- A service is always restarted, and an interactive job never is (`coordination.queue.retry`).

The job's `no_retry_exit_codes` take precedence. The queue checks ordinary exit codes, and this module checks signals:
signal N counts as 128 + N, as in a shell. Only ranges that start above 128 match signals, so ``1-255`` does not.
"""

from __future__ import annotations

import json
import signal
from typing import NamedTuple

from coordination.causes import GPU_UUIDS, RETRY
from coordination.jobs.field_types import is_exit_code_of
from coordination.leader.core import LeaderCore
from coordination.leader.failure_signs import signs_of
from coordination.queue import commands as c
from coordination.reads.tries import TriedJob
from coordination.scheduling.fit import need_of

NOT_FOUND = 127  # the exit code that shells and the runner use
MEMORY = ("memory_limit", "out_of_memory")
TIME_LIMIT = 128 + signal.SIGTERM  # regardless of how the job handles the signal
LONG_MS = 600_000  # an attempt that ran this long may have saved its own state
MOST_NAMED = 5  # nodes
MOST_ERROR = 7_500  # characters; leaves space to append why the job is not retried


class FittingNodes(NamedTuple):
    """The nodes that could take a job. `whole` means that no further node is expected to request work soon."""

    nodes: frozenset[str]
    at_once: int = 1  # how many of them it needs
    whole: bool = True


def missing(done: c.AttemptDone, *, alone: bool = True) -> str:
    """What the attempt lacked, worded identically on every node, or "" if it failed for another reason. The text is
    stored and compared, so do not reword it. `alone` means that no other job ran on the node."""
    if done.cause == "out_of_memory":
        return "more memory than the node has" if alone else ""
    if done.cause == "spawn_failed":
        if done.exit_code == NOT_FOUND:
            return "its program is not there"
        return "its folder is not there" if signs_of(done).lacks_directory else ""
    if done.cause == c.SETUP_FAILED:
        return "something that it needs is not there"
    if done.cause != "exit":
        return ""
    if import_error := signs_of(done).import_error:
        return import_error
    return "a program or a library that it uses is not there" if done.exit_code == NOT_FOUND else ""


def _could_not_parse_uuids(done: c.AttemptDone) -> bool:
    return done.cause == "exit" and signs_of(done).cannot_parse_uuids


def _may_get_indexes(job: TriedJob, features: frozenset[str], exit_code: int | None) -> bool:
    """Whether the author's choices allow another attempt with indexes. A job that asked for them has failed for its
    node's sake. sbatch and the Python client set `no_retry_exit_codes` for errors that no retry could avoid."""
    if job.cuda_devices is not None:
        return job.cuda_devices == "index"
    return "slurm" in features or job.program == "p2p-call" or not is_exit_code_of(job.no_retry, exit_code)


def signal_code(done: c.AttemptDone) -> int | None:
    """The shell's exit code for an attempt that was killed by a signal or its time limit, and otherwise None."""
    if done.cause == "timeout":
        return TIME_LIMIT
    was_killed = done.cause in ("exit", *MEMORY) and (done.exit_code or 0) < 0
    return 128 - (done.exit_code or 0) if was_killed else None


def _of_signals(codes: str) -> str:
    """The codes and ranges that start above 128."""
    return ",".join(span for span in codes.split(",") if span and int(span.partition("-")[0]) > 128)


def decide(done: c.AttemptDone, job: TriedJob, fitting: FittingNodes, *, ran_ms: int, alone: bool) -> c.AttemptDone:
    """Returns the attempt's result, with the decision whether to retry the job."""
    code = signal_code(done)
    features = need_of(job.requires).features
    if is_exit_code_of(_of_signals(job.no_retry), code):
        if "services" in features:  # the queue ignores `retryable` for a service
            done = done._replace(cause=f"{done.cause}: code {code}", is_final=True)
        return _final(done, f"{code} is one of no_retry_exit_codes")
    if _could_not_parse_uuids(done) and _may_get_indexes(job, features, done.exit_code):
        return done._replace(cause=GPU_UUIDS)
    if "services" in features or "interactive" in features:
        return done
    has_progressed = job.has_saved or done.saved is not None or got_further(done.checkpoint, job.checkpoint)
    if done.cause in MEMORY and (ran_ms >= LONG_MS or has_progressed):
        return done
    if done.cause == "memory_limit":
        return _final(done, "the same limit would apply on any node: request more memory")
    lacks = missing(done, alone=alone)
    if not lacks or (done.cause == "exit" and is_exit_code_of(job.no_retry, done.exit_code)):
        return done
    cause = done.cause
    done = done._replace(cause=f"{cause}: {lacks}")
    failed_on = {step.worker for step in job.steps if step.reason == f"{RETRY}{done.cause}" and step.worker}
    tried = sorted(failed_on | {done.worker})
    if cause == c.SETUP_FAILED and len(tried) > 1:
        return _final(done, f"it failed in the same way on two nodes: {', '.join(tried)}")
    if len(fitting.nodes.difference(tried)) >= fitting.at_once or not fitting.whole:
        return done
    if len(tried) == 1:
        return _final(done, f"it fits no other node than {tried[0]} now")
    named = ", ".join(tried[:MOST_NAMED]) + (" and others" if len(tried) > MOST_NAMED else "")
    return _final(done, f"it failed in the same way on every node that it fits: {named}")


def _final(done: c.AttemptDone, why: str) -> c.AttemptDone:
    return done._replace(retryable=False, error=f"{(done.error or 'failed')[:MOST_ERROR]} (not tried again: {why})")


def got_further(saved: bytes | None, received: bytes | None) -> bool:
    return saved is not None and (received is None or json.loads(saved) != json.loads(received))


async def decide_retries(leader: LeaderCore, items: tuple[c.AttemptDone, ...]) -> tuple[c.AttemptDone, ...]:
    """Applies `decide` to these results."""
    failed = [done for done in items if not done.ok and done.retryable]
    ids = {done.id for done in failed if done.cause in MEMORY or signal_code(done) or missing(done)}
    ids |= {done.id for done in failed if _could_not_parse_uuids(done)}
    if not ids:
        return items
    jobs, workers = await leader.ask(lambda reader: (reader.tried(sorted(ids)), reader.workers()))
    whole = leader.knows_all_workers(row.worker for row in workers)
    known = {job.id: job for job in jobs}
    return tuple(_decide(leader, done, known[done.id], whole=whole) if done.id in known else done for done in items)


def _decide(leader: LeaderCore, done: c.AttemptDone, job: TriedJob, *, whole: bool) -> c.AttemptDone:
    ran_ms = leader.now_ms() - done.started_ms if done.started_ms else 0
    alone = not leader.leases.by_worker.get(done.worker, {}).keys() - {done.id}
    asked, candidates = need_of(job.requires), leader.rounds.planner.candidates
    need = candidates.could(asked) or asked
    names = frozenset(name for name, node in candidates.nodes.items() if node.admits(need) is not None)
    return decide(done, job, FittingNodes(names, need.nodes, whole), ran_ms=ran_ms, alone=alone)
