"""``jobs apply``: makes a jobs.yaml the cluster's definition, with the folders that its kinds name."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from config import documents
from config.documents import Unreadable
from coordination.errors import InvalidInput
from p2p.cli.call import Answer, Call, JsonObject, argument, command, flag
from p2p.cli.client import Client
from p2p.cli.output.terminal import plain, say
from p2p.system.errors import Failed, Usage

if TYPE_CHECKING:
    from coordination.jobs.kinds import Kinds

app = typer.Typer()
SIGNS = {"add": "+", "change": "~", "remove": "-"}


@command(app, "apply")
def apply(
    call: Call,
    file: Annotated[Path | None, argument("FILE", "The jobs.yaml to apply.")] = None,
    dry_run: Annotated[bool, flag("--dry-run", "Only validate, and show what would change.")] = False,
    show: Annotated[bool, flag("--show", "Print the jobs.yaml that is in force, as it was written.")] = False,
    reset: Annotated[bool, flag("--reset", "Delete the applied definition, and use the leader's own file.")] = False,
    yes: Annotated[bool, flag("--yes", "Upload a working_dir larger than 1 GiB without confirmation.")] = False,
) -> Answer | None:
    """Apply a jobs.yaml with kinds, schedules and loops to the whole cluster.

    The folders that its kinds name are uploaded. New jobs use the definition immediately, and existing jobs keep
    theirs. The nodes' own files then have no effect. Needs the role admin.
    """
    if (file is not None) + show + reset != 1:
        raise Usage("give one of FILE, --show and --reset", "for example: p2pctl jobs apply config/jobs.yaml")
    client = call.client()
    path = "/definition?dry_run=1" if dry_run else "/definition"
    try:
        if show:
            return _show(client, as_json=call.as_json)
        plan = client.delete(path) if file is None else _send(client, file, path, yes=yes)
    except Failed as error:
        if error.status == 404:
            raise Failed("the cluster runs an older release without definitions", "upgrade every voter") from None
        raise
    lines = [*map(_change, plan["changes"]), *(f"warning: {text}" for text in plan["warnings"]), _outcome(plan)]
    return Answer(plan, [plain(line) for line in lines])


def _show(client: Client, *, as_json: bool) -> Answer | None:
    with client.stream("/definition") as response:
        content = response.read()
        version = int(response.headers["X-P2P-Definition"])
    if as_json:
        return Answer({"version": version, "text": content.decode()})
    sys.stdout.buffer.write(content)  # YAML has no control characters
    return None


def _send(client: Client, file: Path, path: str, *, yes: bool) -> JsonObject:
    from coordination.jobs.kinds import FILE_NAME, MAX_APPLIED_BYTES, Kinds

    try:
        kinds = Kinds.parse(documents.read(file, MAX_APPLIED_BYTES), file)
    except OSError as error:
        raise Usage(f"{file}: {error.strerror}") from None
    except Unreadable as error:
        raise Usage(error.at(file)) from None
    except InvalidInput as error:
        raise Usage(str(error)) from None
    folders = {folder: _send_folder(client, kinds, file, folder, yes=yes) for folder in kinds.named_folders}
    try:
        return client.post(path, {"text": kinds.text, "folders": folders})
    except Failed as error:
        if error.status == 422 and f"{FILE_NAME}:" in error.sentence:
            raise Usage(f"{file}:{error.sentence.partition(f'{FILE_NAME}:')[2]}") from None
        raise


def _send_folder(client: Client, kinds: Kinds, file: Path, folder: str, *, yes: bool) -> dict[str, Any]:
    from p2p.cli.submit import working_folder
    from p2p.transfer.sending.omitted import JOB_FILE

    jobs = [kind.model_dump(exclude_unset=True) for kind in kinds.by_name.values() if kind.working_dir == folder]
    beside = file.parent if file.is_file() and not file.is_relative_to("/dev") else Path()
    try:
        working = working_folder.WorkingFolder(working_folder.find(folder, beside))
        working.leave_out(file, JOB_FILE)
        fields = working.send(client, jobs, yes=yes)
    except Usage as error:
        located = kinds.error_at(("kinds", kinds.named_folders[folder]), "working_dir", error.sentence)
        raise Usage(str(located), error.hint or f"the path is relative to {file}") from None
    for line in working.left_out():
        say(line)
    return fields


def _change(change: JsonObject) -> str:
    line = f"{SIGNS[change['action']]} {change['path']}"
    if "after" not in change:
        return line
    before, after = (json.dumps(change[side], ensure_ascii=False) for side in ("before", "after"))
    return f"{line}: {before} -> {after}"


def _outcome(plan: JsonObject) -> str:
    in_force = f"version {plan['version']}" if plan["version"] else "the leader's file"
    if not plan["changes"]:
        return f"no changes; {in_force} is in force"
    if plan["dry_run"]:
        return f"dry run; {in_force} stays in force"
    return f"{in_force} is in force; existing jobs keep their definition"
