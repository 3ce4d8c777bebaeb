"""Decides whether an attempt whose process has succeeded completes its job.

**A job completes only if its result is whole.** Otherwise it fails and keeps its files. It is not retried, because the
same program would leave the same result. That includes what an earlier attempt has left unfinished
(`p2p.snapshots.earlier_work`). A failed job publishes nothing, is not cached, and starts no dependent.

The steps before this one report what is missing as warnings, which is all that a failed attempt gets.
"""

from __future__ import annotations

from collections.abc import Sequence

from coordination.job_warnings import (
    BEST_REPLACED,
    OUTPUT_ABSENT,
    OUTPUTS_DROPPED,
    RESULT_DROPPED,
    SOME_OUTPUTS_DROPPED,
    JobWarning,
)
from coordination.jobs.values import kept_paths
from p2p.runner.client import AttemptReport
from p2p.worker.attempt import withheld_input
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.lifecycle.killed_work import killed_work


def judge(job: LocalJob, report: AttemptReport, warnings: Sequence[JobWarning]) -> tuple[list[str], list[JobWarning]]:
    """Returns why the result is incomplete, and the remaining warnings. Blocks."""
    problems = [warning["message"] for warning in warnings if _is_gap(job, warning)]
    if killed := killed_work(job, report):
        problems.insert(0, killed)
    if unread := withheld_input.problem(job):
        problems.insert(0, unread)
    problems += job.resumption.faults.problems  # last, because they may end with the program's own error
    return problems, [warning for warning in warnings if not _is_gap(job, warning)]


def _is_gap(job: LocalJob, warning: JobWarning) -> bool:
    spec, fields = job.spec, warning["fields"]
    if OUTPUT_ABSENT.matches(warning):  # only the leader sees all ranks of a gang
        return bool(fields.get("absent")) and job.nodes == 1
    if BEST_REPLACED.matches(warning):  # without a metric, the new model may be better
        return "metric" in fields
    if fields.get("undeclared") and (spec.recurring or kept_paths.is_call(spec.command)):  # they are probably scratch
        return spec.publish is not None
    return any(kind.matches(warning) for kind in (RESULT_DROPPED, OUTPUTS_DROPPED, SOME_OUTPUTS_DROPPED))
