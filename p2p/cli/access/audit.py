"""``audit``: list who changed what."""

from __future__ import annotations

import time
from typing import Annotated
from urllib.parse import urlencode

import typer

from config import units
from coordination.wording import clock
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, option
from p2p.cli.output.terminal import Table
from p2p.system.errors import Usage

app = typer.Typer()
PAGE = 1_000
CREDENTIALS = {"cluster": " (cluster token)", "job": " (job)"}


@command(app, "audit")
def audit(
    call: Invocation,
    text: Annotated[
        str | None, argument("TEXT", "Show only writes that mention this text, such as a job's id.")
    ] = None,
    user: Annotated[str | None, option("--user", "NAME", "Show only this user's writes.")] = None,
    since: Annotated[
        str | None, option("--since", "WHEN", "An age such as 2h, or a time such as 2026-01-31T08:00.")
    ] = None,
    limit: Annotated[int, option("--limit -n", "N", "Maximum number of writes.")] = 50,
) -> CommandResult:
    """List the latest writes with their user, address and target. Needs the role admin.

    Example: p2pctl cluster audit cancel --since 2h
    """
    if limit < 1:
        raise Usage("--limit: must be at least 1")
    client = call.client()
    query = {"q": text, "user": user, "since": None if since is None else f"{_moment(since):.3f}"}
    records: list[JsonObject] = []
    page: JsonObject = {"cursor": None}
    while not records or (page["cursor"] and len(records) < limit):
        given = query | {"limit": min(limit - len(records), PAGE), "cursor": page["cursor"]}
        page = client.read(f"/audit?{urlencode({name: value for name, value in given.items() if value})}")
        if not page["records"]:
            break
        records += page["records"]
    lines: list[str | Table] = []
    if records:
        lines.append(
            Table(("TIME", "USER", "FROM", "ACTION", "TARGET"), [_row(record) for record in reversed(records)])
        )
        if page["cursor"]:
            lines.append(f"these are the latest {len(records)}; --limit shows more")
    else:
        lines.append("no writes match" if page["enabled"] else "a cluster without a token keeps no audit log")
    return CommandResult({**page, "records": records}, lines)


def _moment(text: str) -> float:
    try:
        return max(time.time() - units.seconds(text), 0) if text[-1:] in "smhd" else units.moment(text, None)
    except units.InvalidValue:
        raise Usage(f"--since: must be an age such as 2h, or a time such as 2026-01-31T08:00, not {text!r}") from None


def _row(record: JsonObject) -> list[str]:
    user = (record["user"] or "-") + CREDENTIALS.get(record["via"], "")
    target = record["target"] + (" (outcome unknown)" if record["status"] == 504 else "")
    return [clock(record["at"]), user, f"{record['address']} to {record['node']}", record["action"], target.strip()]
