"""``secrets``: values that jobs get in their environment, and that the cluster never shows."""

from __future__ import annotations

import getpass
import sys
from typing import Annotated
from urllib.parse import urlencode

import typer

from config import documents, secret_names
from coordination.wording import clock
from p2p.cli.access import secret_input, secret_releases
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, listing, option
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table
from p2p.system.errors import Usage

app = typer.Typer(help="Manage the secrets that jobs get with --secret.")

MOST_READ = 8 * secret_names.MAX_VALUE_BYTES  # more than the largest value needs in any encoding
Name = Annotated[str, argument("NAME", "Name of the secret.")]
Shared = Annotated[bool, flag("--shared", "The secret that every member's jobs may use (admins only).")]
User = Annotated[str | None, option("--user", "USER", "Owner, if that is not you (admins only).")]
TrustedOnly = Annotated[
    bool | None,
    flag(
        "--trusted-only/--not-trusted-only",
        "Whether the secret stays on trusted nodes despite any `release` (default: as before, or else not).",
    ),
]
OneOrAll = Annotated[str | None, argument("[NAME]", "Name of a secret (default: all present and future ones).")]
Pool = Annotated[str | None, option("--pool", "POOL", "Pool of untrusted machines.")]
Node = Annotated[str | None, option("--node", "NODE", "Invited untrusted machine.")]
AllShared = Annotated[bool, flag("--shared", "The shared secrets instead of yours (admins only).")]


@listing(app)
@command(app, "list")
def secrets(call: Invocation) -> CommandResult:
    """List your secrets and the shared ones, without their values. Admins see those of all users."""
    response = call.client().get("/secrets")
    found = response["secrets"]
    releases = secret_releases.lines(response.get("releases", []))  # a leader of 0.6.0 has none
    if not found:
        return CommandResult(response, ["there are no secrets; add one with: p2pctl jobs secrets set NAME", *releases])
    rows = [
        (secret["name"], secret["user"] or "(shared)", clock(secret["updated_at"]), _state(secret)) for secret in found
    ]
    lines: list[str | Table] = [Table(("NAME", "USER", "UPDATED", "STATE"), rows), *releases]
    if not all(secret["readable"] for secret in found):
        lines.append(
            "unreadable secrets were stored under another cluster token or key file; "
            "start the cluster with that one, or set them again"
        )
    return CommandResult(response, lines)


def _state(secret: JsonObject) -> str:
    return ("ok" if secret["readable"] else "unreadable") + (", trusted-only" if secret["trusted_only"] else "")


@command(app, "set")
def set_it(
    call: Invocation, name: Name, shared: Shared = False, user: User = None, trusted_only: TrustedOnly = None
) -> CommandResult:
    """Create or replace a secret. Its value is read from standard input, or from a hidden prompt.

    The value is text of at most 64 KiB, and may have several lines. A byte order mark is removed, Windows line endings
    are converted, and a value of one line loses its line ending. If the input is a .env file that sets NAME, only that
    variable's value is stored. Attempts that start later get the new value.
    """
    path = _path(name, shared=shared, user=user)
    client = call.client()
    is_typed = terminal.is_terminal(sys.stdin)
    if is_typed:
        client.check_listens()  # before the user types anything
    try:
        value = _prompt(name) if is_typed else _text_of(sys.stdin.buffer.read(MOST_READ))
        secret_names.check_value(value)
        value, notes = secret_input.value_in(value, name)
    except ValueError as error:
        raise Usage(f"the value {error}", f"for example: p2pctl jobs secrets set {name} < FILE") from None
    response = client.post(path, {"value": value} | ({} if trusted_only is None else {"trusted_only": trusted_only}))
    for note in notes:
        terminal.say(note)
    mark = ", which is trusted-only" if response["trusted_only"] else ""
    if trusted_only:
        mark += "; attempts that already run keep the value that they have"
    return CommandResult(response, [f"set {_shown(name, response)}{mark}"])


