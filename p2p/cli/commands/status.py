"""``status``: the state of the cluster's nodes. `cluster_requests` collects it."""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from typing import Annotated

from coordination.jobs.received import AnyRecord, records_in
from p2p.cli.call import CommandResult, Invocation, JsonObject, flag, option
from p2p.cli.client import CliClient
from p2p.cli.commands import cluster_requests
from p2p.cli.job_numbers import numbering
from p2p.cli.jobs import row_notes
from p2p.cli.output import archive_status, terminal
from p2p.cli.output import cluster as show
from p2p.system.background import Background
from p2p.system.errors import CliError, Usage

STATUS_CONNECTIONS = 3  # for the voters, the alerts and the archive
JOBS_CHECKED = 100  # for warnings; the list starts with the running ones


def status(
    call: Invocation,
    since: Annotated[
        str | None,
        option("--since", "WHEN", "Summarize the period since an age such as 7d, or a time such as 2026-01-31T08:00."),
    ] = None,
    whole: Annotated[bool, flag("--all", "With --since, show everything instead of one screen.")] = False,
) -> CommandResult:
    """Show each node's role, state and replication lag.

    Works without a leader. LAG is the number of journal entries that a node's replica of the queue is behind, and JOBS
    is the number of jobs running on the node. On a terminal, recent jobs with warnings are listed too.

    With --since, show what happened instead: how busy the GPUs were, the work of each kind, the current models, the
    deploys and the incidents.
    """
    if since is not None:
        from p2p.cli.commands import summary  # the plain status starts faster without it

        return summary.summarize(call, since, whole=whole)
    if whole:
        raise Usage("--all needs --since", "p2pctl status --since 7d --all")
    client = call.client()
    shows_jobs = terminal.is_terminal(sys.stdout) and not call.as_json
    client.open_ahead(row_notes.MOST_ARRAYS if shows_jobs else STATUS_CONNECTIONS)
    own_status = client.get(cluster_requests.OWN_STATUS)
    has_leader = own_status.get("leader_id") is not None
    archive = Background(lambda: _archive(client) if has_leader else {})
    recent = Background(lambda: _recent_jobs(client) if has_leader and shows_jobs else [])
    data = cluster_requests.status(client.get, own_status)
    numbered = numbering(client.get)
    shown = [numbered(part) if isinstance(part, str) else part for part in show.status(data)]
    if jobs := recent.result():
        shown += show.job_warnings(jobs, time.time())
    if line := archive_status.describe(archive.result()):
        return CommandResult({**data, "archive": archive.result()}, [*shown, line])
    return CommandResult(data, shown)


def _archive(client: CliClient) -> JsonObject:
    with suppress(CliError):  # the status is shown without it
        return client.get("/admin/archive")
    return {}


def _recent_jobs(client: CliClient) -> list[AnyRecord]:
    with suppress(CliError):
        return row_notes.with_array_warnings(client.get, records_in(client.get(f"/job_list?limit={JOBS_CHECKED}")))
    return []
