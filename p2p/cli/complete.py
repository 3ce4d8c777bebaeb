"""Shell completion of jobs, node names, kinds and the like. Requests time out after half a second, and any error
yields no suggestions, so that the shell never hangs."""

from __future__ import annotations

import io
import os
import re
from collections.abc import Callable, Iterable
from contextlib import redirect_stderr, suppress
from typing import Any
from urllib.parse import quote, urlencode

from coordination.jobs.received import AnyRecord, records_in

DEADLINE_SECONDS = 0.5
MAX_OFFERED = 100
STATES = ("waiting", "pending", "claimed", "running", "completed", "failed", "cancelled")
_ONE_WORD = re.compile(r"[^\W\d][\w./+-]*")  # the shell inserts an offer without quotes

Offer = list[tuple[str, str]]


def _completer(find: Callable[[Any, str], Iterable[tuple[str, str]]]) -> Callable[[Any, list[str], str], Offer]:
    """Build the callback that typer calls with (context, previous words, incomplete word)."""

    def offers(ctx: Any, args: list[str], incomplete: str) -> Offer:
        from p2p.cli.call import Invocation

        try:
            root = ctx.find_root().params
            shared = {name: ctx.params.get(name) or root.get(name) for name in ("url", "token_file", "context")}
            call = Invocation(**shared, timeout=DEADLINE_SECONDS)
            client = call.client(call.target(), connect_seconds=DEADLINE_SECONDS, slack_seconds=0.0)
            found = [pair for pair in find(client, incomplete) if pair[0].startswith(incomplete)]
        except Exception:
            if os.environ.get("P2P_TRACEBACK"):
                raise
            return []
        return found[:MAX_OFFERED]

    return offers


def _harmless(text: Any) -> str:
    from p2p.cli.output.terminal import plain

    return plain(text)[:60]


def _jobs(client: Any, prefix: str) -> Iterable[tuple[str, str]]:
    """The caller's recent names, and ids of any age. For ``ARRAY.``, the array's members."""
    from p2p.cli import job_names

    with suppress(job_names.NamesUnavailable):
        named = [job for job in job_names.recent(client.get) if _ONE_WORD.fullmatch(job["name"])]
        yield job_names.LAST, "your last job"
        yield from ((job["name"], f"{job['state']} {job['number']}") for job in named)
    array, is_member, _ = prefix.rpartition(".")
    if is_member:
        rows = _members(client, array)
    else:
        rows = client.get(f"/job_ids?{urlencode({'prefix': prefix, 'limit': MAX_OFFERED})}")["ids"]
    for row in rows:
        word = f"{array}.{row['id'].partition('.')[2]}" if is_member else row["id"]
        yield word, _harmless(f"{row['state']} {row.get('name') or row['kind']}")


def _members(client: Any, array: str) -> list[AnyRecord]:
    from p2p.cli.ids import full_id
    from p2p.system.errors import CliError

    try:
        with redirect_stderr(io.StringIO()):  # a note on which job was chosen would garble the prompt
            id = full_id(client, array, suggest=False)
        return records_in(client.get(f"/jobs?{urlencode({'array': id, 'limit': MAX_OFFERED})}"))
    except CliError:  # the dot may be part of a name
        return []


def _nodes(client: Any, prefix: str) -> Iterable[tuple[str, str]]:
    for name, node in client.get("/nodes")["nodes"].items():
        yield name, _harmless(f"{node['role']} {node['state']}")


def _kinds(client: Any, prefix: str) -> Iterable[tuple[str, str]]:
    response = client.get("/work_queue_status")
    for kind in {*response["by_kind"], *response["totals"]}:
        yield kind, ""


def _groups(client: Any, prefix: str) -> Iterable[tuple[str, str]]:
    for group in {job["group"] for job in records_in(client.get(f"/jobs?limit={MAX_OFFERED}"))}:
        yield group, ""


def _daemons(client: Any, prefix: str) -> Iterable[tuple[str, str]]:
    for name, daemon in client.get("/daemons").items():
        yield name, _harmless(daemon["state"])


def _schedules(client: Any, prefix: str) -> Iterable[tuple[str, str]]:
    for row in client.get("/schedules")["schedules"]:
        yield row["name"], _harmless(row["schedule"]["cron"])


def _files(client: Any, prefix: str) -> Iterable[tuple[str, str]]:
    """Names of files; for ``NAME@`` the versions of that name."""
    name, at, _ = prefix.partition("@")
    if at:
        rows = client.get(f"/files/{quote(name)}")["versions"]
    else:
        rows = client.get(f"/files?{urlencode({'prefix': prefix, 'limit': MAX_OFFERED})}")["files"]
    for row in rows:
        yield f"{row['name']}@{row['version']}" if at else row["name"], _harmless(f"{row['kind']} {row['files']} files")


a_job, a_node, a_kind, a_group = map(_completer, (_jobs, _nodes, _kinds, _groups))
a_daemon, a_schedule, a_file = map(_completer, (_daemons, _schedules, _files))


def a_state(ctx: Any, args: list[str], incomplete: str) -> Offer:
    return [(state, "") for state in STATES if state.startswith(incomplete)]
