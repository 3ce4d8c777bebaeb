"""``drain``, ``undrain``, ``cordon``, ``uncordon``."""

from __future__ import annotations

import time
from typing import Annotated
from urllib.parse import quote

import typer

from coordination import removal
from coordination.wording import count, size_of
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, option
from p2p.cli.client import CliClient, ignoring
from p2p.cli.complete import a_node
from p2p.cli.follow import Contact
from p2p.cli.output import queue as show_queue
from p2p.cli.output import terminal
from p2p.cli.output.terminal import plain, say
from p2p.system.errors import CliError, CommandFailed, Usage
from p2p.system.units import time_of

app = typer.Typer()
LOOK_SECONDS = 0.5
BLOCKED, TOO_LATE = 1, 124
REPORT_SECONDS = 10.0

Node = Annotated[str, argument("NODE", "Id of the node.", a_node)]
Reason = Annotated[str, option("--reason", "TEXT", "Reason to show with the node and in the log.")]


@command(app, "drain")
def drain(
    call: Invocation,
    node: Node,
    deadline: Annotated[
        str | None, option("--deadline", "TIME", "Time after which jobs that still run are stopped and requeued.")
    ] = None,
    wait: Annotated[bool, flag("--wait", "Wait until no job runs on the node.")] = False,
    within: Annotated[
        str | None, option("--within", "TIME", "Longest wait for --wait or --remove; then exit with 124.")
    ] = None,
    remove: Annotated[
        bool,
        flag(
            "--remove",
            "Also move the node's files and queue replica to other nodes, and wait until it is safe to stop.",
        ),
    ] = False,
    gone: Annotated[
        bool, flag("--gone", "With --remove: the node is down and will not return. Lists the lost files.")
    ] = False,
    reason: Reason = "operator",
) -> CommandResult:
    """Prepare a node for a restart, or for its removal: let its jobs finish and give it no new ones.

    A plain drain leaves the node's files and queue replica where they are. Use --remove before you give up the machine.
    It exits with 0 once the node is safe to stop, and with 1 if that needs your help, for example a node with free
    space. Once the node has stopped, it is locked out.

    For a machine that is already gone, use --remove --gone. It exits with 1 unless it is certain that no file was lost.

    A drain lasts until `p2pctl nodes undrain`, even across restarts or if you interrupt this command.
    """
    if gone and not remove:
        raise Usage("--gone needs --remove")
    reason += removal.DONE if gone else ""
    body: JsonObject = {"reason": reason, "remove": True} if remove else {"reason": reason}
    if deadline is not None:
        body["deadline_seconds"] = time_of("deadline", deadline)
    limit = time_of("within", within)
    until = None if limit is None else time.monotonic() + limit
    client = call.client()
    if gone:
        _remove_dead_voter(client, node)
    response = client.post_state(f"/nodes/{quote(node, safe='')}/drain", body)
    if gone:
        lost = _lost_with(client, node, until)
        lines = [
            plain(f"{node} is removed from the cluster"),
            *removal.loss_lines(lost),
            *removal.lock_out_lines(response),
        ]
        return CommandResult({**response, "lost": lost}, lines, 0 if lost == [] else BLOCKED)
    if remove:
        return _until_safe(client, node, response, until)
    if wait:
        response = _until_drained(client, node, response, until)
    return CommandResult(
        response, [show_queue.marked(response)], TOO_LATE if wait and not response.get("drained") else 0
    )


def _remove_dead_voter(client: CliClient, node: str) -> None:
    """Remove the node from the voters or learners. Raises Failed if the node is running."""
    row = client.get("/nodes")["nodes"].get(node)
    if row is not None and not removal.is_down(row):
        raise CommandFailed(f"{node} is {row['state']}; nothing was changed", "to remove a running node, omit --gone")
    table = client.get("/admin/voters")
    if any(member["node"] == node for member in (*table["voters"], *table["learners"])):
        say(plain(f"removing {node} from the voters"))
        with ignoring(404):  # the autopilot was faster
            client.post("/admin/voters/remove", {"node": node})


def _lost_with(client: CliClient, node: str, until: float | None) -> list[JsonObject] | None:
    """The files that only this node had, or None if the leader does not find that out in time."""
    say(removal.checking_line([node]))
    until = time.monotonic() + removal.LOSS_SECONDS if until is None else until
    while True:
        lost = removal.lost_with([node], client.get("/nodes")["nodes"], client.read("/missing-files"))
        if lost is not None or time.monotonic() > until:
            return lost
        time.sleep(LOOK_SECONDS)


