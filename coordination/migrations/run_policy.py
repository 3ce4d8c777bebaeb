"""The retry policy of a job that ``p2pctl run`` has submitted in release 0.6.0 or earlier."""

from __future__ import annotations

from coordination.jobs.limits import OWN_EXIT_CODES


def without_own_codes(no_retry: str) -> str:
    """Such a job has `restart_crashes`, and also lists a range of exit codes that its user has not chosen."""
    return ",".join(span for span in no_retry.split(",") if span != OWN_EXIT_CODES)
