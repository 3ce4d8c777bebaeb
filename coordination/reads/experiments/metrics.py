"""Reads the summaries of jobs' metrics: those that their attempts reported, and the numbers in their results."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from operator import itemgetter
from typing import Any

from config import json_text
from coordination.jobs.experiments import metric_summary
from coordination.jobs.experiments.metric_summary import READ_RESULT_BYTES, Summary
from coordination.jobs.experiments.number_text import with_numbers
from coordination.reads.experiments.curves import numbers_of

# An attempt that was lost with its node has no result, and its newest snapshot has its summary.
_ATTEMPTS = (
    "SELECT seq, attempt, body FROM metrics WHERE seq BETWEEN ?1 AND ?2 UNION ALL "
    "SELECT seq, attempt, json_extract(CAST(body AS TEXT), '$.metrics') FROM snapshots AS s "
    "WHERE seq BETWEEN ?1 AND ?2 AND rank = 0 AND n = (SELECT max(n) FROM snapshots WHERE seq = s.seq) "
    "AND NOT EXISTS (SELECT 1 FROM metrics WHERE seq = s.seq AND attempt >= s.attempt)"
)
_RESULTS = "SELECT seq, result FROM jobs WHERE seq BETWEEN ? AND ? AND length(result) <= ?"


def summaries_between(
    run: Callable[[str, Any], Any], first: int, last: int, live: Mapping[int, bytes] | None = None
) -> dict[int, Summary]:
    """The summaries of the jobs with these numbers that have metrics, by number. `live` has the summaries of running
    attempts, from `AttemptReports.live_metrics`."""
    attempts, firsts = defaultdict(list), dict[int, int]()
    for seq, attempt, body in sorted(run(_ATTEMPTS, (first, last)), key=itemgetter(0, 1)):
        if body:
            attempts[seq].append(body)
            firsts.setdefault(seq, attempt)
    rows = run(_RESULTS, (first, last, READ_RESULT_BYTES))
    results = {seq: numbers for seq, result in rows if (numbers := result_numbers(result))}
    for seq, body in (live or {}).items():
        if first <= seq <= last:
            attempts[seq].append(body)
            results.pop(seq, None)  # of an earlier attempt
    return {
        seq: metric_summary.of_job(attempts[seq], results.get(seq, {}), firsts.get(seq, 1))
        for seq in sorted({*attempts, *results})
    }


def result_numbers(result: bytes | str) -> dict[str, float]:
    """The numbers in a job's result. A result that is a bare number has the name ``result``."""
    value = json_text.read(result)
    return numbers_of(with_numbers(value) if isinstance(value, dict) else {"result": value})