def _until_safe(client: CliClient, node: str, response: JsonObject, until: float | None) -> CommandResult:
    contact, reported_at = Contact(say), time.monotonic()
    with terminal.progress(f"removing {terminal.plain(node)}", total=None) as bar:
        while True:
            shown, departure = show_queue.marked(response), response.get("departure")
            if not departure or not response.get("draining"):
                return CommandResult(
                    response, [plain(f"{node} is not safe to stop: its removal was cancelled")], BLOCKED
                )
            if departure["safe_to_stop"]:
                return CommandResult(response, [shown])
            if departure["blocked"] or (until is not None and time.monotonic() > until):
                hint = plain(f"it remains drained for removal; to cancel that: p2pctl nodes undrain {node}")
                if removal.is_down(response):
                    hint += plain(f"; if it will not return: p2pctl nodes drain {node} --remove --gone")
                return CommandResult(response, [shown, hint], BLOCKED if departure["blocked"] else TOO_LATE)
            bar.say(plain("; ".join(departure["remaining"])))
            if time.monotonic() - reported_at >= REPORT_SECONDS:
                reported_at = time.monotonic()
                say(shown)
            time.sleep(LOOK_SECONDS)
            try:
                row = client.get("/nodes")["nodes"].get(node, {})
            except CliError as error:
                contact.failed(error)
                continue
            contact.answered()
            if not row or "mark_reason" in row:  # without a leader, a node that has no replica cannot report drains
                response = {"node": node, **row}


def _until_drained(client: CliClient, node: str, response: JsonObject, until: float | None) -> JsonObject:
    contact = Contact(say)
    with terminal.progress(f"draining {terminal.plain(node)}", total=None) as bar:
        while not response.get("drained") and response.get("draining"):
            if until is not None and time.monotonic() > until:
                break
            bar.say(f"{response.get('jobs_left', '?')} jobs left")
            time.sleep(LOOK_SECONDS)
            try:
                response = {"node": node, **client.get("/nodes")["nodes"].get(node, {})}
            except CliError as error:  # the drain is already committed
                contact.failed(error)
            else:
                contact.answered()
    return response


@command(app, "undrain")
def undrain(call: Invocation, node: Node, reason: Reason = "operator") -> CommandResult:
    """Let a drained node accept jobs again. This also cancels a drain for removal, and readmits a removed node."""
    return _mark(call, node, "undrain", reason)


@command(app, "clean")
def clean(
    call: Invocation,
    node: Annotated[str | None, argument("NODE", "Node to clean (default: the node at --url).")] = None,
    caches: Annotated[
        bool, flag("--caches", "Delete all caches that are not in use, even if enough space is free.")
    ] = False,
) -> CommandResult:
    """Delete caches and finished jobs' directories to free disk space on a node.

    Caches (environments, URL inputs, packages, models of jobs in images, and confined users' ~/.cache) and then
    directories are deleted until 10% of the disk is free, the oldest first and only copies last. Unused
    environments of single scripts are always deleted. Outputs, stored logs and the host's Hugging Face cache are kept.
    """
    options = [f"node={quote(node, safe='')}"] if node is not None else []
    query = "&".join(options + ["caches=1"] * caches)
    response = call.client().post(f"/clean?{query}" if query else "/clean", {})
    free = size_of(response["free_mb"] * 1_048_576)
    freed = f" and {size_of(response['cache_freed_bytes'])} of caches" if response.get("cache_freed_bytes") else ""
    lines = [f"{response['node']}: {count(response['folders'], 'folder')}{freed} deleted, {free} are free"]
    if left := response.get("cache_bytes"):
        advice = "they are in use, or no leader responds" if caches else "add --caches to delete those that are unused"
        lines.append(f"{size_of(left)} of caches remain; {advice}")
    return CommandResult(response, list(map(plain, lines)))


@command(app, "cordon")
def cordon(call: Invocation, node: Node, reason: Reason = "operator") -> CommandResult:
    """Stop scheduling new jobs on a node. Running jobs continue."""
    return _mark(call, node, "cordon", reason)


@command(app, "uncordon")
def uncordon(call: Invocation, node: Node, reason: Reason = "operator") -> CommandResult:
    """Let a node accept jobs again after `p2pctl nodes cordon`."""
    return _mark(call, node, "uncordon", reason)


def _mark(call: Invocation, node: str, verb: str, reason: str) -> CommandResult:
    response = call.client().post_state(f"/nodes/{quote(node, safe='')}/{verb}", {"reason": reason})
    return CommandResult(response, [show_queue.marked(response)])
