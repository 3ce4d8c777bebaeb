"""``jobs``, ``job``, ``why``, ``cancel``, ``retry``, ``release``: show jobs and change them."""

from __future__ import annotations

import time
from typing import Annotated, Any
from urllib.parse import quote, urlencode

import typer

from coordination.jobs import outcome
from p2p.cli import pages, processes
from p2p.cli.call import Answer, Call, JsonObject, command
from p2p.cli.client import Client
from p2p.cli.complete import a_group, a_job, a_kind, a_node, a_state
from p2p.cli.ids import full_id, full_ids
from p2p.cli.log_lines import last_lines
from p2p.cli.output import failures as show_failures
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import terminal
from p2p.cli.output.cluster import gone_for
from p2p.cli.output.terminal import Table
from p2p.errors import CliError, Failed, Usage

app = typer.Typer()
FAILED_SHOWN = 20  # attempts, below the jobs of a node

Id = Annotated[
    str,
    typer.Argument(
        metavar="ID",
        help="The id of a job or an array, or its beginning; ARRAY.INDEX is a member.",
        autocompletion=a_job,
    ),
]
Ids = Annotated[
    list[str],
    typer.Argument(
        metavar="ID…",
        help="Ids of jobs or arrays, or their beginnings; ARRAY.INDEX is a member.",
        autocompletion=a_job,
    ),
]


@command(app, "jobs")
def jobs(
    call: Call,
    state: Annotated[
        str | None,
        typer.Option(
            "--state",
            metavar="STATE",
            help="Only jobs in this state: waiting, pending, claimed, running, completed, failed or cancelled.",
            autocompletion=a_state,
        ),
    ] = None,
    kind: Annotated[
        str | None, typer.Option("--kind", metavar="KIND", help="Only jobs of this kind.", autocompletion=a_kind)
    ] = None,
    group: Annotated[
        str | None, typer.Option("--group", metavar="GROUP", help="Only jobs of this group.", autocompletion=a_group)
    ] = None,
    node: Annotated[
        str | None,
        typer.Option(
            "--node",
            metavar="NODE",
            help="Only jobs that it has, or had last.",
            autocompletion=a_node,
        ),
    ] = None,
    array: Annotated[
        str | None,
        typer.Option("--array", metavar="ID", help="Only the members of this array.", autocompletion=a_job),
    ] = None,
    search: Annotated[
        str | None,
        typer.Option(
            "--search", "-q", metavar="TEXT", help="Only jobs in whose id, name, command, node or error this text is."
        ),
    ] = None,
    members: Annotated[
        bool, typer.Option("--members", help="Each member of an array in a row of its own, the newest jobs first.")
    ] = False,
    limit: Annotated[int, typer.Option("--limit", metavar="N", help="Shows at most so many; 0 means all.")] = 100,
) -> None:
    """Lists jobs: what runs, then what waits, then what has ended, the newest first.

    An array is one row, with a bar of its members: = done, > in progress, . to do, - cancelled, x failed.
    The members are listed with --array ID, and where --node, --search or --members ask for single jobs; --json always
    has them. Their ids are ARRAY.INDEX. With --node the attempts follow that have failed there in the last day. However
    many jobs there are, they are printed page by page as they come.
    """
    if limit < 0:
        raise Usage("--limit: must be 0 or more; 0 means all")
    client = call.client()
    array = full_id(client, array, ask=client.read) if array is not None else None
    filters = {"state": state, "kind": kind, "group": group, "worker": node, "array": array, "q": search}
    wanted = {name: value for name, value in filters.items() if value is not None}
    if call.as_json:
        pages.show(client, wanted, limit, pages.AsDocument())
    else:
        single = members or not wanted.keys().isdisjoint(("worker", "array", "q"))
        pages.show(client, wanted, limit, pages.AsTable(), path=pages.JOBS if single else pages.FOR_PEOPLE)
        if node is not None:
            terminal.show(_failed_there(client, node))


def _failed_there(client: Client, node: str) -> list[str | Table]:
    """The attempts that have failed on a node, whose jobs may be elsewhere by now; empty if there are none."""
    try:
        found = client.read(f"/work_queue/failed_attempts?{urlencode({'node': node, 'limit': FAILED_SHOWN})}")
    except Failed:
        return []  # the leader runs an earlier release
    return ["", *show_failures.of_node(node, found, time.time())] if found["attempts"] else []


@command(app, "job")
def job(call: Call, id: Id) -> Answer:
    """Shows one job or array: what it asked for, how it is, and its story.

    The story has every state that it went through, when, on which node, and why.
    """
    client = call.client()
    record = client.read(_path(full_id(client, id, ask=client.read)))
    return Answer(record, show_jobs.job(record, time.time(), _node_trouble(client, record)))


