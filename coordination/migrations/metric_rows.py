"""The rows in the summary of an attempt's metrics (`coordination.jobs.experiments.metric_summary`).

Early releases stored five fields, and left the values of earlier attempts out of them. The two later fields have
defaults.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

OLD_FIELDS = 5
OLD_RETRY = "a retry ran on an older release, which leaves out the values of earlier attempts"

Row = Sequence[object]


def why_incomplete(row: Row, attempt: int, tables: Sequence[Mapping[str, Row]]) -> str:
    """For a row that could not be joined with an earlier one. `tables` are the summaries of all attempts of its job. A
    job that has only old rows is shown as it always was."""
    is_old_retry = attempt > 1 and len(row) == OLD_FIELDS
    is_incomplete = is_old_retry and any(len(other) > OLD_FIELDS for table in tables for other in table.values())
    return OLD_RETRY if is_incomplete else ""
