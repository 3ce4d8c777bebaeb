"""``keep``: pins jobs against automatic deletion."""

from __future__ import annotations

from typing import Annotated

import typer

from coordination.jobs.outcome import deletion
from coordination.jobs.received import as_record
from p2p.cli.call import CommandResult, Invocation, command, flag
from p2p.cli.ids import full_ids
from p2p.cli.jobs.selection import Ids
from p2p.cli.output.terminal import plain
from p2p.system.errors import CommandFailed
from p2p.transfer.fetching.results import record_batches

app = typer.Typer()


@command(app, "keep")
def keep(
    call: Invocation, ids: Ids, undo: Annotated[bool, flag("--undo", "Remove the pins.")] = False
) -> CommandResult:
    """Pin jobs, so that their records, files and logs are never deleted automatically.

    The pin of an array covers all its runs. A job can be pinned before it finishes.
    """
    client, done, unknown = call.client(), list[str](), list[str]()
    for batch in record_batches(full_ids(client, ids, changes=undo)):
        response = client.post("/retention/keep", {"ids": batch, "pinned": not undo})
        done += response["ids"]
        unknown += response["unknown"]
    verb = "unpinned" if undo else "pinned"
    if unknown:
        hint = "pin the array if a run has no record yet"
        raise CommandFailed(f"there is no job {', '.join(unknown)}", f"{verb}: {', '.join(done)}" if done else hint)
    lines = []
    for id in done:
        record = as_record(client.get(f"/jobs/{id}")) if not undo or "." in id else {}
        if undo and record.get("pinned"):
            lines.append(plain(f"{id} is still pinned by its array"))
        elif not undo and "files_deleted" in record:
            lines.append(plain(f"{id} is pinned, but its files were {deletion(record['files_deleted'])}"))
        else:
            lines.append(plain(f"{id} is {verb}"))
    return CommandResult({"ids": done, "pinned": not undo}, lines)
