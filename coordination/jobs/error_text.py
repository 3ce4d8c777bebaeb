"""The text of ``error``: why an attempt failed, followed by the messages of its warnings. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from coordination import job_warnings
from coordination.job_warnings import JobWarning, Trait

SEPARATOR = "; "


class ErrorParts(NamedTuple):
    failure: str | None
    not_retried: list[JobWarning]
    warnings: list[JobWarning]


def joined(parts: Iterable[str | None]) -> str | None:
    """None if all parts are empty."""
    return SEPARATOR.join(filter(None, parts)) or None


def split(error: str, warnings: Sequence[JobWarning]) -> ErrorParts:
    """The parts of an error whose warnings are known. The queue may have cut the last ones off the text."""
    end = len(error)
    for message in reversed(job_warnings.messages(warnings)):
        if (start := error.rfind(message, 0, end)) >= 0:
            end = start
    failure = error if end == len(error) else error[:end].removesuffix(SEPARATOR).removesuffix(" (")
    endings = [warning for warning in warnings if job_warnings.has(warning, Trait.ENDS_RETRIES)]
    return ErrorParts(failure or None, endings, [warning for warning in warnings if warning not in endings])
