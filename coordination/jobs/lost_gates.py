"""Separates the verdict of `publish_if` from the warnings of a job that the cluster submits automatically. Pure.

Most candidates of a healthy fleet lose, and jobs.yaml asks that those are not published. The queue stores the warnings
of every job alike, because it decides by them, so they are separated when a record is read.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from coordination.job_warnings import FILES_NOT_KEPT, NOT_PUBLISHED, OUTPUT_ABSENT, JobWarning

# A candidate that has lost need not be written, or may be moved aside.
_EXPECTED = frozenset(kind.code for kind in (NOT_PUBLISHED, OUTPUT_ABSENT, FILES_NOT_KEPT))


class Split(NamedTuple):
    verdict: str  # why `publish_if` has withheld the job's outputs, or ""
    warnings: list[JobWarning]  # those that remain


def split(warnings: Sequence[JobWarning]) -> Split:
    for warning in filter(NOT_PUBLISHED.matches, warnings):
        if warning["fields"].get("reason") == "publish_if":
            return Split(warning["message"], [other for other in warnings if other["code"] not in _EXPECTED])
    return Split("", list(warnings))
