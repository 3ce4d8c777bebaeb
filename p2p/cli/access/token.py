"""``token rotate``. `p2p.access.rotation` describes the cluster's side."""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from config import contexts, own_token
from config.access import SettingsError, is_cluster_token, read_token, with_home
from config.atomic_files import write_private
from coordination.wording import clock
from p2p.cli.call import CommandResult, Invocation, JsonObject, command, flag, option
from p2p.cli.client import CliClient, ask_until
from p2p.cli.output import terminal
from p2p.cli.output.terminal import plain, say
from p2p.system.errors import CliError, CommandFailed, Usage
from p2p.system.units import time_of

app = typer.Typer(help="Rotate the cluster token.", no_args_is_help=True)

PATIENCE_SECONDS = 60.0  # long enough for an election, or for a node that has just died to be declared dead
LONGEST_GRACE_SECONDS = 30 * 86_400
USUAL_FILE = "config/token"
Places = dict[str, Callable[[str], object]]  # how to save a token, by the description of the place


@app.callback()
def token() -> None:
    """Rotate the cluster token."""


@command(app, "rotate")
def rotate(
    call: Invocation,
    grace: Annotated[str, option("--grace", "TIME", "How long the old token stays valid. Use 0 after a leak.")] = "1h",
    stdout: Annotated[bool, flag("--stdout", "Print the new token, and change no token file or context.")] = False,
) -> CommandResult | None:
    """Replace the cluster token without downtime.

    The new token is saved before the cluster depends on it. It replaces the old one in the token file that this command
    uses, in config/token and in your contexts. If you use a personal token, or none of these holds the old one, the new
    one is printed. In a fleet, run `p2pctl fleet up` afterwards, which updates config/token on the hosts.

    Nodes need no restart, and users' tokens are not affected. Remove any node that you no longer trust first, because
    every trusted node that is running gets the new token.
    """
    grace_seconds = time_of("grace", grace) or 0.0
    if grace_seconds > LONGEST_GRACE_SECONDS:
        raise Usage("--grace: must be at most 30 days")
    target, new = call.target(), secrets.token_hex(32)
    client = call.client(target)
    _repeat(client, "/admin/token/prepare", {"token": new})
    uses_old = is_cluster_token(target.token) if target.token else False
    places = _places(call, target.token or "") if uses_old and not stdout else {}
    _save(new, places, as_json=call.as_json)
    try:
        client = call.client(replace(target, token=new)) if uses_old else client
        response = _repeat(client, "/admin/token/activate", {"token": new, "grace_seconds": grace_seconds})
    except CliError as error:
        error.hint = "the old token may still be valid; run this command again, with the new token or your own"
        raise
    if call.as_json:
        return CommandResult({**response, "saved_in": list(places), "token": None if places else new})
    for line in _report(response):
        say(plain(line))
    return None


def _repeat(client: CliClient, path: str, body: JsonObject) -> JsonObject:
    """Send an idempotent request until the cluster has carried it out or rejected it."""
    client.check_listens()
    return ask_until(lambda: client.post(path, body), bool, patience=PATIENCE_SECONDS)


def _places(call: Invocation, old: str) -> Places:
    """The token files and the contexts that hold the token `old`."""
    places: Places = {}
    own = own_token.find()
    files: list[Path | str | None] = [call.token_file, os.environ.get("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE")]
    files += [own.file if own else None, USUAL_FILE]
    for file in filter(None, files):
        with suppress(SettingsError):
            if read_token({}, file) == old:
                path = with_home(Path(file)).resolve()
                places[str(path)] = lambda new, path=path: _replace_in(path, new)  # type: ignore[misc]
    with suppress(SettingsError):
        for name in contexts.names():
            with suppress(SettingsError):
                if (context := contexts.load(name)).token == old:
                    places[f"the context {name}"] = lambda new, context=context: contexts.save(  # type: ignore[misc]
                        context.name, context.urls, new, context.ca, make_current=False
                    )
    if os.environ.get("RINGRIFT_CLUSTER_AUTH_TOKEN") == old:
        places["stdout"] = terminal.out  # only the user can change a variable
    return places


def _replace_in(path: Path, new: str) -> None:
    """Keeps the file's owner, since a node that runs as another user may read it."""
    before = path.stat()
    if not before.st_mode & 0o200:
        raise PermissionError(13, "it is read-only")
    write_private(path, f"{new}\n".encode())
    if sys.platform != "win32" and path.stat().st_uid != before.st_uid:
        os.chown(path, before.st_uid, before.st_gid)


def _save(new: str, places: Places, *, as_json: bool) -> None:
    """Raises Failed. With `as_json`, stdout is reserved for the result, so a token that is printed goes to stderr."""
    for place, save in (places or {"stdout": terminal.out}).items():
        try:
            if place == "stdout" and as_json:
                say(f"the new token is {new}")
                continue
            save(new)
            sys.stdout.flush()
        except (OSError, SettingsError) as error:
            why = error.strerror if isinstance(error, OSError) else error
            raise CommandFailed(
                f"cannot save the new token in {place}: {why}; the old token stays in use", "to print it: --stdout"
            ) from None
        say(plain("the new token is on stdout; keep it" if place == "stdout" else f"saved the new token in {place}"))


def _report(response: JsonObject) -> list[str]:
    lines = [
        f"these nodes use the new token: {', '.join(response['nodes'])}",
        f"the old token is valid until {clock(response['old_valid_until'])}; replace any other copies of it",
        "in a fleet, now run `p2pctl fleet up`, which writes the new token to config/token here and on the hosts",
        "otherwise, put the new token into each node's token file",
    ]
    if missed := ", ".join(response["missed"]):
        advice = "put the new token in their token files before they start, unless the cluster has its own CA"
        lines.append(f"warning: these nodes are down: {missed}; {advice}")
    return lines
