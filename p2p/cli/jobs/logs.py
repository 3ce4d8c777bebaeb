"""``logs`` and ``wait``: show a job's output, and wait for jobs to finish."""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Sequence
from functools import partial
from typing import Annotated

from coordination import causes
from coordination.http.connection import TRANSIENT
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, get_record
from p2p.cli.call import CommandResult, Invocation, flag, option
from p2p.cli.client import CliClient
from p2p.cli.follow import (
    Closed,
    Contact,
    JobLogStream,
    JobOutput,
    LaterJobs,
    LogSelection,
    Sink,
    WaitNotice,
    WarningNotice,
    get_with_retries,
    job_record,
    wait,
)
from p2p.cli.ids import connections_to_read, full_id, id_to_read
from p2p.cli.job_numbers import numbering, shown_id
from p2p.cli.jobs import log_lines, processes
from p2p.cli.jobs.selection import Id, Ids
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.cli.sinks import both, documents, matching, of_array_member, of_members
from p2p.system.errors import CliError, CommandFailed, Usage
from p2p.system.units import time_of

STREAMS = ("stdout", "stderr", "both")
MOST_MEMBERS = 64  # gang members shown together: each takes two connections


class WaitInterrupted(CliError):
    """The user pressed Ctrl-C while waiting for a job. The job keeps running."""

    code = 130


def logs(
    call: Invocation,
    id: Id,
    follow: Annotated[bool, flag("--follow -f", "Stream the output, across retries, until the job finishes.")] = False,
    stream: Annotated[str, option("--stream", "STREAM", "Stream to print: stdout, stderr or both.")] = "both",
    tail: Annotated[int | None, option("--tail", "N", "Start with the last N lines.")] = None,
    offset: Annotated[int | None, option("--offset", "BYTES", "Number of bytes to skip. Requires --stream.")] = None,
    limit: Annotated[
        int | None, option("--limit", "BYTES", "Maximum number of bytes to print. Requires --stream.")
    ] = None,
    attempt: Annotated[
        int | None, option("--attempt", "N", "Attempt whose output to print (default: the latest).")
    ] = None,
    member: Annotated[int | None, option("--rank", "N", "Rank, for a multi-node job.")] = None,
    node: Annotated[str | None, option("--node", "NODE", "Node of one rank, for a multi-node job.")] = None,
    grep: Annotated[
        str | None,
        option("--grep -g", "PATTERN", "Print only lines that match this regular expression, ignoring case."),
    ] = None,
    stack: Annotated[
        bool, flag("--stack", "Print the saved Python stack trace instead; see `p2pctl jobs stack`.")
    ] = False,
    raw: Annotated[bool, flag("--raw", "Pass control characters through to the terminal unfiltered.")] = False,
) -> CommandResult | None:
    """Print a job's stdout to stdout and its stderr to stderr.

    Works through any node, while the job runs and afterwards. Output to a pipe or file is unchanged. On a terminal,
    control sequences other than colours are removed unless --raw is given. With --json, each line is a JSON document
    that names its stream.

    Without --follow, stdout is printed first, then stderr. With --follow, the command resumes after a lost connection
    or a node restart, and exits when the job finishes. Use `p2pctl wait` to get the job's exit code.

    The exit code is 1 if the log is incomplete, as when the limit on logs has dropped its beginning. The rest is
    still printed. Use --tail to ask for the end only.

    For a multi-node job (gang), each line is prefixed with its rank. --rank or --node prints one rank's
    output unchanged. For an array, lines are prefixed with the index, and --follow prints each run's output when
    that run finishes.
    """
    pattern = _pattern(grep)
    if stream not in STREAMS:
        raise Usage("--stream: must be stdout, stderr or both")
    if stream == "both" and (offset is not None or limit is not None):
        raise Usage(f"--{'offset' if offset is not None else 'limit'}: needs --stream stdout or --stream stderr")
    client = call.client()
    if stack:
        kept = client.get(processes.stack_path(full_id(client, id), rank=member, attempt=attempt))
        return CommandResult(kept, processes.stack(kept))
    part = LogSelection(attempt=attempt, tail=tail, offset=offset, limit=limit, rank=member, node=node)
    client.open_ahead(max(connections_to_read(id), 2 if stream == "both" else 1))
    id = id_to_read(client, id, partial(get_with_retries, client, contact=Contact(say)) if follow else client.get)
    # An offset in one log means nothing in another's.
    single_log = (part.rank, part.node, part.offset, part.limit) != (None,) * 4
    record = {} if single_log else _record(client, id, follow=follow)

    numbered = numbering(client.get, record) if record else numbering(client.get)

    def note(text: str) -> None:
        say(numbered(text))

    def wanted(found: dict[JobLogStream, Sink]) -> dict[JobLogStream, Sink]:
        found = {source: sink for source, sink in found.items() if stream in (source.stream, "both")}
        return found if pattern is None else matching(found, pattern)

    def of_member(index: int, width: int) -> dict[JobLogStream, Sink]:
        return wanted(documents((), index=index) if call.as_json else of_array_member(index, width, raw=raw))

    try:
        if "counts" in record:
            log_lines.show(client, record, part, of_member, note, follow=follow)
            return None
        ranks = _ranks(record, part, follow=follow)
        found = documents(ranks) if call.as_json else of_members(ranks, raw=raw) if ranks else both(raw=raw)
        sinks = wanted(found)
        output = log_lines.output_of(client, id, sinks, note, part)
        if follow:
            if (ended := output.follow(strict=True, record=record))["state"] == "failed" and attempt is None:
                say(outcome.sentence(ended))
        else:
            output.copy()
            if record.get("attempt") == 0:
                note(f"{id} has no output because it has not started: {show_jobs.why(record, time.time())}")
            elif terminal.is_terminal(sys.stderr):
                _name_attempt(record, attempt)
        log_lines.check_whole(output, sinks)
    except Closed:
        pass  # `p2pctl logs ID | head`
    return None


