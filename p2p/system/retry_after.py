"""The Retry-After header of other people's servers (RFC 9110 §10.2.3)."""

from __future__ import annotations

import time
from datetime import UTC
from email.utils import parsedate_to_datetime

MAX_SECONDS = 86_400.0


def seconds_of(retry_after: str | None) -> float:
    """Parses the header, which is seconds or a date. Returns 0 if it is neither."""
    value = (retry_after or "").strip()
    if value.isascii() and value.isdigit():
        return min(float(value), MAX_SECONDS)
    try:
        date = parsedate_to_datetime(value)
        return min(max(date.replace(tzinfo=date.tzinfo or UTC).timestamp() - time.time(), 0.0), MAX_SECONDS)
    except (TypeError, ValueError, OverflowError):
        return 0.0
