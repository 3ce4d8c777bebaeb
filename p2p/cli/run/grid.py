"""Follows a grid or an array: a live table on a terminal, and a line for each run that starts or finishes in a pipe."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from pathlib import Path

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, get_record
from p2p.cli import follow
from p2p.cli.attempt_notice import RunAttemptNotices
from p2p.cli.call import JsonObject, Shown
from p2p.cli.client import CliClient
from p2p.cli.fetch import best_run
from p2p.cli.output import components, results, terminal
from p2p.cli.run.bring_back import ProjectDestination, shown
from p2p.cli.run.shared_rows import SharedRows
from p2p.system.errors import CliError
from p2p.transfer.fetching.job_changes import JobRecordWatch

LOOK_SECONDS = 1.0
IDLE_FACTOR = 5  # the pause is at least this many times as long as the requests took
SPARE_LINES = 6  # of the terminal, beside the rows of the live table


def follow_grid(
    client: CliClient,
    id: str,
    top: Path,
    into: ProjectDestination,
    say: follow.Say,
    contact: follow.Contact,
    until: float | None,
) -> AnyRecord:
    """Brings back each run's files when it finishes. Returns the array's record at its end, or at `until`."""
    waits = follow.WaitNotice(say)
    resumed = follow.WarningNotice(say)
    prepares = follow.WaitNotice(say)

    def ask(path: str) -> JsonObject:
        return follow.get_with_retries(client, path, contact)

    changes, seen = JobRecordWatch(ask, id), dict[str, tuple[str, int]]()
    is_live, first_with = terminal.can_redraw(), dict[str, str]()
    steps: list[str] = []
    say_once = cache(say)
    attempts = RunAttemptNotices(say, partial(get_record, ask))
    rows = contact.across_outages(partial(SharedRows, client, top, id, say))
    say(f"each run's files go to {shown(into.own_folder)}INDEX; to see a run's output: p2pctl logs {id}.INDEX")
    with _live_table(client, id, enabled=is_live) as redraw:
        while True:
            began = time.monotonic()
            for member in changes.changed():
                step = member["state"], member["attempt"]
                if seen.get(member["id"]) != step:
                    seen[member["id"]] = step
                    attempts.update(member)
                    if (line := _line(member, first_with)) and (not is_live or step[0] == "failed" or step[1] > 1):
                        say(line)
                    if member["state"] == "failed":
                        steps = steps or outcome.next_step_lines(member)
                    if outcome.is_over(member):
                        stopped = follow.when_stopped(client, get_record(ask, member["id"]), say_once, until, contact)
                        into.bring(stopped)
                        contact.across_outages(partial(rows.add, stopped))
            record = changes.record
            if changes.is_over or (until is not None and time.monotonic() >= until):
                break
            has_started = any(record["counts"].get(state) for state in ("claimed", "running"))
            why: AnyRecord = {"id": id, "state": "pending", "why_pending": record.get("why_pending", "")}
            why["components"] = record.get("components", [])
            if "diagnosis" in record:
                why["diagnosis"] = record["diagnosis"]
            waits.update(why if why["why_pending"] and not has_started else record)
            if preparing := follow.preparing_member(ask, record):
                prepares.update(preparing)
            resumed.update(record)
            redraw(record)
            time.sleep(min(max(LOOK_SECONDS, IDLE_FACTOR * (time.monotonic() - began)), follow.BRIEF_SECONDS))
    for line in (outcome.sentence(record), *resumed.final_lines(record)) if changes.is_over else ():
        say(line)
    if changes.is_over and not into.has_brought:
        say("no files came back")
    for line in steps:
        say(line)
    return record


def _line(member: AnyRecord, first_with: dict[str, str]) -> str:
    """`first_with` has the first member that has failed with each error."""
    if member["state"] == "failed":
        first = first_with.setdefault(outcome.brief_cause(member), member["id"])
        if first != member["id"]:
            return f"{member['id']} failed with the same error as {first}"
    if outcome.is_over(member):
        return outcome.sentence(outcome.without_listed_exit_code(member))
    again = f" (attempt {member['attempt']})" if member["attempt"] > 1 else ""
    return f"{member['id']} is running on {member['worker']}{again}" if member["state"] == "running" else ""


def table(client: CliClient, id: str, limit: int | None = None) -> Shown:
    """The table of ``p2pctl results``. Raises CliError."""
    room = shutil.get_terminal_size((results.PIPE_COLUMNS, 0)).columns
    found = best_run.read_for_table(client, [id], sort=None, limit=limit, most=results.most_metrics(room))
    return results.table(best_run.with_short_ids(client, found), room, all_metrics=False)


@contextmanager
def _live_table(client: CliClient, id: str, *, enabled: bool) -> Iterator[Callable[[AnyRecord], None]]:
    if not enabled:
        yield lambda record: None
        return
    from rich.live import Live
    from rich.text import Text

    def redraw(record: AnyRecord) -> None:
        columns, height = shutil.get_terminal_size()
        lines = ["; ".join(filter(None, [outcome.counts(record), components.brief(record)]))]
        with suppress(CliError):  # the next round tries again
            runs = table(client, id, max(height - SPARE_LINES, 1))[0]
            assert isinstance(runs, terminal.Table)
            lines[:0] = terminal.aligned(runs, room=columns, coloured=terminal.colours(sys.stderr))
        live.update(Text.from_ansi("\n".join(lines)), refresh=True)

    quiet, client.quiet = client.quiet, True  # the progress bars of downloads would draw over the table
    try:
        with Live(console=terminal.console(sys.__stderr__ or sys.stderr), transient=True, auto_refresh=False) as live:
            yield redraw
    finally:
        client.quiet = quiet