def _name_attempt(record: AnyRecord, requested: int | None) -> None:
    attempt = requested or record.get("attempt", 1)
    if cause := causes.ended_before_start(record, attempt):
        say(f"attempt {attempt} ended before its program started: {causes.in_words(cause)}")
    if requested is None and attempt > 1:
        say(f"this was attempt {attempt}; for an earlier one, add --attempt N")


def _pattern(text: str | None) -> re.Pattern[bytes] | None:
    """Raises Usage."""
    try:
        return None if text is None else re.compile(os.fsencode(text), re.IGNORECASE)
    except re.error as error:
        raise Usage(f"--grep: {text!r} is not a valid regular expression: {error}") from None


def _record(client: CliClient, id: str, *, follow: bool) -> AnyRecord:
    """The job's record, or an empty dict if it is unavailable. Logs can be read without a leader."""
    try:
        return job_record(client, id, Contact(say)) if follow else get_record(client.get, id)
    except CommandFailed as error:
        if error.status not in TRANSIENT:
            raise
        return {}


def _ranks(record: AnyRecord, part: LogSelection, *, follow: bool) -> list[int]:
    """The gang members whose logs are interleaved. Empty for a single log, and for an earlier attempt, whose nodes are
    unknown. Raises Usage."""
    count = record.get("nodes", 1)
    if count == 1 or part.attempt not in (None, record["attempt"]):
        return []
    if count > MOST_MEMBERS:
        id = record["id"]
        raise Usage(f"--rank: required, because {id} is a gang of {count}", f"p2pctl logs {id} --rank 0")
    return list(range(count)) if follow else [member["rank"] for member in record.get("members", ())]


def wait_for(
    call: Invocation,
    ids: Ids,
    within: Annotated[
        str | None, option("--within", "TIME", "Maximum time to wait (5m, 1h30m) before exiting with 124.")
    ] = None,
) -> CommandResult:
    """Wait for jobs or arrays to finish, and return the job's exit code.

    The exit code is 0 if the job completed, its own code if it failed with one, and 128 + N if signal N killed it (143
    is SIGTERM, which a time limit sends). It is 120 for a failure without a code or an array with failed runs, 121
    for a cancelled job, and 124 if --within expires. With several jobs, the first one listed that did not complete
    determines the code.

    If no node responds for two minutes, the command exits with 3 and the jobs keep running. Warnings about dropped
    results are printed but do not change the exit code.
    """
    client, contact, given = call.client(), Contact(say), time_of("within", within)
    until = None if given is None else time.monotonic() + given
    known = [full_id(client, id, ask=lambda path: get_with_retries(client, path, contact, until)) for id in ids]
    return until_over(client, known, given)


