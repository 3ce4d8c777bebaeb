"""The rules by which a service always runs again, and an interactive job never does. Part of the state machine."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.causes import SERVICE_EXITED
from coordination.queue import commands as c
from coordination.queue.retry import backoff_ms

HEALTHY_MS = 60_000  # an attempt that ran this long resets the backoff
KEPT_ATTEMPTS = 20  # of a service: the attempts whose outputs, stored logs and metrics are kept
# The causes for which a service is not to blame.
HOST_LOST = frozenset({"lease_lapsed", "lease_lost", "machine_restarted", "runner_lost", "runner_stopped"})
RUNS_ONCE = "an interactive job never runs a second time"


class Restart(NamedTuple):
    """`failures` counts the consecutive attempts that failed before `HEALTHY_MS`."""

    failures: int
    wait_ms: int


def restart_of(job_id: str, base_ms: int, failures: int, cause: str, ran_ms: int) -> Restart:
    """When a service is restarted after an attempt that finished with this cause."""
    if ran_ms >= HEALTHY_MS:
        return Restart(0, 0)
    if cause in HOST_LOST:
        return Restart(failures, 0)
    return Restart(failures + 1, backoff_ms(base_ms, failures + 1, job_id))


def as_failure(item: c.AttemptDone) -> c.AttemptDone:
    """The result of a service whose process has succeeded. Its warnings are kept."""
    return item._replace(ok=False, cause=SERVICE_EXITED, error="; ".join(filter(None, ["exit code 0", item.error])))


def forget_old_attempts(run: Callable[..., Any], seq: int, attempt: int) -> None:
    """Deletes what the attempts of a service have left, except for the newest `KEPT_ATTEMPTS`."""
    for table in ("outputs", "stored_logs", "metrics"):
        run(f"DELETE FROM {table} WHERE seq = ? AND attempt <= ?", (seq, attempt - KEPT_ATTEMPTS))  # noqa: S608
