"""``users``: users, their roles and their tokens."""

from __future__ import annotations

import ipaddress
import shlex
import time
from typing import Annotated, Literal
from urllib.parse import quote, urlsplit

import typer

from coordination.wording import clock, count
from p2p.cli.access import confinement, remaining_work
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, listing, option
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table
from p2p.system import units
from p2p.system.errors import Usage

app = typer.Typer(help="Manage users, their roles and their tokens.")

MOST_URLS = 5
UNFINISHED = ("waiting", "pending", "claimed", "running")
ROLE_HELP = "Role of the user: viewer (reads jobs and logs), member (also runs own jobs) or admin (does everything)."
RoleName = Literal["viewer", "member", "admin"]
Name = Annotated[str, argument("NAME", "Name of the user.")]
Expires = Annotated[
    str | None, option("--expires", "TIME", "Lifetime of the token, such as 12h or 90d (default: unlimited).")
]


@listing(app)
@command(app, "list")
def users(call: Invocation) -> CommandResult:
    """List users with their roles and tokens."""
    response = call.client().get("/users")
    if not response["users"]:
        return CommandResult(response, ["there are no users; add one with: p2pctl cluster users add NAME"])
    rows = []
    for user in response["users"]:
        tokens = [
            (issued["id"], clock(issued["created_at"]), expiry(issued["expires_at"])) for issued in user["tokens"]
        ]
        rows += [(user["name"], user["role"], *token) for token in tokens or [("-", "-", "-")]]
    return CommandResult(response, [Table(("USER", "ROLE", "TOKEN ID", "ISSUED", "EXPIRES"), rows, spare=("ISSUED",))])


@command(app, "add")
def add(
    call: Invocation,
    name: Name,
    role: Annotated[RoleName, option("--role", "ROLE", ROLE_HELP)] = "member",
    expires: Expires = None,
) -> CommandResult:
    """Create a user, and print the user's token.

    The token goes to stdout, and the `p2pctl login` command to send to the user goes to stderr. The cluster stores only
    a hash, so the token cannot be shown again.
    """
    return _issue(call, "/users", {"name": name, "role": role, "expires_seconds": _lifetime(expires)})


@command(app, "set")
def set_role(
    call: Invocation, name: Name, role: Annotated[RoleName, option("--role", "ROLE", ROLE_HELP)]
) -> CommandResult:
    """Change a user's role. The user's tokens stay valid."""
    response = call.client().post(_path(name), {"role": role})
    _say_if_confined(call, name, role)
    answer = CommandResult(response, [f"{name} has the role {role}", *_ended_invites(response)])
    return _with_offer(call, name, answer) if role == "viewer" else answer


def _ended_invites(response: JsonObject) -> list[str]:
    nodes = ", ".join(response.get("ended_invites", ()))
    return [f"the user's invites for {nodes} have ended; machines that have already joined stay"] if nodes else []


def _say_if_confined(call: Invocation, name: str, role: str) -> None:
    for line in confinement.about_member(call.client(), name) if role == "member" else ():
        terminal.err(terminal.plain(line))


@command(app, "remove")
def remove(call: Invocation, name: Name) -> CommandResult:
    """Delete a user with the user's tokens and secrets. The user's jobs, files and schedules remain."""
    client, path = call.client(), _path(name)
    # Requested first, because admins can remove themselves.
    pages = (client.get(f"/jobs?user={quote(name, safe='')}&state={state}&limit=1") for state in UNFINISHED)
    has_jobs = any(page["jobs"] for page in pages)
    response = client.delete(path)
    lines = [f"{name} is removed, with {count(len(response['revoked']), 'token')}", *_ended_invites(response)]
    if has_jobs:
        lines.append(f"unfinished jobs continue; to cancel them: p2pctl cluster users stop {name}")
    lines += [
        f"a schedule still runs; to delete it: p2pctl jobs schedules drop {schedule}"
        for schedule in response["schedules"]
    ]
    terminal.err(f"{name}'s named files, and any home on the nodes, remain; a new user of this name would get them")
    return _with_offer(call, name, CommandResult(response, lines))


