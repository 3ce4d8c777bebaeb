"""Tells an admin what still runs for a user who has lost access, and offers to stop it.

Everything goes to stderr, because scripts read the stdout of the commands that call this.
"""

from __future__ import annotations

import os
import shlex
import sys
from contextlib import suppress
from urllib.parse import quote, urlencode

import typer

from coordination.jobs.states import FINISHED
from coordination.wording import count
from p2p.cli.call import CommandResult, Invocation, JsonObject
from p2p.cli.client import CliClient
from p2p.cli.output import terminal
from p2p.system.errors import CliError

MOST_LISTED = 10  # jobs, and schedules
OF_FINISHED = "0."  # starts a cursor of /job_list that is past the unfinished jobs


def offer_to_stop(call: Invocation, user: str, *, may_ask: bool = True) -> int:
    """Returns the exit code, which is 0 unless a person chose to stop the work and some of it continues."""
    try:
        client = call.client()
        lines = [*_jobs(client, user), *_schedules(client, user)]
    except CliError as error:  # admins can end their own access
        terminal.say(f"cannot list the jobs and schedules of {user}, which continue: {error.sentence}")
    else:
        if not lines:
            return 0
        terminal.say(f"these jobs and schedules of {user} continue:")
        terminal.err("\n".join(f"  {terminal.plain(line)}" for line in lines))
        if may_ask and not call.as_json and _is_typed() and _agrees("Cancel the jobs, and pause the schedules?"):
            stopped = stop(client, user)
            terminal.show(stopped.shown)
            return stopped.code
    terminal.say(f"to stop them all: {_command(call, user)}")
    return 0


def stop(client: CliClient, user: str) -> CommandResult:
    response = client.post(f"/users/{quote(user, safe='')}/stop", {})
    jobs, schedules = count(response["cancelled"], "job"), count(len(response["paused"]), "schedule")
    left = [f"the schedule {name} is not paused: {why}" for name, why in response["not_paused"].items()]
    return CommandResult(response, [f"{jobs} of {user} cancelled, and {schedules} paused", *left], int(bool(left)))


def _jobs(client: CliClient, user: str) -> list[str]:
    rows: list[JsonObject] = []
    query: JsonObject = {"user": user, "limit": MOST_LISTED + 1}
    while len(rows) <= MOST_LISTED:
        page = client.get(f"/job_list?{urlencode(query)}")
        rows += [row for row in page["jobs"] if row["state"] not in FINISHED]
        if page["cursor"] is None or page["cursor"].startswith(OF_FINISHED):
            break
        query["cursor"] = page["cursor"]
    return _shortened([_job(row) for row in rows], f"more jobs: p2pctl jobs --user {user}")


def _job(row: JsonObject) -> str:
    what = "service" if row.get("service") else "array" if "counts" in row else "job"
    return f"{row['id']}  {row['state']:<7}  {what} {(row.get('name') or shlex.join(row['command']))[:60]}"


def _schedules(client: CliClient, user: str) -> list[str]:
    rows = [row for row in client.get("/schedules")["schedules"] if row["schedule"]["job"].get("user") == user]
    lines = [f"schedule {row['name']} ({row['schedule']['cron']})" for row in rows if row["next_due_at"]]
    return _shortened(lines, "more schedules: p2pctl jobs schedules list")


def _shortened(lines: list[str], more: str) -> list[str]:
    return lines if len(lines) <= MOST_LISTED else [*lines[:MOST_LISTED], more]


def _is_typed() -> bool:
    """Whether a person typed this command at a shell's prompt. A script may have the terminal too, and must not wait
    for an answer. Only an interactive shell gives each command a foreground process group of its own."""
    if sys.platform == "win32" or not all(map(terminal.is_terminal, (sys.stdin, sys.stdout, sys.stderr))):
        return False
    with suppress(OSError):
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpid() != os.getsid(0)  # `docker run -t` starts a session
    return False


def _agrees(question: str) -> bool:
    with suppress(typer.Abort):
        return typer.confirm(question, err=True)
    terminal.err("")
    return False


def _command(call: Invocation, user: str) -> str:
    """It has the options that chose the cluster, because another cluster may have a user of the same name."""
    given = {"--url": call.url, "--context": call.context, "--token-file": call.token_file}
    options = [f"{name}={value}" for name, value in given.items() if value]
    return shlex.join(["p2pctl", "cluster", "users", "stop", user, *options])
