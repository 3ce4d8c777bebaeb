"""``schedules``: recurring jobs."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote

import typer

from p2p.cli.call import Answer, Call, command, listing
from p2p.cli.client import Client
from p2p.cli.commands.submit import job_of
from p2p.cli.complete import a_kind, a_schedule
from p2p.cli.output import queue as show_queue
from p2p.errors import Usage

app = typer.Typer(help="Lists, puts and drops recurring jobs.")
Name = Annotated[str, typer.Argument(metavar="NAME", help="The schedule's name.", autocompletion=a_schedule)]


@listing(app)
def schedules(call: Call) -> Answer:
    """Lists the schedules: when each is due next, its last job, and why it made none."""
    return _list(call)


@command(app, "list")
def list_them(call: Call) -> Answer:
    """Lists the schedules: when each is due next, its last job, and why it made none."""
    return _list(call)


def _list(call: Call) -> Answer:
    response = call.client().read("/schedules")
    return Answer(response, show_queue.schedules(response, time.time()))


@command(app, "put")
def put(
    call: Call,
    name: Name,
    command: Annotated[list[str] | None, typer.Argument(metavar="-- COMMAND…", help="The command of its jobs.")] = None,
    cron: Annotated[
        str | None, typer.Option("--cron", metavar="CRON", help="Minute, hour, day of month, month, day of week.")
    ] = None,
    timezone: Annotated[str, typer.Option("--timezone", metavar="ZONE", help="Such as Europe/Berlin.")] = "UTC",
    kind: Annotated[
        str | None, typer.Option("--kind", metavar="KIND", help="The kind of its jobs.", autocompletion=a_kind)
    ] = None,
    file: Annotated[Path | None, typer.Option("--file", metavar="FILE", help="The whole job, in YAML or JSON.")] = None,
    overlap: Annotated[
        bool, typer.Option("--overlap", help="A run may begin while the one before is unfinished.")
    ] = False,
    catch_up: Annotated[
        bool, typer.Option("--catch-up/--no-catch-up", help="Missed runs are made up for by one.")
    ] = True,
    enabled: Annotated[bool, typer.Option("--enabled/--disabled", help="Whether it runs at all.")] = True,
    yes: Annotated[
        bool, typer.Option("--yes", help="Sends more than 1 GiB without asking, if its job has a working_dir.")
    ] = False,
) -> Answer:
    """Adds a schedule, or replaces the one of that name.

    For example: p2pctl schedules put nightly --cron '30 3 * * *' -- python report.py. Its jobs begin in their own
    folders unless the file gives them a cwd.
    """
    if cron is None:
        raise Usage("--cron is missing", "such as --cron '30 3 * * *': every night at half past three")
    client = call.client()
    job = _job(client, command or [], kind, file, yes=yes)
    body = {"name": name, "cron": cron, "timezone": timezone, "job": job}
    switches = {"overlap": overlap, "catch_up": catch_up, "enabled": enabled}
    response = client.post("/schedules", {**body, **switches})
    return Answer(response, show_queue.schedules({"schedules": [response]}, time.time()))


def _job(client: Client, command: list[str], kind: str | None, file: Path | None, *, yes: bool) -> dict[str, Any]:
    if file is None:
        if not command and kind is None:
            raise Usage("there is no command to schedule", "give one behind --, or --kind, or --file")
        return job_of({"kind": kind}, command)
    from p2p.cli import jobs_file, jobs_folders

    if command or kind:
        raise Usage("--file: goes with neither a command nor --kind")
    found = jobs_file.read(file)
    if len(found) != 1:
        raise Usage(f"--file: a schedule has one job; there are {len(found)} in {file}")
    return jobs_folders.send_folders(client, found, file, yes=yes)[0].body


@command(app, "drop")
def drop(call: Call, name: Name) -> Answer:
    """Drops a schedule; the jobs that it made stay."""
    response = call.client().delete(f"/schedules/{quote(name, safe='')}")
    return Answer(response, [f"{response['dropped']} is dropped"])
