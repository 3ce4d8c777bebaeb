"""Finds the warnings in an error that a release before 0.4.0 has stored, which had no codes for them.

Old journal entries are applied with `of_result`, so its result must never change.
"""

from __future__ import annotations

import re

from coordination import job_warnings
from coordination.job_warnings import JobWarning

# The kinds at whose prefixes those releases split an error.
_KINDS = list(job_warnings.CATALOGUE.values())
_PREFIXES = "|".join(re.escape(kind.prefix) for kind in _KINDS[: _KINDS.index(job_warnings.UNPARSED_UUID) + 1])
_START = re.compile(
    rf"(?:^|; )(?=rank \d+ of attempt \d+: |{_PREFIXES}|(?:result|checkpoint)\.json (?:is|has|cannot) )"
)
_RANK = re.compile(r"rank (\d{1,9}) of attempt (\d{1,9}): ")
_ENDING = re.compile(r" \((exit code -?\d+ is one of no_retry_exit_codes|not tried again: [^()]*)\)$")
_CUT_SHORT = re.compile(r"the last values are missing|some output exceeded the log's size limit")
_NO_INDEXES = "--cuda-devices index cannot give it here"


def of_result(error: str | None, *, completed: bool) -> list[JobWarning]:
    """The warnings of one attempt. The error of a completed attempt consists of warnings only."""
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


def of_job(error: str | None, *, completed: bool) -> list[JobWarning]:
    """The warnings in a job's record, which may be those of a gang."""
    return [_with_rank(warning["message"]) for warning in of_result(error, completed=completed)]


def _with_rank(message: str) -> JobWarning:
    if (found := _RANK.match(message)) is None:
        return _classify(message)
    subject, text = found[0].removesuffix(": "), message[found.end() :]
    return job_warnings.about(subject, _classify(text), rank=int(found[1]), attempt=int(found[2]))


def _classify(message: str) -> JobWarning:
    with_prefix = (kind for kind in _KINDS if kind.prefix and message.startswith(kind.prefix))
    kind = next(with_prefix, job_warnings.OTHER)
    fields: dict[str, bool | str] = {}
    if kind in (job_warnings.OTHER, job_warnings.CHECKPOINT_LOST) and " did not resume: " in message:
        kind = job_warnings.NOT_RESUMED
    elif kind is job_warnings.OTHER and message.endswith(" is one of no_retry_exit_codes"):
        kind = job_warnings.LISTED_EXIT_CODE
    elif kind is job_warnings.UNPARSED_UUID:
        fields["node_lacks_indexes"] = _NO_INDEXES in message
    elif kind is job_warnings.METRICS and (reason := _CUT_SHORT.search(message)):
        fields["incomplete"] = reason[0]
    return {"code": kind.code, "fields": fields, "message": message}