@command(app, "why")
def why(call: Call, id: Id) -> Answer:
    """Says why a job is where it is: why it waits, where it runs, why it failed.

    Of a pending job it says on how many nodes each of its requirements fails, and what comes closest; of a running one
    what its processes do now, or wait for, and what it wrote last.
    """
    client = call.client()
    record = client.read(_path(full_id(client, id, ask=client.read)))
    trouble = _node_trouble(client, record)
    why = show_jobs.why(record, time.time()) + (f"; but {trouble}" if trouble else "")
    data: JsonObject = {"id": record["id"], "state": record["state"], "user": record.get("user"), "why": why}
    lines: list[str | Table] = [show_jobs.line(f"{data['id']} is {data['state']}: {data['why']}")]
    data["warnings"] = outcome.warnings(record)
    lines += [show_jobs.line(f"  warning: {warning}") for warning in data["warnings"]]
    if hint := show_jobs.stderr_hint(record):
        lines.append(show_jobs.line(f"  details: {hint}"))
    if record["state"] == "running" and "counts" not in record:
        if not trouble:
            data["processes"] = doing = processes.ask(client, record)
            lines += processes.show(record["id"], doing)
        notes: list[str] = []
        data["last_lines"] = said = last_lines(client, record["id"], notes.append)
        lines += [show_jobs.line(f"  {stream}, at last: {text}") for stream, text in said.items()]
        lines += [show_jobs.line(f"  warning: {note}") for note in notes]
        data["warnings"] += notes
    lines += processes.stack_hint(client, record)
    return Answer(data, lines)


@command(app, "stack")
def stack(
    call: Call,
    id: Id,
    member: Annotated[
        int | None, typer.Option("--member", "--rank", metavar="N", help="Of a gang: the member of this rank.")
    ] = None,
) -> Answer:
    """Shows where in its Python code a running job is, and keeps that with the attempt. The job runs on meanwhile.

    Of a job that has ended it shows what was kept, as `p2pctl logs ID --stack` does: that is read before a job is ended
    for its time limit, or for showing no sign of life.
    """
    client = call.client()
    path = processes.stack_path(full_id(client, id, ask=client.read), rank=member)
    try:
        found = client.post(path, {})
    except Failed as error:
        if error.status != processes.RUNS_NOT:
            raise
        found = client.get(path)
    return Answer(found, processes.stack(found))


def _node_trouble(client: Client, record: JsonObject) -> str:
    """Why the node that has the job may not finish it: it is dead or suspect. Empty if nothing is known to be wrong.
    The queue itself shows a job as in progress until its lease ends, even if its node is dead."""
    if record["state"] not in ("claimed", "running") or "counts" in record:
        return ""
    workers = {str(one["worker"]) for one in record.get("members", ())} or {str(record["worker"])}
    try:
        members = client.get("/nodes?consistency=stale")["nodes"]
    except CliError:
        return ""
    gone = [f"{node} is {gone_for(members[node])}" for node in sorted(workers) if gone_for(members.get(node, {}))]
    return f"{', '.join(gone)}: unless it comes back soon, the job goes elsewhere" if gone else ""


Reason = Annotated[str, typer.Option("--reason", metavar="TEXT", help="Kept in the job's story.")]


@command(app, "cancel")
def cancel(call: Call, ids: Ids, reason: Reason = "operator") -> Answer:
    """Cancels jobs, whole arrays or single members; what runs gets SIGTERM, and SIGKILL after its grace."""
    return _for_each(call, ids, "cancel", {"reason": reason})


@command(app, "retry")
def retry(call: Call, ids: Ids) -> Answer:
    """Runs failed or cancelled jobs again, with a full set of attempts. Also accepts a completed job whose outputs are
    lost.

    A job continues from its last snapshot if it has one with checkpoints or declared outputs (--output). Otherwise it
    starts from the beginning.
    """
    return _for_each(call, ids, "retry", {})


@command(app, "release")
def release(call: Call, ids: Ids, reason: Reason = "operator") -> Answer:
    """Takes jobs away from their nodes and puts them back into the queue; no attempt is spent."""
    return _for_each(call, ids, "release", {"reason": reason})


def _for_each(call: Call, ids: list[str], verb: str, body: JsonObject) -> Answer:
    """Sends the order for one job after the other, and stops at the first that is refused, naming those that were done.
    All ids are completed before the first request."""
    client = call.client()
    done: list[JsonObject] = []
    for id in full_ids(client, ids):
        try:
            done.append(client.post_once(f"{_path(id)}/{verb}", body))
        except CliError as error:
            if done:
                error.sentence += f"; done before it: {', '.join(one['id'] for one in done)}"
            raise
    data: Any = {"jobs": done}
    return Answer(data, [show_jobs.line(_state(record)) for record in done])


def _path(id: str) -> str:
    return f"/jobs/{quote(id, safe='')}"


def _state(record: JsonObject) -> str:
    return outcome.sentence(record) if outcome.is_over(record) else f"{record['id']} is {record['state']}"
