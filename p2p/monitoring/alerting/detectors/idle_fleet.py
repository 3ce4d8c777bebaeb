"""Alerts about the causes of an idle fleet: a stopped daemon, a populator that adds nothing, a kind that fails. Pure.

The thresholds of `coordination.health` miss them. An empty queue is healthy, and the completions of one kind hide the
failures of another.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping

from coordination.alert_catalogue import DAEMON_STOPPED, KIND_FAILING, POPULATOR_STALLED, AlertName
from coordination.daemon_manager import DaemonRecord
from coordination.daemon_types import DaemonState, DaemonType
from coordination.job_warnings import first_of
from coordination.reads.error_groups import FailedJob, error_groups
from coordination.unified_queue_populator import NOTHING_RUNS, PopulatorHealth

FAILURES_IN_A_ROW = 5
FAILURES_LOOKED_AT = 200
MOST_PROBLEMS = 3
STOPPED_SECONDS = 5.0  # daemons also stop briefly for a restart, and while their node shuts down
EFFECTS = {
    DaemonType.WORKER_PULL: "that node claims no jobs",
    DaemonType.JOB_REAPER: "lost and stuck jobs are not retried while that node leads",
    DaemonType.QUEUE_MAINTENANCE: "retries and delayed jobs do not start while that node leads",
    DaemonType.SCHEDULER: "schedules do not run while that node leads",
}


def stopped_daemons(node: str, daemons: Mapping[str, DaemonRecord], now_ms: int) -> dict[AlertName, str]:
    """The alerts about this node's daemons that jobs depend on. `stalled_populator` covers the populator."""
    found = {}
    for name, effect in EFFECTS.items():
        daemon = daemons.get(name)
        if daemon and daemon["state"] is DaemonState.STOPPED and 0 < daemon["since"] <= now_ms / 1000 - STOPPED_SECONDS:
            found[DAEMON_STOPPED.about(name)] = (
                f"daemon {name} is stopped on {node}, so {effect}. Run there: p2pctl nodes daemons start {name}"
            )
    return found


def stalled_populator(node: str, health: PopulatorHealth, *, is_applied: bool) -> dict[AlertName, str]:
    """The alert about the populator of the leader `node`. It may be switched off, unless an applied definition needs
    it."""
    details = health["details"]
    is_down = details["enabled"] and details["daemon"] in (DaemonState.STOPPED, DaemonState.FAILED)
    problems = [health["message"]] if is_down else details["problems"]
    problems = [problem for problem in problems if is_applied or problem != NOTHING_RUNS]
    if not problems:
        return {}
    more = f"; and {len(problems) - MOST_PROBLEMS} more" if len(problems) > MOST_PROBLEMS else ""
    named = "; ".join(problems[:MOST_PROBLEMS]) + more
    return {POPULATOR_STALLED.name: f"the populator on {node} needs attention: {named}. See: p2pctl jobs populator"}


def failing_kinds(
    kinds: Collection[str], failed: Iterable[FailedJob], ends: Iterable[tuple[int, str, str, int]]
) -> dict[AlertName, str]:
    """The alerts about those of `kinds` whose newest jobs have all failed. `failed` starts with the newest job. `ends`
    is `QueueReader.ends_since`, which counts by minute, so failures in the minute of a completion are ignored."""
    last_completion = {kind: minute for minute, kind, what, jobs in sorted(ends) if what == "completed" and jobs}
    in_a_row: defaultdict[str, list[FailedJob]] = defaultdict(list)
    for job in failed:
        if job.kind in kinds and job.finished_ms // 60_000 > last_completion.get(job.kind, 0):
            in_a_row[job.kind].append(job)
    return {
        KIND_FAILING.about(kind): _failures_in_words(kind, jobs)
        for kind, jobs in in_a_row.items()
        if len(jobs) >= FAILURES_IN_A_ROW
    }


def _failures_in_words(kind: str, jobs: list[FailedJob]) -> str:
    commonest = error_groups(jobs)[0]
    where = f" on {first_of(sorted(commonest.workers))}" if commonest.workers else ""
    return (
        f"the last {len(jobs)} jobs of kind {kind} failed; {commonest.jobs} of them{where} with: {commonest.error}. "
        f"Read the newest: p2pctl logs {commonest.newest}"
    )
