"""How much of a job's log is kept, stored and shown. All three follow from the setting ``work.log_cap_mb``."""

from __future__ import annotations

LONG_FACTOR, MOST_LONG_MB = 64, 1024
RECENT_FACTOR = 4  # an ordinary log never reaches this, although it exceeds its cap between two checks


def kept_bytes(log_cap_mb: int, *, long_logs: bool) -> int:
    """The cap of each stream in the attempt's folder. `long_logs` is the job's field."""
    long_mb = max(log_cap_mb, min(LONG_FACTOR * log_cap_mb, MOST_LONG_MB))
    return (long_mb if long_logs else log_cap_mb) << 20


def recent_bytes(log_cap_mb: int) -> int:
    """How much of the end of a long log is copied to the file store, and is sent to a reader that names no offset."""
    return RECENT_FACTOR * log_cap_mb << 20
