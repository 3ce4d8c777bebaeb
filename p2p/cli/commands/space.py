"""``rm`` deletes the files of jobs, and ``files usage`` shows which jobs take the space."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

import typer

from coordination.jobs.received import as_record
from coordination.wording import size_of
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, option
from p2p.cli.client import CliClient
from p2p.cli.complete import a_job
from p2p.cli.ids import full_ids
from p2p.cli.output.terminal import Table
from p2p.system.errors import CommandFailed
from p2p.transfer.fetching.results import named

app = typer.Typer()
PARTS = ("outputs", "snapshots", "logs", "inputs")
WHEN_FREED = "after files.keep_unused_hours without use, or after an hour if a node needs it"


@command(app, "rm")
def rm(
    call: Invocation,
    ids: Annotated[list[str], argument("ID…", "Finished jobs, arrays or runs (ARRAY.INDEX).", a_job)],
    force: Annotated[bool, flag("--force", "Delete the files of pinned jobs too.")] = False,
    inputs: Annotated[
        bool, flag("--inputs", "Also delete the working directory and inputs. The job then cannot be retried.")
    ] = False,
) -> CommandResult:
    """Delete the outputs, checkpoints and logs of finished jobs on all nodes, including copies saved while they ran.

    The record of a job stays. Content that another job or a name needs stays too. Nothing is deleted if one of the jobs
    is unfinished, or pinned without --force.
    """
    client = call.client()
    ids = full_ids(client, ids, changes=True)
    is_repeat = all(_is_deleted(client, id, inputs=inputs) for id in ids)
    try:
        response = client.post("/delete-job-files", {"ids": ids, "force": force, "inputs": inputs})
    except CommandFailed as error:
        if error.field == "force":
            raise CommandFailed(
                error.sentence, "to delete its files anyway, add --force", status=error.status
            ) from None
        raise
    count = response["jobs"]
    files = f"the files of {count:,} job{'s' * (count != 1)}"
    lines = freed_lines(f"{files} were already deleted" if is_repeat else f"deleted {files}", response)
    if response["skipped"]:
        lines.append(f"skipped, because they were retried, pinned or pruned meanwhile: {named(response['skipped'])}")
    return CommandResult(response, lines, int(bool(response["skipped"])))


def _is_deleted(client: CliClient, id: str, *, inputs: bool) -> bool:
    """Whether everything that ``rm`` would delete of this job is gone already."""
    try:
        deleted = as_record(client.get(f"/jobs/{id}")).get("files_deleted")
    except CommandFailed:  # the deletion itself reports it
        return False
    return bool(deleted and deleted["logs"] and (deleted["inputs"] or not inputs))


def freed_lines(action: str, response: JsonObject) -> list[str]:
    """The `action`, with how much space it has freed on which nodes."""
    where = ", ".join(f"{size_of(size)} on {node}" for node, size in response["nodes"].items())
    freed = where if len(response["nodes"]) == 1 else size_of(response["freed_bytes"]) + (f" ({where})" * bool(where))
    lines = [f"{action}; freed {freed}"]
    if response["later"]:
        lines.append(f"not finished on {named(response['later'])}: the space there is freed later, {WHEN_FREED}")
    return lines


def usage(
    call: Invocation,
    limit: Annotated[int, option("--limit", "N", "Number of rows in each table.", min=1, max=1_000)] = 10,
) -> CommandResult:
    """Show storage usage by job, user, name and node."""
    response = call.client().read(f"/file-usage?limit={limit}")
    return CommandResult(response, list(_usage_tables(response)))


def _usage_tables(usage: JsonObject) -> Iterator[str | Table]:
    jobs = [
        (
            job["id"],
            job["name"] or "-",
            job["user"] or "-",
            job["state"] + ", pinned" * job["pinned"],
            *(size_of(job[part]) if job[part] else "-" for part in (*PARTS, "size")),
        )
        for job in usage["jobs"]
    ]
    parts = tuple(part.upper() for part in PARTS)
    tables = {"jobs": Table(("JOB", "NAME", "USER", "STATE", *parts, "SIZE"), jobs, wide=("NAME",), spare=parts[::-1])}
    for key, head, label, count in (
        ("users", "USER", "user", "jobs"),
        ("job_names", "JOB NAME", "name", "jobs"),
        ("names", "NAMED FILES", "name", "versions"),
    ):
        rows = [(group[label] or "-", f"{group[count]:,}", size_of(group["size"])) for group in usage[key]]
        tables[key] = Table((head, count.upper(), "SIZE"), rows, wide=(head,))
    for key, table in tables.items():
        if usage[key]:
            yield table
            if more := usage["counts"][key] - len(usage[key]):
                yield f"and {more:,} more; see --limit"
            yield ""
    sizes = ("used_bytes", "limit_bytes", "disk_free_bytes", "cache_bytes", "cache_limit_bytes")
    nodes = [*usage["nodes"], *({"node": node} for node in usage["silent"])]
    yield Table(
        ("NODE", "USED", "ALLOWED", "DISK FREE", "CACHES", "CACHE LIMIT"),
        [(node["node"], *(size_of(node[size]) if size in node else "?" for size in sizes)) for node in nodes],
    )
    yield ""
    if any(node.get("cache_bytes") for node in nodes):
        yield "Caches hold environments, URL inputs, packages, models of jobs in images, and confined users' ~/.cache."
        yield "To empty them: p2pctl nodes clean --caches NODE"
    if not usage["size"]:
        yield "No job or name has files."
        return
    yield f"{size_of(usage['size'])} in total for one copy. Shared content is counted for each owner."
    if waiting := usage.get("in_one_place"):
        yield f"Waiting for a copy at another site or machine: {waiting:,} of the stored folders and snapshots."
    yield "To free space: p2pctl jobs rm JOB (add --inputs for INPUTS), or p2pctl files drop NAME"
