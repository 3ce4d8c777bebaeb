"""``schedules``: recurring jobs."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote

import typer

from p2p.cli.call import CommandResult, Invocation, argument, command, flag, listing, option, warn
from p2p.cli.client import CliClient
from p2p.cli.complete import a_kind, a_schedule
from p2p.cli.output import queue as show_queue
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.cli.submit.job_body import job_of
from p2p.jobfile import job_flags, job_start
from p2p.system.errors import Usage

app = typer.Typer(help="Manage recurring jobs.")
Name = Annotated[str, argument("NAME", "Name of the schedule.", a_schedule)]


@listing(app)
@command(app, "list")
def schedules(call: Invocation) -> CommandResult:
    """List schedules with their next run, their last job, and the reason if a run was skipped."""
    response = call.client().read("/schedules")
    return CommandResult(response, show_queue.schedules(response))


@command(app, "put")
def put(
    call: Invocation,
    name: Name,
    command: Annotated[list[str] | None, argument("-- COMMAND…", "Command to run, in an empty folder.")] = None,
    cron: Annotated[
        str | None, option("--cron", "CRON", "Cron expression: minute, hour, day of month, month, day of week.")
    ] = None,
    timezone: Annotated[str, option("--timezone", "ZONE", "Time zone, such as Europe/Berlin.")] = "UTC",
    kind: Annotated[str | None, option("--kind", "KIND", "Job template from config/jobs.yaml.", a_kind)] = None,
    secret: Annotated[
        list[str] | None, option("--secret", "[VARIABLE=]NAME", "Secret to pass in the environment. Repeatable.")
    ] = None,
    file: Annotated[Path | None, option("--file", "FILE", "YAML or JSON file that defines the job.")] = None,
    overlap: Annotated[bool, flag("--overlap", "Allow a run to start before the previous one has finished.")] = False,
    catch_up: Annotated[
        bool, flag("--catch-up/--no-catch-up", "Whether to submit one run in place of missed runs.")
    ] = True,
    enabled: Annotated[bool, flag("--enabled/--disabled", "Whether the schedule submits jobs.")] = True,
    yes: Annotated[bool, flag("--yes", "Upload a working_dir larger than 1 GiB without confirmation.")] = False,
) -> CommandResult:
    """Create or replace a schedule.

    Example: p2pctl jobs schedules put nightly --cron '30 3 * * *' --file nightly.yaml. A job starts in an empty
    folder, and nothing is uploaded, unless its job file or kind sets working_dir or cwd.
    """
    if cron is None:
        raise Usage("--cron is missing", "for example, --cron '30 3 * * *' runs every night at 03:30")
    client = call.client()
    job = _job(client, command or [], kind, secret, file, yes=yes)
    body = {"name": name, "cron": cron, "timezone": timezone, "job": job}
    switches = {"overlap": overlap, "catch_up": catch_up, "enabled": enabled}
    response = client.post("/schedules", {**body, **switches})
    for warning in response.get("warnings", ()):
        warn(terminal.plain(warning))
    return CommandResult(response, show_queue.schedules({"schedules": [response]}))


def _job(
    client: CliClient, command: list[str], kind: str | None, secret: list[str] | None, file: Path | None, *, yes: bool
) -> dict[str, Any]:
    if file is None:
        if not command and kind is None:
            raise Usage("there is no command to schedule", "specify one after --, or use --kind or --file")
        job = job_of(job_flags.of_flags({"kind": kind, "secret": secret}, say).fields, command)
        if missing := job_start.missing_file([job], Path()):
            raise Usage(
                f"a scheduled command starts in an empty folder, without {missing}",
                "to upload this folder, write the command and `working-dir: .` into a job file for --file",
            )
        return job
    from p2p.cli.submit import jobs_file
    from p2p.jobfile import reader

    if command or kind or secret:
        raise Usage("--file: cannot be combined with a command, --kind or --secret")
    found = reader.read(file, note=say)
    if any("component" in job.body for job in found):
        raise Usage(f"--file: a schedule cannot submit a job with components, which {file} has")
    if len(found) != 1:
        raise Usage(f"--file: a schedule has one job; there are {len(found)} in {file}")
    return jobs_file.send_folders(client, found, file, yes=yes)[0].body


@command(app, "drop")
def drop(call: Invocation, name: Name) -> CommandResult:
    """Delete a schedule. The jobs that it submitted are kept."""
    response = call.client().delete(f"/schedules/{quote(name, safe='')}")
    return CommandResult(response, [f"{response['dropped']} is dropped"])
