"""``jobs``: the list of jobs."""

from __future__ import annotations

import time
from typing import Annotated
from urllib.parse import urlencode

from p2p.cli import owner_options
from p2p.cli.call import Invocation, flag, option
from p2p.cli.client import CliClient
from p2p.cli.complete import a_job, a_node, a_state
from p2p.cli.ids import full_id
from p2p.cli.jobs import pages
from p2p.cli.jobs.selection import Group, Kind
from p2p.cli.output import failures as show_failures
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table
from p2p.cli.owner_options import Mine, User
from p2p.system.errors import Usage

FAILED_SHOWN = 20  # attempts, below the jobs of a node
LIST_CONNECTIONS = 4  # for the nodes' states and the warnings of three arrays


def jobs(
    call: Invocation,
    state: Annotated[
        str | None,
        option(
            "--state",
            "STATE",
            "Only jobs in this state: waiting, pending, claimed, running, completed, failed or cancelled.",
            a_state,
        ),
    ] = None,
    kind: Kind = None,
    group: Group = None,
    user: User = None,
    mine: Mine = False,
    node: Annotated[
        str | None, option("--node", "NODE", "Only jobs that run, or last ran, on this node.", a_node)
    ] = None,
    array: Annotated[str | None, option("--array", "ID", "Only the runs of this array.", a_job)] = None,
    search: Annotated[
        str | None, option("--search -q", "TEXT", "Only jobs whose id, name, command, node or error contains TEXT.")
    ] = None,
    members: Annotated[bool, flag("--members", "List each run of an array in its own row, newest jobs first.")] = False,
    limit: Annotated[int, option("--limit", "N", "Maximum number of rows (0: no limit).")] = 100,
) -> None:
    """List jobs: running, then queued, then finished, newest first.

    An array is one row with a bar of its runs: = completed, - cancelled, x failed, . not finished.

    On a terminal, ID is the job's number, and STATE marks a job with a warning. In a pipe, ID is the full id, and
    DETAILS starts with the number. The column USER appears if some job's user differs from your login name.

    Runs are listed individually, as ARRAY.INDEX, with --array, --node, --search, --members or --json. With --node,
    the attempts that failed on that node in the last day are listed too. Long lists are printed page by page as they
    arrive.
    """
    if limit < 0:
        raise Usage("--limit: must be 0 or more; 0 means all")
    client = call.client()
    array = full_id(client, array, ask=client.read) if array is not None else None
    filters = {"state": state, "kind": kind, "group": group, "worker": node, "array": array, "q": search}
    wanted = {name: value for name, value in filters.items() if value is not None} | owner_options.as_query(user, mine)
    if call.as_json:
        pages.show(client, wanted, limit, pages.AsDocument())
    else:
        client.open_ahead(LIST_CONNECTIONS)
        single = members or not wanted.keys().isdisjoint(("worker", "array", "q"))
        pages.show(
            client,
            wanted,
            limit,
            pages.AsTable(client, users=not mine and user is None),
            path=pages.JOBS if single else pages.FOR_PEOPLE,
        )
        if node is not None:
            terminal.show(_failed_there(client, node))


def _failed_there(client: CliClient, node: str) -> list[str | Table]:
    """The attempts that failed on a node, including those of jobs that have moved to another node."""
    found = client.read(f"/work_queue/failed_attempts?{urlencode({'node': node, 'limit': FAILED_SHOWN})}")
    return ["", *show_failures.of_node(node, found, time.time())] if found["attempts"] else []
