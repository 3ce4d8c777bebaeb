"""``logs`` and ``wait``: show a job's output, and wait until it has ended."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Sequence
from typing import Annotated
from urllib.parse import quote

import typer

from coordination.http.connection import TRANSIENT
from coordination.jobs import outcome
from p2p.cli import log_lines, processes
from p2p.cli.call import Answer, Call, JsonObject, command
from p2p.cli.client import Client
from p2p.cli.commands.jobs import Id, Ids
from p2p.cli.follow import (
    Closed,
    Contact,
    Output,
    Part,
    Sink,
    Source,
    WaitNotice,
    get_with_retries,
    job_record,
    wait,
)
from p2p.cli.ids import full_id
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import terminal
from p2p.cli.sinks import both, documents, matching, of_array_member, of_members
from p2p.cli.units import InvalidValue, seconds
from p2p.errors import CliError, Failed, Usage

app = typer.Typer()
STREAMS = ("stdout", "stderr", "both")
MOST_MEMBERS = 64  # gang members shown at once: each takes two connections


class Interrupted(CliError):
    """A person pressed Ctrl-C while waiting for a job. The job runs on."""

    code = 130


def say(text: str) -> None:
    """Prints a message of p2pctl on stderr, beside the job's output."""
    terminal.err(f"p2pctl: {terminal.plain(text)}")


@command(app, "logs")
def logs(
    call: Call,
    id: Id,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Goes on until the job has ended, across its attempts.")
    ] = False,
    stream: Annotated[
        str, typer.Option("--stream", metavar="STREAM", help="Only one of them: stdout or stderr.")
    ] = "both",
    tail: Annotated[int | None, typer.Option("--tail", metavar="N", help="Begins with the last N lines.")] = None,
    offset: Annotated[
        int | None, typer.Option("--offset", metavar="BYTES", help="Begins behind so many bytes; needs --stream.")
    ] = None,
    limit: Annotated[
        int | None, typer.Option("--limit", metavar="BYTES", help="Ends after so many bytes; needs --stream.")
    ] = None,
    attempt: Annotated[
        int | None, typer.Option("--attempt", metavar="N", help="This attempt; without it the newest.")
    ] = None,
    member: Annotated[
        int | None, typer.Option("--member", "--rank", metavar="N", help="Of a gang: the member of this rank.")
    ] = None,
    node: Annotated[str | None, typer.Option("--node", metavar="NODE", help="Of a gang: the member there.")] = None,
    grep: Annotated[
        str | None,
        typer.Option("--grep", "-g", metavar="PATTERN", help="Only lines with this regular expression, in any case."),
    ] = None,
    stack: Annotated[
        bool, typer.Option("--stack", help="Where in its Python code it was before it was ended; see `p2pctl stack`.")
    ] = False,
    raw: Annotated[
        bool, typer.Option("--raw", help="Lets every byte through to the terminal, whatever it does there.")
    ] = False,
) -> Answer | None:
    """Prints what a job has written: its stdout to stdout, its stderr to stderr.

    Through any node, while it runs and after. Into a pipe or a file it comes byte for byte; on a terminal what could
    steer the terminal is left out, but for colours, unless --raw is given. With --json each line is a JSON document,
    with its stream. Without --follow stdout comes first, then stderr. With it the order ends when the job does, with 0
    however it ended: `p2pctl wait` tells that. When a connection breaks or a node is restarted, it goes on where it
    was.

    Of a gang every member's output comes line by line, with the member's rank before each; --member or --node shows one
    member's as it is, byte for byte. Of an array too, with the member's index; with --follow each member's as it ends.
    """
    pattern = _pattern(grep)
    if stream not in STREAMS:
        raise Usage("--stream: must be stdout, stderr or both")
    if stream == "both" and (offset is not None or limit is not None):
        raise Usage(f"--{'offset' if offset is not None else 'limit'}: needs --stream stdout or --stream stderr")
    client = call.client()
    if stack:
        kept = client.get(processes.stack_path(full_id(client, id), rank=member, attempt=attempt))
        return Answer(kept, processes.stack(kept))
    part = Part(attempt=attempt, tail=tail, offset=offset, limit=limit, rank=member, node=node)
    id = full_id(client, id, ask=(lambda path: get_with_retries(client, path, Contact(say))) if follow else None)
    # An offset in one log means nothing in another's.
    single_log = (part.rank, part.node, part.offset, part.limit) != (None,) * 4
    record = {} if single_log else _record(client, id, follow=follow)

    def wanted(found: dict[Source, Sink]) -> dict[Source, Sink]:
        found = {source: sink for source, sink in found.items() if stream in (source.stream, "both")}
        return found if pattern is None else matching(found, pattern)

    def of_member(index: int, width: int) -> dict[Source, Sink]:
        return wanted(documents((), index=index) if call.as_json else of_array_member(index, width, raw=raw))

    try:
        if "counts" in record:
            log_lines.show(client, record, part, of_member, say, follow=follow)
            return None
        ranks = _ranks(record, part, follow=follow)
        found = documents(ranks) if call.as_json else of_members(ranks, raw=raw) if ranks else both(raw=raw)
        output = Output(client, id, wanted(found), say, part)
        if follow:
            output.follow(strict=True)
        else:
            output.copy()
            if record.get("attempt") == 0:
                say(f"{id} has written nothing, for it has not begun: {show_jobs.why(record, time.time())}")
    except Closed:
        pass  # `p2pctl logs ID | head`
    return None


def _pattern(text: str | None) -> re.Pattern[bytes] | None:
    """Raises Usage."""
    try:
        return None if text is None else re.compile(os.fsencode(text), re.IGNORECASE)
    except re.error as error:
        raise Usage(f"--grep: {text!r} is no regular expression: {error}") from None


