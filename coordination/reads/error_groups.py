"""Groups failed jobs by error. Pure.

Errors that differ only in numbers are the same, because a thousand out-of-memory errors each name a different amount
and address. Only the last line of a traceback counts.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Annotated, NamedTuple

from typing_extensions import TypedDict

from coordination.responses import At, says

MOST_SHOWN = 300  # characters of an error; a number in it counts as one
MOST_ASKED = 500  # characters of an error that is used as a filter
MOST_NAMED = 5  # kinds and workers of one group

# See `p2p.runner.attempts.failure_sentence`.
_EXIT = re.compile(r"^(?:(?:exit code \d+|killed by [^:\n]{0,59}[A-Z0-9)]): *)+")
_LISTED = re.compile(r" \(exit code -?\d+ is one of no_retry_exit_codes\)$")  # the queue adds it, and it is no cause
_COLOURS = re.compile(r"\x1b\[[0-9;?]*[ -/]*[@-~]")
_NUMBERS = re.compile(r"0x[0-9a-fA-F]+|\b(?=[0-9a-f-]{0,40}\d)[0-9a-f-]{8,}\b|\d+(?:[.,:]\d+)*")


class Failure(TypedDict):
    """A job that failed permanently."""

    id: str
    name: str | None
    kind: str
    worker: str | None
    attempt: int
    error: str | None
    failure: Annotated[str | None, says("`error` without the warnings")]
    exit_code: int | None
    failed_at: At | None


class FailedJob(NamedTuple):
    """The fields of a failed job that grouping needs."""

    id: str
    kind: str
    worker: str | None
    error: str
    finished_ms: int


@dataclass(slots=True)
class ErrorGroup:
    """The jobs that failed with one error. `error` is that of the newest job."""

    error: str
    newest: str
    first_ms: int
    last_ms: int
    jobs: int = 0
    kinds: Counter[str] = field(default_factory=Counter)
    workers: Counter[str] = field(default_factory=Counter)


def last_line(error: str) -> str:
    """The last line that the job wrote, made printable, or its exit status if it wrote nothing. Idempotent."""
    lines = (_COLOURS.sub("", line) for line in reversed(error.splitlines()))
    plain = ("".join(char if char.isprintable() else " " for char in line).strip() for line in lines)
    line = next((line for line in plain if line), "")
    line = _LISTED.sub("", line)
    return _beginning(_EXIT.sub("", line, count=1) or line)


def _beginning(line: str) -> str:
    """Truncates an error, counting each number as one character. Otherwise PyTorch's out-of-memory message would be cut
    at a different word for each amount, and would fall into different groups."""
    line, end, room = line[:MOST_ASKED], 0, MOST_SHOWN
    for number in _NUMBERS.finditer(line):
        if number.start() - end >= room:
            break
        room -= number.start() - end + 1
        end = number.end()
    return line[: end + room].rstrip()


def error_key(error: str) -> str:
    """The key of an error's group: equal for errors that are the same, and for the result of `last_line` on one. An
    exit code is not treated as a number: 1 and 137 are different errors."""
    line = last_line(error)
    return line if re.fullmatch(r"exit code \d+", line) else _NUMBERS.sub("#", line)


def without_numbers(text: str) -> str:
    """The text with a # for each number: equal for texts that differ in numbers only."""
    return _NUMBERS.sub("#", text)


def error_groups(newest_first: Iterable[FailedJob]) -> list[ErrorGroup]:
    """The groups, sorted by size and then newest first."""
    groups: dict[str, ErrorGroup] = {}
    for job in newest_first:
        key = error_key(job.error)
        group = groups.get(key)
        if group is None:
            group = groups[key] = ErrorGroup(last_line(job.error), job.id, job.finished_ms, job.finished_ms)
        group.jobs += 1
        group.first_ms = job.finished_ms
        group.kinds[job.kind] += 1
        if job.worker is not None:
            group.workers[job.worker] += 1
    return sorted(groups.values(), key=lambda group: (-group.jobs, -group.last_ms))
