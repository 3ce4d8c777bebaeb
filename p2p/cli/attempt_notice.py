"""Tells a user who follows a job that an attempt has ended, why, and that another follows."""

from __future__ import annotations

import re
import time
from collections.abc import Callable

from coordination import causes
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord
from coordination.wording import span

SHORT_DELAY_SECONDS = 2.0  # not worth mentioning
# The error of these causes says all that their description would.
_ERROR_SUFFICES = frozenset({"exit", "spawn_failed", "timeout", "memory_limit", "out_of_memory", causes.GPU_FAILED})
# The error of these adds nothing to what the user has just seen, or to their description.
_ERROR_REPEATS = frozenset({"setup_failed", causes.HUNG, *causes.HOST_LOST})
_RANK = re.compile(r"^rank \d+ on \S+: ")
_NUMBER = re.compile(r"\d+")


class AttemptNotice:
    """Prints one line for each attempt that ends while the job is followed, except for the last one. With
    `from_start`, also for those that ended before the first update."""

    def __init__(self, say: Callable[[str], None], *, from_start: bool = False) -> None:
        self._say = say
        self._from_start = from_start
        self._reported: dict[str, int] = {}  # by job, the last attempt that needs no line any more
        self._error = ""  # of the previous line, without what differs between attempts

    def update(self, record: AnyRecord) -> None:
        if "attempt" not in record:
            return
        attempt, ended = record["attempt"], _last_ended(record)
        reported = self._reported.setdefault(record["id"], 0 if self._from_start else ended - is_backing_off(record))
        for number in range(reported + 1, ended + 1):
            self._say(self._line(record, number, has_error=number == ended and not outcome.is_over(record)))
        if record["state"] == "running" and reported == attempt:
            self._say(f"attempt {attempt} continues after all, because its node has returned")
        self._reported[record["id"]] = ended

    def _line(self, record: AnyRecord, attempt: int, *, has_error: bool) -> str:
        """With `has_error`, the record's error is that of this attempt."""
        rows = [row for row in record.get("history", ()) if row["attempt"] == attempt]
        reason = next((row["reason"] for row in reversed(rows) if row["reason"]), "no reason is known")
        cause = causes.key_of(reason)
        error = outcome.brief_cause(record) if has_error and reason.startswith(causes.RETRY) else ""
        node = next((row["worker"] for row in rows if row["worker"]), "")
        where = f" on {node}" if node and record.get("nodes", 1) == 1 and not _RANK.match(error) else ""
        previous, self._error = self._error, _NUMBER.sub("", _RANK.sub("", error))
        if cause not in _ERROR_SUFFICES:
            what = f"ended{where}: {causes.in_words(reason.removeprefix(causes.RETRY))}"
            what += f": {error}" if error and cause not in _ERROR_REPEATS and previous != self._error else ""
        elif error and previous == self._error:
            what = f"failed{where} in the same way"
        else:
            what = f"failed{where}" + (error and f": {error}")
        delay = (record.get("not_before") or 0) - time.time() if has_error and is_backing_off(record) else 0
        when = f" in {span(delay)}" if delay >= SHORT_DELAY_SECONDS else ""
        return f"attempt {attempt} {what}; trying again{when}{causes.not_counted(record, attempt)}"


class RunAttemptNotices:
    """The same lines for the unfinished runs of an array. `read` gets a run's record with its history."""

    def __init__(self, say: Callable[[str], None], read: Callable[[str], AnyRecord]) -> None:
        self._say = say
        self._read = read
        self._notices: dict[str, AttemptNotice] = {}

    def update(self, run: AnyRecord) -> None:
        id = run["id"]
        if outcome.is_over(run):
            return
        if id not in self._notices and _last_ended(run):
            self._notices[id] = AttemptNotice(lambda line: self._say(f"{id}: {line}"), from_start=True)
        if id in self._notices:
            self._notices[id].update(run if run.get("history") else self._read(id))


def _last_ended(record: AnyRecord) -> int:
    """The latest attempt that is followed by another, or 0."""
    is_queued = record["state"] in ("waiting", "pending")
    return record["attempt"] if is_queued else max(record["attempt"] - 1, 0)


def is_backing_off(record: AnyRecord) -> bool:
    """Whether the job waits for the delay before a retry."""
    return record.get("state") == "waiting" and (record.get("reason") or "").startswith(causes.RETRY)