def _record(client: Client, id: str, *, follow: bool) -> JsonObject:
    """The job's record; empty if it cannot be had, because logs are shown without a leader too."""
    try:
        return job_record(client, id, Contact(say)) if follow else client.get(f"/jobs/{quote(id, safe='')}")
    except Failed as error:
        if error.status not in TRANSIENT:
            raise
        return {}


def _ranks(record: JsonObject, part: Part, *, follow: bool) -> list[int]:
    """The gang members whose logs are shown side by side. Empty for a single log, and for an older attempt, because it
    is no longer known where its members ran. Raises Usage."""
    count = record.get("nodes", 1)
    if count == 1 or part.attempt not in (None, record["attempt"]):
        return []
    if count > MOST_MEMBERS:
        id = record["id"]
        raise Usage(f"--member: is needed, for {id} is a gang of {count}", f"p2pctl logs {id} --member 0")
    return list(range(count)) if follow else [one["rank"] for one in record.get("members", ())]


@command(app, "wait")
def wait_for(
    call: Call,
    ids: Ids,
    within: Annotated[
        str | None,
        typer.Option("--within", metavar="TIME", help="Gives up after so long (5m, 1h30m), with exit code 124."),
    ] = None,
) -> Answer:
    """Waits until jobs or arrays have ended, and ends with the job's own exit code.

    0 completed; the job's own code if it failed with one; 128 + N if signal N ended it (143 is SIGTERM, which is what a
    time limit sends); 120 failed without a code, and an array of which members failed; 121 cancelled; 124 not within
    the time given. Of several the first, in the order given, that has not completed decides. Without a node that
    answers for two minutes it ends with 3: the jobs go on. Warnings about dropped results are printed, and do not
    change the exit code.
    """
    client, contact, given = call.client(), Contact(say), time_of("within", within)
    until = None if given is None else time.monotonic() + given
    known = [full_id(client, id, ask=lambda path: get_with_retries(client, path, contact, until)) for id in ids]
    return until_over(client, known, given)


def time_of(flag: str, text: str | None) -> float | None:
    """The flag's value in seconds. Raises Usage."""
    try:
        return None if text is None else seconds(text)
    except InvalidValue as error:
        raise Usage(f"--{flag}: {error}") from None


def until_over(client: Client, ids: Sequence[str], within: float | None = None) -> Answer:
    """Waits until all jobs have ended, `within` seconds at most. Raises Interrupted on Ctrl-C."""
    until = None if within is None else time.monotonic() + within
    contact = Contact(say)
    records = []
    try:
        with terminal.progress("waiting", total=len(ids)) as bar:
            for number, id in enumerate(ids):
                notice = WaitNotice(say)

                def on_record(record: JsonObject, notice: WaitNotice = notice) -> None:
                    bar.say(f"{record['id']}: {outcome.counts(record) if 'counts' in record else record['state']}")
                    notice.update(record)

                records.append(wait(client, id, contact, until=until, on_record=on_record))
                bar.done(number + 1)
    except KeyboardInterrupt:
        raise _interrupted(ids) from None
    late = [record["id"] for record in records if not outcome.is_over(record)]
    codes = [outcome.TOO_LATE if not outcome.is_over(record) else outcome.exit_code(record) for record in records]
    lines: list[str] = []
    for record in records:
        ended = outcome.is_over(record)
        lines.append(outcome.sentence(record) if ended else f"{record['id']} is still {record['state']}")
        lines += outcome.warning_lines(record)
    code = next((code for code in codes if code), 0)
    return Answer({"jobs": records, "unfinished": late, "exit_code": code}, lines, code)


def _interrupted(ids: Sequence[str]) -> Interrupted:
    some = " ".join(ids[:3]) + (" …" if len(ids) > 3 else "")
    goes = "the job goes on" if len(ids) == 1 else "the jobs go on"
    return Interrupted(f"interrupted; {goes}", f"to end: p2pctl cancel {some}; to wait again: p2pctl wait {some}")


def _sinks_of(record: JsonObject) -> dict[Source, Sink]:
    """Where the job's output goes while somebody waits for the job; of a gang, that of each member."""
    count = record.get("nodes", 1)
    if count > MOST_MEMBERS:
        say(f"{record['id']} is a gang of {count}: what its first {MOST_MEMBERS} members write is shown")
    ranks = range(min(count, MOST_MEMBERS))
    return both(ignore_closed=True) if count == 1 else of_members(ranks, ignore_closed=True)


def show_to_the_end(client: Client, id: str, within: float | None = None) -> Answer:
    """Shows a job's output until it has ended, `within` seconds at most, and then how it ended. Raises Interrupted on
    Ctrl-C."""
    until = None if within is None else time.monotonic() + within
    try:
        record = job_record(client, id, Contact(say), until)
        output = Output(client, id, _sinks_of(record), say, Part())
        record = output.follow(strict=False, until=until, record=record)
    except KeyboardInterrupt:
        raise _interrupted([id]) from None
    if not outcome.is_over(record):
        say(f"{id} is still {record['state']}")
        return Answer({"jobs": [record], "exit_code": outcome.TOO_LATE}, (), outcome.TOO_LATE)
    if record["state"] != "completed":
        say(outcome.sentence(record))
    for warning in outcome.warning_lines(record):
        say(warning)
    for files in show_jobs.files_left(record):
        say(f"{id} has left {files}")
    return Answer({"jobs": [record], "exit_code": outcome.exit_code(record)}, (), outcome.exit_code(record))
