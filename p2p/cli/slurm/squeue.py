"""``squeue`` and ``sinfo``: list jobs and nodes, like the Slurm programs."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from typing import Annotated, Any

import typer

from p2p.cli import pages
from p2p.cli.call import Answer, Call, JsonObject, command
from p2p.cli.client import Client
from p2p.cli.complete import a_group, a_job
from p2p.cli.ids import full_id
from p2p.cli.slurm import queue_rows
from p2p.errors import Usage

app = typer.Typer()
WITH_H = {"help_option_names": ["--help"]}  # in these commands -h is --noheader
UNFINISHED = "PD,CF,R"
People = list[str | None]  # users to filter by, where None is the caller; empty for all users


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
NoHeader = Annotated[bool, typer.Option("--noheader", "-h", help="Omit the header line.")]


@command(app, "squeue", context_settings=WITH_H)
def squeue(
    call: Call,
    jobs: Annotated[str | None, _option("--jobs --job -j", "JOBS", "Only these jobs and arrays.", a_job)] = None,
    user: User = None,
    me: Me = False,
    name: Names = None,
    partition: Partitions = None,
    states: States = None,
    noheader: NoHeader = False,
    long: Annotated[bool, typer.Option("--long", "-l", help="Also show time limits.")] = False,
    format: Annotated[
        str | None,
        _option("--format -o", "FORMAT", "Output format, using %i %j %P %u %t %T %M %l %D %C %m %b %N %r %R."),
    ] = None,
) -> Answer:
    """List unfinished jobs in the format of Slurm's squeue.

    Array members that have not started share a row. `p2pctl jobs` shows more details.
    """
    wanted = _states(states or UNFINISHED)
    client = call.client()
    ids = {full_id(client, one.strip()) for one in (jobs or "").split(",") if one.strip()}
    rows = _jobs(client, wanted, _people(user, me=me), _words(name), _words(partition))
    if jobs is not None:
        rows = [row for row in rows if row["id"] in ids or row["id"].partition(".")[0] in ids]
    format = format or (queue_rows.LONG if long else queue_rows.JOBS)
    return Answer({"jobs": rows}, queue_rows.jobs(format, rows, time.time(), headed=not noheader))


@command(app, "sinfo", context_settings=WITH_H)
def sinfo(
    call: Call,
    each: Annotated[bool, typer.Option("--Node", "-N", help="Print one row per node.")] = False,
    noheader: NoHeader = False,
) -> Answer:
    """List nodes by state in the format of Slurm's sinfo.

    There is one partition, because every group may use all nodes. `p2pctl nodes` shows each node's resources.
    """
    response = call.client().get("/nodes")
    return Answer(response, queue_rows.nodes(response["nodes"], each=each, headed=not noheader))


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
