"""Commands for the whole queue, such as ``stats``, ``stuck`` and ``failures``, and the bulk forms of ``retry``,
``release`` and ``cancel``."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Annotated, Any
from urllib.parse import urlencode

import typer

from coordination.jobs.names import shortened_list
from coordination.wording import count
from p2p.cli import owner_options
from p2p.cli.call import CommandResult, Invocation, JsonObject, command, flag, option
from p2p.cli.complete import a_job, a_node
from p2p.cli.ids import full_id
from p2p.cli.jobs.selection import Group, Kind
from p2p.cli.output import failures as show_failures
from p2p.cli.output import queue as show_queue
from p2p.cli.output import terminal
from p2p.cli.owner_options import Mine, User
from p2p.system.errors import CliError, Usage

app = typer.Typer()
HOUR = 3_600.0

Array = Annotated[str | None, option("--array", "ID", "Only runs of this array.", a_job)]
MaxAge = Annotated[float | None, option("--max-age", "HOURS", "Only jobs that failed within this many hours.")]
Limit = Annotated[int | None, option("--limit", "N", "Maximum number of jobs, newest first.")]
IncludeRunning = Annotated[bool, flag("--include-running", "Also cancel jobs that are in progress.")]
Yes = Annotated[bool, flag("--yes -y", "Do not ask for confirmation.")]


def is_bulk(flag: str, given: bool, ids: list[str] | None, **options: object) -> bool:
    """Whether a command acts on all jobs that `flag` selects, and not on `ids`. `options` are the values of the
    options that only the bulk form takes. Raises Usage."""
    if given and ids:
        raise Usage(f"{flag}: cannot be combined with ids", "nothing was changed")
    used = [name for name, value in options.items() if value is not None and value is not False]
    if used and not given:
        raise Usage(f"--{used[0].replace('_', '-')}: requires {flag}", "nothing was changed")
    if not given and not ids:
        raise Usage("ID… is missing", f"name the jobs, or use {flag}")
    return given


@command(app, "stats")
def stats(call: Invocation) -> CommandResult:
    """Show the number of queued, running and finished jobs by kind (job template), and the health of the queue."""
    response = call.client().get("/work_queue_status")
    return CommandResult(response, show_queue.stats(response))


@command(app, "stuck")
def stuck(
    call: Invocation,
    threshold: Annotated[
        float | None, option("--threshold", "SECONDS", "Only jobs in progress for at least this many seconds.")
    ] = None,
) -> CommandResult:
    """List jobs in progress that show no activity, with the reason for each."""
    query = f"?threshold_seconds={threshold:g}" if threshold is not None else ""
    client = call.client()
    response = client.get(f"/work_queue/stuck{query}")
    shown = show_queue.stuck(response)
    if not call.as_json:
        with suppress(CliError):  # the list of stuck jobs is complete without it
            shown += show_queue.may_be_hung(client.get("/jobs?state=running&limit=1000"))
    return CommandResult(response, shown)


@command(app, "failures")
def failures(
    call: Invocation,
    node: Annotated[
        str | None, option("--node", "NODE", "List the attempts that failed on this node in the last day.", a_node)
    ] = None,
    limit: Annotated[int, option("--limit", "N", "Maximum number of rows.")] = 20,
) -> CommandResult:
    """List the most recent failed jobs with their errors, and count failed attempts by node.

    The counts include attempts of jobs that succeeded later. With --node, list the failed attempts of that node.
    """
    client = call.client()
    if node is not None:
        found = client.read(f"/work_queue/failed_attempts?{urlencode({'node': node, 'limit': limit})}")
        return CommandResult(found, show_failures.of_node(node, found, time.time()))
    response = client.read(f"/work_queue/failures?limit={limit}")
    attempts = client.read("/work_queue/failed_attempts?limit=1")
    shown = [*show_queue.failures(response, time.time()), *show_failures.by_node(attempts)]
    return CommandResult({**response, "nodes": attempts["nodes"]}, shown)


def retry_failed(
    call: Invocation,
    kind: Kind = None,
    group: Group = None,
    array: Array = None,
    user: User = None,
    mine: Mine = False,
    max_age: MaxAge = None,
    limit: Limit = None,
) -> CommandResult:
    """Requeue failed jobs with a full set of attempts, and print how many were requeued."""
    client = call.client()
    array = full_id(client, array, changes=True) if array is not None else None
    wanted = {"kind": kind, "group": group, "array": array, "max_age_hours": max_age, "limit": limit}
    body = {name: value for name, value in wanted.items() if value is not None}
    response = client.post("/work_queue/retry_failed", body | owner_options.as_fields(user, mine))
    line = f"{count(response['retried'], 'job')}{_whose(response)} requeued"
    return CommandResult(response, [line, *map(terminal.plain, revived_lines(response))])


def revived_lines(response: Mapping[str, Any]) -> list[str]:
    """Names the steps that a retry has revived."""
    revived = response.get("revived")
    return [f"requeued {count(len(revived), 'cancelled step')} too: {shortened_list(revived)}"] if revived else []


def release_stuck(call: Invocation, threshold: float) -> CommandResult:
    """Requeue jobs in progress that show no activity. This does not use up an attempt."""
    response = call.client().post("/work_queue/release_stuck", {"threshold_seconds": threshold})
    return CommandResult(
        response,
        [f"{count(response['released'], 'stuck job')} put back into the queue", *map(terminal.plain, response["ids"])],
    )


@command(app, "purge-failed")
def purge_failed(
    call: Invocation,
    max_age: Annotated[
        float, option("--max-age", "HOURS", "Only jobs that failed more than this many hours ago.")
    ] = 24.0,
) -> CommandResult:
    """Permanently delete the records of old failed jobs."""
    response = call.client().post("/work_queue/purge_failed", {"max_age_hours": max_age})
    pinned = f"; {count(response['pinned'], 'pinned job')} kept" if response.get("pinned") else ""
    return CommandResult(response, [f"{count(response['purged'], 'failed job')} forgotten{pinned}"])


@command(app, "clear-inactive-workers")
def clear_inactive_workers(
    call: Invocation,
    threshold: Annotated[float, option("--threshold", "SECONDS", "Seconds without a heartbeat.")] = 300.0,
) -> CommandResult:
    """Remove workers that have stopped sending heartbeats, and requeue their jobs."""
    response = call.client().post("/work_queue/clear_inactive_workers", {"threshold_seconds": threshold})
    return CommandResult(response, [f"{count(response['cleared'], 'silent worker')} forgotten"])


def clear(
    call: Invocation, include_running: IncludeRunning = False, user: User = None, mine: Mine = False, yes: Yes = False
) -> CommandResult:
    """Cancel all jobs that have not started, after asking for confirmation."""
    client, owner = call.client(), owner_options.as_fields(user, mine)
    if owner and not yes:
        whose = "your jobs" if mine else f"jobs of {terminal.plain(user)}"
        confirm(f"Cancel all {whose} that have not {'finished' if include_running else 'started'}?")
    elif not yes:
        confirm(_clear_question(client.get("/work_queue_status"), include_running))
    response = client.post("/work_queue/clear", {"include_running": include_running, **owner})
    return CommandResult(response, [f"{count(response['cleared'], 'job')}{_whose(response)} cancelled"])


def _whose(response: JsonObject) -> str:
    """Tells a member that the jobs of other users were not considered."""
    return f" of {response['user']}" if "user" in response else ""


def _clear_question(response: JsonObject, include_running: bool) -> str:
    waiting = response["pending"] + response["waiting"] + response.get("array_members_to_come", 0)
    running = f", and {response['in_progress']} in progress" if include_running else ""
    return f"Cancel {count(waiting, 'job')} not started yet{running}?"


def confirm(question: str) -> None:
    """Ask the user for confirmation. Raises Abort if declined, and Usage without a terminal."""
    if not (terminal.is_terminal(sys.stdin) and terminal.is_terminal(sys.stderr)):
        raise Usage("--yes: required when there is no terminal to ask for confirmation", "nothing was changed")
    typer.confirm(question, abort=True, err=True)


@command(app, "populate")
def populate(
    call: Invocation,
    force: Annotated[
        bool, flag("--force", "Run even if automatic filling of the queue is disabled or not due.")
    ] = False,
) -> CommandResult:
    """Fill the queue to its targets now, and print how many jobs were added.

    This does not read jobs.yaml again. After an edit, use `p2pctl jobs apply`.
    """
    response = call.client().post("/populator/populate", {"force": force})
    return CommandResult(response, [f"{count(response['added'], 'job')} added"])


@command(app, "populator")
def populator(call: Invocation) -> CommandResult:
    """Show the status of the populator, which fills the queue: its last run, and why it skips any job template."""
    response = call.client().get("/populator")
    return CommandResult(
        response,
        show_queue.populator(response, time.time()),
        int(not response["is_healthy"] and response["details"]["enabled"]),
    )


@command(app, "workers")
def workers(call: Invocation) -> CommandResult:
    """List the nodes that have requested work, with their numbers of running and finished jobs."""
    response = call.client().get("/work_assignment_status")
    return CommandResult(response, show_queue.workers(response, time.time()))