def until_over(client: CliClient, ids: Sequence[str], within: float | None = None) -> CommandResult:
    """Wait at most `within` seconds for all jobs to finish. Raises Interrupted on Ctrl-C."""
    until = None if within is None else time.monotonic() + within
    contact, resumed = Contact(say), WarningNotice(say)
    later = LaterJobs(client, ids, resumed.update)
    records = []
    try:
        with terminal.progress("waiting", total=len(ids)) as bar:
            for number, id in enumerate(ids):
                notice = WaitNotice(say)

                def on_record(record: AnyRecord, notice: WaitNotice = notice) -> None:
                    bar.say(f"{record['id']}: {outcome.counts(record) if 'counts' in record else record['state']}")
                    notice.update(record)
                    resumed.update(record)
                    later.look(record["id"])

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
        lines += [f"{record['id']}: {choice}" for choice in outcome.choices(record)]
        lines += outcome.warning_lines(record)
    advised = [record for record in records if record.get("next_step")][:1]
    steps = [f"{job['id']}: {line}" for job in advised for line in outcome.next_step_lines(job)]
    if terminal.is_terminal(sys.stdout):
        lines += steps
    else:  # scripts read the lines
        for step in steps:
            say(step)
    failed = [shown_id(record) for record in records if record.get("counts", {}).get("failed")]
    if failed:
        others = f" (also for {len(failed) - 1:,} more)" if failed[1:] else ""
        say(f"to see the errors of the failed runs: p2pctl why {failed[0]}{others}")
    code, shown = next((code for code in codes if code), 0), list(map(numbering(client.get, *records), lines))
    return CommandResult({"jobs": records, "unfinished": late, "exit_code": code}, shown, code)


def _interrupted(ids: Sequence[str]) -> WaitInterrupted:
    some = " ".join(ids[:3]) + (" …" if len(ids) > 3 else "")
    goes = "the job continues" if len(ids) == 1 else "the jobs continue"
    return WaitInterrupted(
        f"interrupted; {goes}", f"to cancel: p2pctl cancel {some}; to wait again: p2pctl wait {some}"
    )


def sinks_of(record: AnyRecord) -> dict[JobLogStream, Sink]:
    """The destinations of a job's output, or of each gang member's, while the command waits."""
    count = 1 if record.get("slurm") else record.get("nodes", 1)  # srun collects all output on the first node
    if count > MOST_MEMBERS:
        say(f"{record['id']} is a gang of {count}: showing the output of its first {MOST_MEMBERS} ranks")
    ranks = range(min(count, MOST_MEMBERS))
    return both(ignore_closed=True) if count == 1 else of_members(ranks, ignore_closed=True)


def show_to_the_end(client: CliClient, id: str, within: float | None = None) -> CommandResult:
    """Stream a job's output for at most `within` seconds, then report its result. Raises Interrupted on Ctrl-C."""
    until = None if within is None else time.monotonic() + within
    try:
        record = job_record(client, id, Contact(say), until)
        sinks = sinks_of(record)
        data = [source for source in sinks if source.stream == "stdout" and terminal.is_redirected()]
        output = JobOutput(client, id, sinks, say, LogSelection(), exact=data)
        record = output.follow(strict=False, until=until, record=record)
    except KeyboardInterrupt:
        raise _interrupted([id]) from None
    if not outcome.is_over(record):
        say(f"{id} is still {record['state']}")
        return CommandResult({"jobs": [record], "exit_code": outcome.TOO_LATE}, (), outcome.TOO_LATE)
    if record["state"] != "completed" or record.get("stopped_early"):
        say(outcome.sentence(record))
    for choice in outcome.choices(record):
        say(choice)
    for line in (*output.warnings.final_lines(record), *outcome.next_step_lines(record)):
        say(line)
    for files in show_jobs.files_left(record):
        say(f"{id} has left {files}")
    if missing := output.missing(data):
        say(f"standard output is incomplete: {missing}")
    code = outcome.exit_code(record) or int(bool(missing))
    return CommandResult({"jobs": [record], "exit_code": code}, (), code)
