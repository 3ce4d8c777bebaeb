"""The messages of warnings, for tests that look for words in them."""

from __future__ import annotations

from collections.abc import Iterable

from coordination.job_warnings import JobWarning, messages


def text_of(warnings: Iterable[JobWarning]) -> str:
    return "; ".join(messages(warnings))
