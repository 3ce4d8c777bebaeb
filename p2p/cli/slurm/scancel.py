"""``scancel``: cancel jobs, like the Slurm program."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Annotated, Any
from urllib.parse import quote

import typer

from coordination.wording import count
from p2p.cli import pages
from p2p.cli.call import Answer, Call, JsonObject, command
from p2p.cli.client import Client
from p2p.cli.complete import a_group, a_job
from p2p.cli.ids import full_id
from p2p.cli.output import terminal
from p2p.cli.slurm import queue_rows
from p2p.errors import Failed, Usage

app = typer.Typer()
FORBIDDEN, ENDED = 403, 409
UNFINISHED = "PD,CF,R"
People = list[str | None]  # users to filter by, where None is the caller; empty for all users
_RANGE = re.compile(r"(.+)_\[([^\]]+)\]")


def _option(names: str, metavar: str, help: str, complete: Any = None) -> Any:
    return typer.Option(*names.split(), metavar=metavar, help=help, autocompletion=complete)


User = Annotated[str | None, _option("--user -u", "USERS", "Only jobs of these users, separated by commas.")]
Me = Annotated[bool, typer.Option("--me", help="Only your own jobs.")]
Names = Annotated[str | None, _option("--name -n", "NAMES", "Only jobs with these names, separated by commas.")]
Partitions = Annotated[
    str | None, _option("--partition -p", "GROUPS", "Only jobs of these fair-share groups.", a_group)
]
States = Annotated[
    str | None, _option("--states --state -t", "STATES", "Only jobs in these states: R, PD, CF, CD, F, CA or all.")
]


@command(app, "scancel", context_settings={"help_option_names": ["--help"]})
def scancel(
    call: Call,
    jobs: Annotated[
        list[str] | None,
        typer.Argument(metavar="JOB…", help="Job numbers or ids; 12_3 is an array member.", autocompletion=a_job),
    ] = None,
    user: User = None,
    me: Me = False,
    name: Names = None,
    partition: Partitions = None,
    states: States = None,
) -> Answer:
    """Cancel jobs, arrays or array members, by number or by filter.

    Running jobs get SIGTERM, then SIGKILL after the grace period. Finished jobs are skipped. For a member, the
    jobs of other users are skipped and reported.
    """
    if not jobs and not me and not any((user, name, partition, states)):
        raise Usage("there is no job to cancel", "name one, or give --me, --user, --name, --partition or --state")
    client = call.client()
    ids = [full_id(client, one) for text in jobs or () for one in _members(text)]
    if me or any((user, name, partition, states)):
        found = _jobs(client, _states(states or UNFINISHED), _people(user, me=me), _words(name), _words(partition))
        own = [id for row in found for id in (_each(row) if states else [row["id"].partition(".")[0]])]
        ids = [id for id in dict.fromkeys(own) if not ids or id in ids]
    cancelled, denied = [], []
    for id in ids:
        try:
            if _cancel(client, id):
                cancelled.append(id)
        except Failed as error:
            if (error.status, error.field) != (FORBIDDEN, "id"):
                raise
            denied.append(error.sentence)
    if denied:
        terminal.err(terminal.plain(f"p2pctl: {count(len(denied), 'job')} not cancelled: {denied[0]}"))
    return Answer({"cancelled": cancelled}, code=Failed.code if denied and (jobs or user) else 0)


def _states(text: str) -> set[str]:
    try:
        return queue_rows.states_of(text)
    except ValueError as error:
        raise Usage(f"--states: {error}") from None


def _people(user: str | None, *, me: bool) -> People:
    return [*sorted(_words(user)), *([None] if me else [])]


def _words(text: str | None) -> set[str]:
    return {word.strip() for word in (text or "").split(",") if word.strip()}


def _jobs(client: Client, states: set[str], users: People, names: set[str], groups: set[str]) -> list[JsonObject]:
    """The matching jobs, grouped into rows by `queue_rows`."""

    def is_wanted(row: JsonObject) -> bool:
        wanted = ((names, "name"), (groups, "group"))
        return all(not allowed or row.get(field) in allowed for allowed, field in wanted)

    waits = [state for state in queue_rows.NOT_STARTED if state in states]
    arrays = {
        row["id"]: row for row in _listed(client, waits, users, pages.FOR_PEOPLE) if "counts" in row and is_wanted(row)
    }
    return queue_rows.together(filter(is_wanted, _listed(client, sorted(states), users, pages.JOBS)), arrays)


def _listed(client: Client, states: Iterable[str], users: People, path: str) -> Iterator[JsonObject]:
    for state in states:
        if users:
            found = (row for user in users for row in pages.of_user(client.read, {"state": state}, user, path=path))
            yield from {row["id"]: row for row in found}.values()  # the caller may also be one of the named users
        else:
            for page, _ in pages.pages(client.read, {"state": state}, 0, path=path):
                yield from page


def _members(text: str) -> list[str]:
    """``12_[1-3]`` -> ``["12_1", "12_2", "12_3"]``; any other text is one job."""
    match = _RANGE.fullmatch(text)
    if match is None:
        return [text]
    from coordination.jobs.indexes import parse

    try:
        return [f"{match[1]}_{index}" for span in parse(match[2]).spans for index in span]
    except ValueError as error:
        raise Usage(f"{text[:40]!r}: {error}") from None


def _each(row: JsonObject) -> list[str]:
    """The ids of the jobs that share a row."""
    array = row["id"].partition(".")[0]
    return [f"{array}.{index}" for index in row["indexes"]] if "indexes" in row else [row["id"]]


def _cancel(client: Client, id: str) -> bool:
    """Cancel a job. Return False if it had already finished."""
    try:
        client.post_once(f"/jobs/{quote(id, safe='')}/cancel", {"reason": "scancel"})
    except Failed as error:
        if error.status != ENDED:
            raise
        return False
    return True
