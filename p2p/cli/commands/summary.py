"""``status --since``: what happened in a period."""

from __future__ import annotations

from typing import cast
from urllib.parse import urlencode

from config import units
from coordination.reads.summary import screen
from coordination.reads.summary.response import Summary
from p2p.cli.call import CommandResult, Invocation
from p2p.system.errors import CommandFailed, Usage


def summarize(call: Invocation, since: str, *, whole: bool) -> CommandResult:
    """Raises Usage or Failed."""
    value = _for_node(since)
    try:
        summary = cast(Summary, call.client().get(f"/summary?{urlencode({'since': value})}"))
    except CommandFailed as error:
        if error.field == "since":
            raise Usage(f"--since: {error.sentence.replace(value, since)}") from None
        raise
    return CommandResult(summary, screen.render(summary, None, whole=whole, how_to_see_all="add --all."))


def _for_node(since: str) -> str:
    """The node gets a duration as it is, because the clocks may differ. It cannot know this machine's time zone."""
    try:
        units.seconds(since)
    except units.InvalidValue:
        try:
            return f"{units.moment(since, None):.0f}"
        except units.InvalidValue:
            forms = "an age such as 7d, or a time such as 2026-01-31T08:00"
            raise Usage(f"--since: must be {forms}, not {since[:40]!r}") from None
    return since
