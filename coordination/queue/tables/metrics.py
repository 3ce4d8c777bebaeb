"""The summaries of the metrics of attempts (`coordination.jobs.experiments.metric_summary`), which the queue only
stores."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from coordination.queue.commands import AttemptDone

_ADD = "INSERT OR IGNORE INTO metrics SELECT seq, attempt, ?3 FROM jobs WHERE id = ?1 AND attempt = ?2"


def add(run: Callable[..., Any], items: Iterable[AttemptDone]) -> None:
    """Records the summary of each job's newest attempt, even if the job was cancelled and the result is rejected."""
    for item in items:
        if item.metrics is not None:
            run(_ADD, (item.id, item.attempt, item.metrics))
