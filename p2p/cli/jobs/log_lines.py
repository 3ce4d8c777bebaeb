"""Reads the output of all members of an array and the last lines of a job, and checks that a log is whole."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord
from coordination.wording import count, few, last_line
from p2p.cli.client import CliClient
from p2p.cli.follow import Contact, JobLogStream, JobOutput, LogSelection, Say, Sink, get_with_retries, job_record
from p2p.cli.jobs.pages import pages
from p2p.system.errors import CliError, CommandFailed

LOOK_SECONDS, LONGEST_SECONDS = 0.5, 10.0
_CONTROL_SEQUENCE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")
# Takes the index of a member and the width of the longest, and returns its sinks.
SinksOf = Callable[[int, int], Mapping[JobLogStream, Sink]]


def show(client: CliClient, array: AnyRecord, part: LogSelection, sinks_of: SinksOf, say: Say, *, follow: bool) -> None:
    """Write each member's output in index order, or with `follow`, as each member finishes. If a log is unavailable,
    write the others, without retrying, before raising an error."""
    contact, shown = Contact(say), set[int]()
    width = max(map(len, re.findall(r"\d+", array["array"].partition("%")[0])))  # 0-9,20-100:10%4
    missing: dict[int, CliError] = {}
    while True:
        began = time.monotonic()
        for index, member in sorted(_begun(client, array["id"], contact, only_over=follow).items()):
            if index in shown:
                continue
            shown.add(index)
            try:
                sinks = sinks_of(index, width)
                output = output_of(client, member, sinks, say, part)
                output.copy(0.0 if missing else None)
                check_whole(output, sinks)
            except CliError as error:
                if not any(error.sentence == earlier.sentence for earlier in missing.values()):
                    say(f"{member}: {error.sentence}")
                missing[index] = error
        if not follow or outcome.is_over(array):
            break
        time.sleep(min(max(LOOK_SECONDS, 3 * (time.monotonic() - began)), LONGEST_SECONDS))
        array = job_record(client, array["id"], contact)
    if missing:
        first = next(iter(missing.values()))
        first.sentence = f"the output of {count(len(missing), 'run')} is missing: {few(list(missing))}"
        raise first


def output_of(
    client: CliClient, job: str, sinks: Mapping[JobLogStream, Sink], say: Say, part: LogSelection
) -> JobOutput:
    """Without a tail, it reads all that the node has, and counts what is missing."""
    return JobOutput(client, job, sinks, say, part, exact=sinks if part.tail is None else ())


def check_whole(output: JobOutput, sources: Iterable[JobLogStream]) -> None:
    """Raises CommandFailed if the output lacks something that the user asked for."""
    if missing := output.missing(sources):
        raise CommandFailed(f"the log is incomplete: {missing}")


def last_lines(client: CliClient, job: str, say: Say) -> dict[str, str]:
    """The last line of a job's stdout and stderr, where immediately available."""
    found = {name: bytearray() for name in ("stdout", "stderr")}
    with suppress(CliError):
        sinks = {JobLogStream(name): text.extend for name, text in found.items()}
        JobOutput(client, job, sinks, say, LogSelection(tail=1)).copy(patience=0.0)
    return {name: line for name, text in found.items() if (line := last_line(text.decode(errors="replace")))}


def last_frame(line: str) -> str:
    """The latest state of a line that a progress bar redraws, without colours and cursor movements."""
    return last_line(_CONTROL_SEQUENCE.sub("", line).replace("\r", "\n"))


def _begun(client: CliClient, array: str, contact: Contact, *, only_over: bool) -> dict[int, str]:
    """The ids of the members that have had an attempt, by index."""
    found = {}
    for jobs, _ in pages(lambda path: get_with_retries(client, path, contact), {"array": array}, 0):
        for job in jobs:
            if job["attempt"] and (outcome.is_over(job) or not only_over):
                found[int(job["id"].partition(".")[2])] = job["id"]
    return found
