"""Follows the job of ``run``: prints its output and its steps, and reports how the output differs from a shell's."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord
from coordination.jobs.values import withheld_input
from p2p.cli import follow
from p2p.cli.call import JsonObject
from p2p.cli.client import CliClient
from p2p.cli.job_numbers import short_id
from p2p.cli.jobs.logs import sinks_of
from p2p.cli.output.terminal import is_redirected
from p2p.cli.run.redirected import RedirectedOutput, is_piped
from p2p.system.background import Background
from p2p.system.errors import CommandFailed

PREPARING_SECONDS = 1.5  # most jobs start sooner
PHASES_SECONDS = 5.0  # a shorter preparation gets one line
_WANTED_INPUT = re.compile(r"\bBdbQuit\b|EOFError: EOF when reading a line")
OnRecord = Callable[[AnyRecord], None]


class FollowedJob(NamedTuple):
    record: AnyRecord
    closing_lines: list[str]  # to print last, where people look
    exit_code: int


def request_long_logs(body: JsonObject) -> None:
    """Any later ``--attach`` may be redirected, and then needs the whole output. That of a grid is not printed."""
    if not (body.get("grid") or body.get("array")):
        body.setdefault("long_logs", True)


def request_pipes(body: JsonObject) -> None:
    """As in a shell, the program gets a pipe if this command has one. ``> /dev/stdout`` cannot truncate a pipe, but
    only a file supports ``seek`` and ``fsync``."""
    if body.get("long_logs") and is_piped():
        body.setdefault("piped_logs", True)


def follow_job(
    client: CliClient,
    record: AnyRecord,
    say: follow.Say,
    until: float | None,
    *,
    quiet: bool,
    p2pctl: str,
    on_record: OnRecord = lambda record: None,
    finish: Callable[[AnyRecord], AnyRecord] = lambda record: record,
    contact: follow.Contact | None = None,
) -> FollowedJob:
    """Returns when the job has finished, or at `until`. With `quiet`, its output is not printed. `p2pctl` is how
    suggested commands start. `finish` gets the record of the finished job while the output is checked, and returns the
    final one."""
    sinks = {} if quiet else sinks_of(record)
    redirected = RedirectedOutput(client, record, sinks, say, p2pctl) if sinks and is_redirected() else None
    exact = redirected.sinks if redirected else {}
    output = follow.JobOutput(
        client, record["id"], sinks | exact, say, follow.LogSelection(), exact=exact, contact=contact
    )
    record = output.follow(strict=False, until=until, record=record, notice=_Steps(say, on_record))
    if not outcome.is_over(record):
        return FollowedJob(record, [], outcome.TOO_LATE)
    sentence = outcome.sentence(outcome.without_listed_exit_code(record))
    for line in (sentence, *outcome.choices(record), *output.warnings.final_lines(record)):
        say(line)
    lines = _input_hint(record, p2pctl) + outcome.next_step_lines(record)
    code = outcome.exit_code(record)
    review = Background(partial(redirected.review, record, output.logs)) if redirected else None
    record = finish(record)
    if review:
        warnings, errors = review.result()
        lines += warnings + errors
        code = code or (CommandFailed.code if errors else 0)
    return FollowedJob(record, lines, code)


def _input_hint(record: AnyRecord, p2pctl: str) -> list[str]:
    if record["state"] != "failed" or "--stdin" in (cause := outcome.cause(record)):
        return []
    if withheld_input.VARIABLE in (record.get("env") or ()):
        return ["the program did not get this command's standard input (--stdin passes it)"]
    if not _WANTED_INPUT.search(cause):
        return []
    shell = f"{p2pctl} jobs shell {short_id(record)}"
    return [f"the program seems to need a terminal; to open one with the job's files and packages: {shell}"]


class _Steps(follow.WaitNotice):
    """Also prints what the job's node is preparing, and where each attempt runs."""

    def __init__(self, say: follow.Say, on_record: OnRecord) -> None:
        super().__init__(say)
        self._on_record = on_record
        self._seen: set[tuple[int, str]] = set()
        self._lock = threading.Lock()
        self._worker, self._queued_at = "", time.monotonic()

    def update(self, record: AnyRecord) -> None:
        super().update(record)
        attempt, worker = record["attempt"], record.get("worker") or ""
        if record["state"] == "claimed" and time.monotonic() - self._queued_at > PREPARING_SECONDS:
            if (attempt, "") not in self._seen:
                self._once(attempt, f"{worker} is preparing the job's files and packages")
        elif record["state"] in ("waiting", "pending"):
            self._queued_at = time.monotonic()
        elif record["state"] == "running":
            self.before_output(record)
        self._on_record(record)

    def before_output(self, record: AnyRecord) -> None:
        """A program's first lines can arrive before the queue knows that it runs."""
        step, worker = (record["attempt"], ""), record.get("worker") or ""
        with self._lock:
            if record["state"] in ("claimed", "running") and step not in self._seen:
                self._seen.add(step)
                has_moved = self._worker not in ("", worker)
                self._say(f"moved from {self._worker} to {worker}" if has_moved else f"running on {worker}")
                self._worker = worker

    def _prepares(self, record: AnyRecord, seconds: float) -> None:
        if seconds > PHASES_SECONDS and (phase := self._new_phase(record)):
            self._say(phase)

    def _once(self, attempt: int, text: str) -> None:
        if (step := (attempt, text)) not in self._seen:
            self._seen.add(step)
            self._say(text)
