"""``confinement``: whether members' jobs are confined, and where they may run unconfined."""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated

import typer

from coordination import confinement_gaps
from coordination.jobs.names import shortened_list
from coordination.wording import count
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, listing
from p2p.cli.client import CliClient
from p2p.cli.output.terminal import Table, plain
from p2p.system.errors import CliError, CommandFailed

app = typer.Typer(
    help="Show or set whether members' jobs are confined.\n\n"
    "With --json, an admin also gets the names of each node's variables that confined jobs do not inherit."
)

COMMAND = "p2pctl cluster confinement"
MOST_JOBS = 20
Name = Annotated[str, argument("NAME", "Name of a node or a pool.")]


@listing(app)
def confinement(call: Invocation) -> CommandResult:
    """Show whether members' jobs are confined, and which nodes can confine them."""
    answer = _request(call, None)
    if call.as_json:
        with suppress(CommandFailed):  # the caller is no admin
            answer.data["withheld_variables"] = call.client().get("/withheld-variables")
    return answer


@command(app, "on")
def on(call: Invocation) -> CommandResult:
    """Confine members' jobs and untrusted code, and give new pools and invites a worker's credential.

    This is the default. Running attempts, and existing pools and machines, stay as they are.
    """
    return _request(call, {"enabled": True})


@command(app, "off")
def off(call: Invocation) -> CommandResult:
    """Stop confining jobs. Any member can then read the cluster token and become an admin."""
    return _request(call, {"enabled": False})


@command(app, "allow")
def allow(call: Invocation, name: Name) -> CommandResult:
    """Let a node, or the machines of a pool, run members' jobs and untrusted code even if it cannot hold them.

    Such a job can read everything that the node can, including its token and the secrets of other jobs there.
    """
    return _request(call, {"allow": name})


@command(app, "disallow")
def disallow(call: Invocation, name: Name) -> CommandResult:
    """Undo `allow` for a node or a pool. Running attempts continue."""
    return _request(call, {"disallow": name})


def about_member(client: CliClient, name: str) -> list[str]:
    """Whether the jobs of a member are confined. Empty if the cluster does not say."""
    try:
        state = client.get("/confinement")
    except CliError:
        return []
    if not state["enabled"]:
        return [f"{name}'s jobs are not confined, and can read the cluster token; to change that: {COMMAND} on"]
    line = f"{name}'s jobs are confined"
    for is_allowed, effect in ((True, "except on"), (False, "and do not run on")):
        if unable := [row["node"] for row in state["nodes"] if row["cannot_confine"] and row["allowed"] == is_allowed]:
            line += f", {effect} {shortened_list(unable)} (see {COMMAND})"
    running = [job["id"] for job in state["unconfined_jobs"] if job["user"] == name]
    return [line, *confinement_gaps.about_ways_out(state), *confinement_gaps.warning(state), *_unconfined_jobs(running)]


def _request(call: Invocation, body: JsonObject | None) -> CommandResult:
    client = call.client()
    state = client.get("/confinement") if body is None else client.post("/confinement", body)
    return CommandResult(state, [line if isinstance(line, Table) else plain(line) for line in _shown(state)])


def _shown(state: JsonObject) -> list[str | Table]:
    if not state["has_token"]:
        return [f"confinement is {'on' if state['enabled'] else 'off'}, which matters once the cluster has a token"]
    lines: list[str | Table] = [
        "confinement is on: members' jobs are confined, and new pools and invites get a worker's credential"
        if state["enabled"]
        else f"confinement is off: a member's job can read the cluster token; to turn it on: {COMMAND} on"
    ]
    if state["enabled"] and state["untrusted_code"]:  # they differ under a leader of 0.6.0
        lines.append(
            "jobs that start from files of an untrusted node, and admins' reruns of members' jobs, are confined"
        )
    rows = [
        [row["node"], "worker's" if row["untrusted"] else "cluster token", _verdict(row, is_on=state["enabled"])]
        for row in state["nodes"]
    ]
    if rows:
        lines.append(Table(("NODE", "CREDENTIAL", "CAN CONFINE"), rows, wide=("CAN CONFINE",)))
    if rows and all(not row["open"] and not row["cannot_confine"] for row in state["nodes"]):
        lines.append("no node reports an open host")
    if any(row["cannot_confine"] and row["avoided"] for row in state["nodes"]):
        lines.append(f"to let a node or pool that cannot confine run members' jobs anyway: {COMMAND} allow NAME")
    if state["enabled"] and state["members"]:
        lines.append(f"to list the nodes' variables that confined jobs do not inherit: {COMMAND} --json")
    if state["allowed"]:
        lines.append(f"allowed to run members' jobs unconfined: {', '.join(state['allowed'])}")
    if state["trusted_pools"]:
        lines.append(f"pools whose machines get the cluster token: {', '.join(state['trusted_pools'])}")
    return [
        *lines,
        *confinement_gaps.about_ways_out(state),
        *confinement_gaps.warning(state),
        *_unconfined_jobs([job["id"] for job in state["unconfined_jobs"]]),
    ]


def _verdict(row: JsonObject, *, is_on: bool) -> str:
    if not row["cannot_confine"]:
        return "in part: the host is open" if row["open"] else "yes"
    effect = "runs members' jobs unconfined" if row["allowed"] else "gets no member's job"
    return f"no, {row['cannot_confine']}" + (f"; it {effect}" if is_on else "")


def _unconfined_jobs(ids: list[str]) -> list[str]:
    if not ids:
        return []
    more = " (and repeat that for the others)" if len(ids) > MOST_JOBS else ""
    runs, them = ("runs", "it") if len(ids) == 1 else ("run", "them")
    return [
        f"warning: {count(len(ids), 'job')} started earlier and still {runs} unconfined; "
        f"to restart {them} confined: p2pctl jobs release {' '.join(ids[:MOST_JOBS])}{more}"
    ]
