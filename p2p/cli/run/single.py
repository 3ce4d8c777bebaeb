"""Follows one job: what it is doing before its program starts, the program's output, and its result."""

from __future__ import annotations

import re
import time

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord
from p2p.cli import follow
from p2p.cli.client import Client
from p2p.cli.jobs.logs import sinks_of
from p2p.cli.output import jobs as show_jobs

PREPARING_SECONDS = 1.5  # most jobs start sooner
_NUMBER = re.compile(r"[0-9][0-9.,]*")


class Steps(follow.WaitNotice):
    """Also prints what the job's node is preparing, and where each attempt runs."""

    def __init__(self, say: follow.Say) -> None:
        super().__init__(say)
        self._seen: set[tuple[int, str]] = set()
        self._worker, self._queued_at = "", time.monotonic()

    def update(self, record: AnyRecord) -> None:
        super().update(record)
        attempt, worker = record["attempt"], record.get("worker") or ""
        if record["state"] == "claimed" and record.get("progress"):
            self._once(attempt, show_jobs.why(record, time.time()).partition("; before: ")[0])
        elif record["state"] == "claimed" and time.monotonic() - self._queued_at > PREPARING_SECONDS:
            self._once(attempt, f"{worker} is preparing the job's files and packages")
        elif record["state"] in ("waiting", "pending"):
            self._queued_at = time.monotonic()
        elif record["state"] == "running" and (attempt, "") not in self._seen:
            self._seen.add((attempt, ""))
            has_moved = self._worker not in ("", worker)
            self._say(f"moved from {self._worker} to {worker}" if has_moved else f"running on {worker}")
            self._worker = worker

    def _once(self, attempt: int, text: str) -> None:
        if (step := (attempt, _NUMBER.sub("", text))) not in self._seen:
            self._seen.add(step)
            self._say(text)


def follow_job(client: Client, record: AnyRecord, say: follow.Say, until: float | None, *, quiet: bool) -> AnyRecord:
    """Returns the job's record when it has finished, or at `until`. With `quiet`, its output is not printed."""
    output = follow.Output(client, record["id"], {} if quiet else sinks_of(record), say, follow.Part())
    record = output.follow(strict=False, until=until, record=record, notice=Steps(say))
    if outcome.is_over(record):
        for line in (outcome.sentence(record), *outcome.choices(record), *outcome.warning_lines(record)):
            say(line)
    return record
