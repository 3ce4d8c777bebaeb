"""What a snapshot notes about the files that its job has written. The manifest stores this."""

from __future__ import annotations

import enum
from typing import Any, NamedTuple, Self


class Sign(enum.IntEnum):
    """Why a file may be no finished result. It keeps its sign until an attempt continues it. A stored format."""

    NONE = 0
    OPEN = 1  # for writing
    APPENDING = 2  # open, and only for appending
    RECURRING = 3  # it was written at intervals, and the next write was still to be expected
    FAILED = 4  # its attempt ended with an error
    REPEATED = 5  # an attempt has started over, and has appended to it
    PENDING = 6  # it becomes `FAILED` or `NONE` once the end of its attempt is known
    IN_STAGE = 7  # the stage that can have written it was still running
    SKIPPED = 8  # it was the last item of an attempt that did not finish, and a later one has gone on with the next


class WrittenFile(NamedTuple):
    """A file that `attempt` was the last to write. `start` is its size before the job first appended to it."""

    path: bytes
    attempt: int
    sign: Sign = Sign.NONE
    start: int = 0
    is_rewritten: bool = False  # that attempt has written it several times
    interval_ms: int = 0  # the longest time between two of those writes
    stage: int = 0  # for `IN_STAGE`: the `Stage.program`

    @classmethod
    def unpacked(cls, row: Any) -> Self:
        """Raises ValueError, TypeError and OverflowError."""
        path, attempt, sign, start, is_rewritten, interval_ms, stage, *_ = row
        if not isinstance(path, bytes):
            raise TypeError("a path is not bytes")
        return cls(path, int(attempt), Sign(sign), max(int(start), 0), bool(is_rewritten), int(interval_ms), int(stage))
