"""Rate-limits log lines that peers can provoke, so that they cannot fill the disk."""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable

MAX_KEYS = 256


class RateLimitedLog:
    """`log` writes at most one line in `seconds` for each key, with the number of lines that it left out before."""

    def __init__(self, log: logging.Logger, seconds: float, now: Callable[[], float]) -> None:
        self._log, self._seconds, self._now = log, seconds, now
        self._logged: dict[Hashable, tuple[float, int]] = {}

    def log(self, level: int, key: Hashable, text: str, *values: object) -> bool:
        """Returns True if the line was written."""
        now = self._now()
        at, suppressed = self._logged.get(key, (float("-inf"), 0))
        if now - at < self._seconds:
            self._logged[key] = (at, suppressed + 1)
            return False
        if len(self._logged) >= MAX_KEYS:
            self._logged.clear()
        self._logged[key] = (now, 0)
        more = f" (and {suppressed} times before)" if suppressed else ""
        self._log.log(level, text + "%s", *values, more)
        return True