@command(app, "stop")
def stop(call: Invocation, name: Name) -> CommandResult:
    """Cancel all jobs and services of a user, and pause the user's schedules. The user may have been removed."""
    if not name:
        raise Usage("NAME is empty")
    return remaining_work.stop(call.client(), name)


@command(app, "token")
def token(call: Invocation, name: Name, expires: Expires = None) -> CommandResult:
    """Issue another token to a user, and print it like `users add`. The user's other tokens stay valid."""
    return _issue(call, f"{_path(name)}/tokens", {"expires_seconds": _lifetime(expires)})


@command(app, "revoke")
def revoke(
    call: Invocation,
    name: Name,
    id: Annotated[str | None, argument("[ID]", "Id of a token, as `users list` shows it (default: all).")] = None,
) -> CommandResult:
    """Revoke one or all of a user's tokens. Every node rejects them within seconds, and closes their streams.

    The user's unused invites end too.
    """
    if id == "":
        raise Usage("ID is empty", "omit it to revoke all of the user's tokens")
    response = call.client().delete(f"{_path(name)}/tokens" + ("" if id is None else f"/{quote(id, safe='')}"))
    lines = [f"{count(len(response['revoked']), 'token')} of {name} revoked", *_ended_invites(response)]
    return _with_offer(call, name, CommandResult(response, lines))


def _with_offer(call: Invocation, name: str, answer: CommandResult) -> CommandResult:
    """Prints the lines of the answer now, so that the user's remaining work follows them."""
    if not call.as_json:
        terminal.show(answer.shown)
    return CommandResult(answer.data, code=remaining_work.offer_to_stop(call, name))


def _issue(call: Invocation, path: str, body: JsonObject) -> CommandResult:
    client = call.client()
    issued = client.post(path, body)
    if issued.get("was_removed"):
        terminal.say(
            f"a removed user had this name, and {issued['user']} now owns that user's jobs, files and schedules"
        )
        remaining_work.offer_to_stop(call, issued["user"], may_ask=False)
    own = f"https://{client.connection.node.address}" if issued["ca_fingerprint"] else client.url
    urls = _reachable([own, *issued["urls"]])
    words = ["p2pctl", "login", ",".join(urls)]
    if issued["ca_fingerprint"] is not None:
        words += ["--ca-fingerprint", issued["ca_fingerprint"]]
    if _is_loopback(urls[0]):
        terminal.err("warning: the nodes have only loopback addresses, so this login works only on their machine")
    if "role" in body:  # a new user; the login stays the last line
        _say_if_confined(call, issued["user"], issued["role"])
    login = shlex.join([*words, "--token", issued["token"]])
    until = "" if issued["expires_at"] is None else f", until {clock(issued['expires_at'])}"
    terminal.err(terminal.plain(f"Send this line to {issued['user']} privately (role {issued['role']}{until}):"))
    terminal.err(terminal.plain(login))
    return CommandResult({**issued, "login": login}, [issued["token"]])


def _reachable(urls: list[str]) -> list[str]:
    """The URLs that may work on another machine, or all of them if none does. Loopback may be the end of a tunnel."""
    distinct = list(dict.fromkeys(url.rstrip("/") for url in urls))
    return ([url for url in distinct if not _is_loopback(url)] or distinct)[:MOST_URLS]


def _is_loopback(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host == "localhost"
    return address.is_loopback or address.is_unspecified


def _lifetime(text: str | None) -> float | None:
    seconds = units.time_of("expires", text)
    if seconds is not None and seconds <= 0:
        raise Usage("--expires: must be greater than 0", "omit it for a token that does not expire")
    return seconds


def expiry(moment: float | None) -> str:
    return "never" if moment is None else clock(moment) + " (expired)" * (moment <= time.time())


def _path(name: str) -> str:
    if not name:
        raise Usage("NAME is empty")
    return f"/users/{quote(name, safe='')}"
