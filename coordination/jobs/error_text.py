"""The text of ``error``: why an attempt failed, followed by the messages of its warnings. Pure.

Earlier releases have no other place for warnings, and find them by their prefixes. This module writes the text for
them, and parses their records, results and responses. Old journal entries depend on `parse`, so its result is fixed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from coordination import job_warnings
from coordination.job_warnings import JobWarning, Trait

SEPARATOR = "; "
NO_INDEXES = "--cuda-devices index cannot give it here"  # within the message of `UNPARSED_UUID`
# Voters that do not know these prefixes split a gang's warnings in the same places if they come first, as one.
_LEADING = (job_warnings.GPU_CONFLICT.code, job_warnings.GPU_NAMES.code, job_warnings.IMAGE.code)
_PREFIXES = "|".join(re.escape(kind.prefix) for kind in job_warnings.SPLIT_AT)
_START = re.compile(
    rf"(?:^|{SEPARATOR})(?=rank \d+ of attempt \d+: |{_PREFIXES}|(?:result|checkpoint)\.json (?:is|has|cannot) )"
)
_RANK = re.compile(r"rank (\d{1,9}) of attempt (\d{1,9}): ")
_MEMBER = re.compile(r"(\w+\.\d+): ")
_ENDING = re.compile(r" \((exit code -?\d+ is one of no_retry_exit_codes|not tried again: [^()]*)\)$")
_CUT_SHORT = re.compile(r"the last values are missing|some output exceeded the log's size limit")


class ErrorParts(NamedTuple):
    failure: str | None
    not_retried: list[JobWarning]
    warnings: list[JobWarning]


def joined(parts: Iterable[str | None]) -> str | None:
    """None if all parts are empty."""
    return SEPARATOR.join(filter(None, parts)) or None


def compose(failure: str | None, warnings: Sequence[JobWarning]) -> tuple[str | None, list[JobWarning]]:
    """The error of a result, and its warnings in the order of that text."""
    leading = [warning for code in _LEADING for warning in warnings if warning["code"] == code]
    others = [warning for warning in warnings if warning["code"] not in _LEADING]
    first = ". Also, ".join(job_warnings.messages(leading))
    return joined([failure, first, *job_warnings.messages(others)]), [*leading, *others]


def split(error: str, warnings: Sequence[JobWarning]) -> ErrorParts:
    """The parts of an error whose warnings are known. The queue may have cut the last ones off the text."""
    end = len(error)
    for message in reversed(job_warnings.messages(warnings)):
        if (start := error.rfind(message, 0, end)) >= 0:
            end = start
    failure = error if end == len(error) else error[:end].removesuffix(SEPARATOR).removesuffix(" (")
    endings = [warning for warning in warnings if job_warnings.has(warning, Trait.ENDS_RETRIES)]
    return ErrorParts(failure or None, endings, [warning for warning in warnings if warning not in endings])


def parse(error: str | None, *, completed: bool = False) -> list[JobWarning]:
    """The warnings in the error of an older result. The error of a completed attempt consists of warnings only."""
    if not error:
        return []
    if completed:
        return [_classify(part) for part in _START.split(error) if part]
    endings = []
    if ending := _ENDING.search(error):
        error = error.removesuffix(ending[0])
        endings.append(_classify(ending[1]))
    # Warnings follow the last line of the job's stderr. A line that only looks like one belongs to the failure.
    first = _START.search(error, error.rfind("\n") + 1)  # "^" matches only at the start of the whole text
    parts = _START.split(error[first.start() :])[1:] if first else []
    return [*map(_classify, parts), *endings]


def parse_stored(error: str | None, *, completed: bool) -> list[JobWarning]:
    """The warnings in the error of an older record, which may be those of a gang."""
    return [_with_rank(warning["message"]) for warning in parse(error, completed=completed)]


def parse_message(message: str) -> JobWarning:
    """An item of ``warnings`` in the response of an older node."""
    if member := _MEMBER.match(message):
        return job_warnings.about(member[1], _with_rank(message[member.end() :]), job=member[1])
    return _with_rank(message)


def received(messages: Sequence[str], details: object) -> list[JobWarning]:
    """The warnings that a worker reports of a running attempt. An older worker sends only their messages."""
    return details if job_warnings.are_valid(details) and details else [_classify(message) for message in messages]


def _with_rank(message: str) -> JobWarning:
    if (found := _RANK.match(message)) is None:
        return _classify(message)
    subject, text = found[0].removesuffix(": "), message[found.end() :]
    return job_warnings.about(subject, _classify(text), rank=int(found[1]), attempt=int(found[2]))


def _classify(message: str) -> JobWarning:
    with_prefix = (kind for kind in job_warnings.CATALOGUE.values() if kind.prefix and message.startswith(kind.prefix))
    kind = next(with_prefix, job_warnings.OTHER)
    fields: dict[str, bool | str] = {}
    if kind in (job_warnings.OTHER, job_warnings.CHECKPOINT_LOST) and " did not resume: " in message:
        kind = job_warnings.NOT_RESUMED
    elif kind is job_warnings.OTHER and message.endswith(" is one of no_retry_exit_codes"):
        kind = job_warnings.LISTED_EXIT_CODE
    elif kind is job_warnings.UNPARSED_UUID:
        fields["node_lacks_indexes"] = NO_INDEXES in message
    elif kind is job_warnings.METRICS and (reason := _CUT_SHORT.search(message)):
        fields["incomplete"] = reason[0]  # newer summaries of metrics have this themselves
    return {"code": kind.code, "fields": fields, "message": message}