@command(app, "delete")
def delete(call: Invocation, name: Name, shared: Shared = False, user: User = None) -> CommandResult:
    """Delete a secret. Running attempts keep its value, and jobs that need it later fail."""
    path = _path(name, shared=shared, user=user)
    response = call.client().delete(path)
    return CommandResult(response, [f"deleted {_shown(name, response)}"])


@command(app, "release")
def release(
    call: Invocation,
    name: OneOrAll = None,
    pool: Pool = None,
    node: Node = None,
    shared: AllShared = False,
    user: User = None,
) -> CommandResult:
    """Let untrusted machines run the jobs that need your secrets. The owner of such a machine can read them.

    Without NAME, this covers all your present and future secrets that are not trusted-only, including the credentials
    that are found in a job. A release ends when its pool or node is removed.
    """
    response = _change_release(call, name, pool, node, _owner_query(shared=shared, user=user), withdraw=False)
    return CommandResult(response, [*secret_releases.lines([response])])


@command(app, "withdraw")
def withdraw(
    call: Invocation,
    name: OneOrAll = None,
    pool: Pool = None,
    node: Node = None,
    shared: AllShared = False,
    user: User = None,
) -> CommandResult:
    """Undo `release`. Running attempts keep the values that they have."""
    response = _change_release(call, name, pool, node, _owner_query(shared=shared, user=user), withdraw=True)
    said = f"withdrawn from {secret_releases.recipient(response)}: {secret_releases.subject(response)}"
    return CommandResult(response, [terminal.plain(said), "replace the values that its machines must no longer use"])


def _change_release(
    call: Invocation, name: str | None, pool: str | None, node: str | None, query: str, *, withdraw: bool
) -> JsonObject:
    if (pool is None) == (node is None):
        raise Usage("pass either --pool or --node", "`p2pctl nodes` shows the untrusted nodes")
    if name is not None:
        _check_name(name)
    body = {"name": name, "pool": pool, "node": node, "withdraw": withdraw or None}
    return call.client().post(secret_releases.PATH + query, {key: its for key, its in body.items() if its is not None})


def _path(name: str, *, shared: bool, user: str | None) -> str:
    _check_name(name)
    return f"/secrets/{name}{_owner_query(shared=shared, user=user)}"


def _check_name(name: str) -> None:
    """The errors do not quote `name`, which may be ``NAME=VALUE`` or a value."""
    if "=" in name:
        raise Usage("NAME cannot include a value", "the value is read from standard input or a prompt")
    if not secret_names.NAME.fullmatch(name):
        raise Usage(f"NAME: {secret_names.NAME_RULE}")


def _owner_query(*, shared: bool, user: str | None) -> str:
    if shared and user is not None:
        raise Usage("--user: cannot be combined with --shared")
    query = {"shared": "1"} if shared else {} if user is None else {"user": user}
    return f"?{urlencode(query)}".removesuffix("?")


def _shown(name: str, response: JsonObject) -> str:
    return terminal.plain(
        f"the secret {name} of {response['user']}" if response["user"] else f"the shared secret {name}"
    )


def _prompt(name: str) -> str:
    try:
        value = getpass.getpass(f"Value of {name} (hidden): ")
    except EOFError:
        return ""
    if value.startswith("-----BEGIN") or value.rstrip() == "{":
        raise Usage(
            "the prompt reads only one line", f"for a value of several lines: p2pctl jobs secrets set {name} < FILE"
        )
    return value


def _text_of(data: bytes) -> str:
    """Decodes standard input. Raises ValueError. A value of several lines keeps its last line ending, because OpenSSH
    rejects a private key without it."""
    if len(data) == MOST_READ:
        raise ValueError(f"is larger than {secret_names.MAX_VALUE_BYTES >> 10} KiB")
    try:
        text = documents.decode(data, may_be_binary=True).replace("\r\n", "\n")
    except documents.Unreadable:  # its message shows a byte of the value
        raise ValueError("is not UTF-8 text; save it as UTF-8, or encode binary data with base64") from None
    line = text.rstrip("\r\n")
    return text if "\n" in line else line
