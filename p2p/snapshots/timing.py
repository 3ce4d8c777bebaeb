"""Every time by which saves are judged, in seconds."""

from __future__ import annotations

DEADLINE_SECONDS = 60.0  # a snapshot of small files waits no longer than this, whatever the doubts
LONGEST_SAVE_SECONDS = 600.0  # likewise, for files of any size
LONGEST_QUIET_SECONDS = 20.0  # a longer pause is not within a save
FOLLOWED_QUIET_SECONDS = 8.0  # in its place, if other components wait for the saves
FIRST_QUIET_SECONDS = 2.0  # at least, for files whose rhythm is not known yet
SHORT_SAVE_SECONDS = 4.0  # changes within this time may always belong to one save
STATUS_SECONDS = 1.0  # a file that changes more often may be a status file
MOMENT_SECONDS = 0.1  # too short for a scan to hit, and long enough for a signal to arrive
TICK_SECONDS = 0.01  # of the kernel's clock: writes within one tick can have the same timestamp

SAVE_BYTES_PER_SECOND = 2e6  # a save is written at least this fast


def deadline_seconds(changed_bytes: int) -> float:
    """How long a snapshot that is due may wait. A large save gets the time to finish."""
    return min(DEADLINE_SECONDS + changed_bytes / SAVE_BYTES_PER_SECOND, LONGEST_SAVE_SECONDS)
