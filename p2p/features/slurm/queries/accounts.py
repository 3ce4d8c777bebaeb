"""``sacctmgr`` and ``sshare``. There are no accounts, so both list none, and Snakemake then accepts any account."""

from __future__ import annotations

from typing import Annotated

import typer

from p2p.cli.call import CommandResult, Invocation, argument, flag, option
from p2p.features.slurm.queries import querying
from p2p.system.errors import Usage

app = typer.Typer()
ENTITIES = ("account", "assoc", "association", "user")
NoHeader = Annotated[bool, flag("--noheader -n", "Omit the header line.")]
Parsable = Annotated[bool, flag("--parsable2 -P", "Separate the headings with |.")]


@querying.query(app, "sacctmgr")
def sacctmgr(
    call: Invocation,
    arguments: Annotated[list[str] | None, argument("COMMAND…", "The command: list user NAME format=account.")] = None,
    *,
    noheader: NoHeader = False,
    parsable2: Parsable = False,
    associations: Annotated[bool, flag("--associations -s", "Include associations.")] = False,
    version: querying.Version = False,
) -> CommandResult:
    """Print an empty list of accounts, for programs that check an account with Slurm's sacctmgr.

    Only `list` and `show` of accounts, associations and users are supported. Jobs may name any account.
    """
    verb, entity, *rest = [*(word.lower() for word in arguments or ()), "", ""]
    if verb not in ("list", "show") or entity.removesuffix("s") not in ENTITIES:
        raise Usage(
            "sacctmgr can only list accounts, associations and users",
            "see p2pctl cluster users and p2pctl cluster quota instead",
        )
    formats = [word.removeprefix("format=") for word in rest if word.startswith("format=")]
    return _empty(",".join(formats), headed=not noheader, parsable=parsable2)


@querying.query(app, "sshare")
def sshare(
    call: Invocation,
    *,
    format: Annotated[str, option("--format -o", "FIELDS", "Headings of the columns.")] = "",
    noheader: NoHeader = False,
    parsable2: Parsable = False,
    users: Annotated[bool, flag("--Users -U", "Only the associations of users.")] = False,
    version: querying.Version = False,
) -> CommandResult:
    """Print an empty list of accounts, for programs that check an account with Slurm's sshare."""
    return _empty(format, headed=not noheader, parsable=parsable2)


def _empty(format: str, *, headed: bool, parsable: bool) -> CommandResult:
    headings = [word.partition("%")[0].capitalize() for word in querying.words([format or "account,user"])]
    return CommandResult({"accounts": []}, [("|" if parsable else " ").join(headings)] if headed else [])
