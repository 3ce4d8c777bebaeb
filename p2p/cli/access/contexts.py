"""``context``: lists the stored logins, and selects the current one."""

from __future__ import annotations

import os
from typing import Annotated, Any

import typer

from config import contexts
from config.access import SettingsError
from coordination.http import authority
from p2p.cli.call import CommandResult, Invocation, a_context, argument, command, flag, listing, usage_errors, warn
from p2p.cli.output.terminal import Table
from p2p.system.errors import Usage

app = typer.Typer(help="List the clusters that you have logged in to, and select one.")
OVERRIDING = ("P2P_URL", "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE", "RINGRIFT_CLUSTER_AUTH_TOKEN", "P2P_TOKEN")


@listing(app)
def default(call: Invocation) -> CommandResult:
    """List the clusters that you have logged in to, and select one."""
    return list_contexts(call)


@command(app, "list", remote=False)
def list_contexts(call: Invocation) -> CommandResult:
    """List the contexts, and mark the current one with *. --json adds the fingerprints of their CAs."""
    with usage_errors():
        current = contexts.current_name()
        rows: list[dict[str, Any]] = [_describe(name) | {"current": name == current} for name in contexts.names()]
    if not rows:
        return CommandResult({"contexts": []}, ["there are no contexts; create one with `p2pctl login`"])
    warn_of_variables(current)
    cells = [["*" * row["current"], row["name"], row["error"] or ",".join(row["urls"])] for row in rows]
    return CommandResult({"contexts": rows}, [Table(["CURRENT", "NAME", "URLS"], cells)])


@command(app, "use", remote=False)
def use(
    call: Invocation,
    name: Annotated[str | None, argument("NAME", "Name of the context.", a_context)] = None,
    none: Annotated[bool, flag("--none", "Use no context, and so the node on this machine.")] = False,
) -> CommandResult:
    """Make a context the current one, for p2pctl and for the Python client."""
    if (name is not None) == none:
        raise Usage("give either the name of a context or --none", "list the contexts with p2pctl cluster context list")
    with usage_errors():
        contexts.use(name)
    warn_of_variables(name)
    return CommandResult({"context": name}, [f"the current context is {name!r}" if name else "no context is current"])


def warn_of_variables(current: str | None) -> None:
    """Report the variables of this shell that take precedence over the current context."""
    if named := os.environ.get(contexts.VARIABLE):
        variables = [contexts.VARIABLE] if named != current else []
    else:
        variables = [name for name in OVERRIDING if current and os.environ.get(name)]
    if variables:
        warn(f"variables in this shell take precedence over the current context; run: unset {' '.join(variables)}")


def _describe(name: str) -> dict[str, Any]:
    try:
        stored = contexts.load(name)
    except SettingsError as error:
        return {"name": name, "urls": [], "ca_fingerprints": [], "error": str(error)}
    fingerprints = list(authority.certificates((stored.ca or "").encode()))
    return {"name": name, "urls": list(stored.urls), "ca_fingerprints": fingerprints, "error": None}
