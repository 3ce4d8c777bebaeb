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
from coordination.wording import clock, count
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, option
from p2p.cli.client import CliClient
from p2p.cli.output.terminal import plain, say
from p2p.jobfile import job_start
from p2p.system.errors import CommandFailed, Usage

if TYPE_CHECKING:
    from coordination.jobs.kinds import Kinds

app = typer.Typer()
SIGNS = {"add": "+", "change": "~", "remove": "-"}
MOST_FILES = 20  # changed ones that are printed for a definition


@command(app, "apply")
def apply(
    call: Invocation,
    file: Annotated[Path | None, argument("FILE", "The jobs.yaml to apply.")] = None,
    dry_run: Annotated[bool, flag("--dry-run", "Only validate, and show what would change.")] = False,
    show: Annotated[bool, flag("--show", "Print the jobs.yaml that is in force, as it was written.")] = False,
    reset: Annotated[bool, flag("--reset", "Delete the applied definition, and use the leader's own file.")] = False,
    replace: Annotated[
        bool,
        flag(
            "--replace/--no-replace", "Replace the populator's jobs that have not started, if their kind has changed."
        ),
    ] = True,
    allow_delete: Annotated[
        bool, flag("--allow-delete", "Accept that a smaller keep, or a removed reader of @new, deletes versions.")
    ] = False,
    history: Annotated[bool, flag("--history", "List the last ten applied definitions, with their changes.")] = False,
    version: Annotated[
        int | None, option("--version", "N", "With --show, the version to print (default: the one in force).", min=1)
    ] = None,
    revert: Annotated[int | None, option("--revert", "N", "Version to return to, with its code.", min=1)] = None,
    yes: Annotated[bool, flag("--yes", "Upload a working_dir larger than 1 GiB without confirmation.")] = False,
) -> CommandResult | None:
    """Apply a jobs.yaml with kinds, schedules and loops to the whole cluster, or return to an earlier one.

    The folders that its kinds name are uploaded. New jobs use the definition immediately, and running jobs keep
    theirs. The nodes' own files then have no effect. Needs the role admin.
    """
    if (file is not None) + show + reset + history + (revert is not None) != 1:
        choices = "FILE, --show, --history, --revert and --reset"
        raise Usage(f"give one of {choices}", "for example: p2pctl jobs apply config/jobs.yaml")
    if version is not None and not show:
        raise Usage("--version needs --show", f"to return to that version: p2pctl jobs apply --revert {version}")
    if not replace and file is None and not reset:
        raise Usage("--no-replace needs FILE or --reset", "for example: p2pctl jobs apply --no-replace jobs.yaml")
    client = call.client()
    try:
        if show:
            return _show(client, _path("/definition", version=version), as_json=call.as_json)
        if history:
            return _history(client)
        query = {"dry_run": dry_run or None, "allow_delete": allow_delete or None}
        if revert is not None:
            plan = client.post_once(_path("/definition/revert", **query), {"version": revert})
        else:
            path = _path("/definition", **query, replace=replace)
            plan = client.delete(path) if file is None else _send(client, file, path, yes=yes)
    except CommandFailed as error:
        if error.status == 404 and error.field == "version":
            raise CommandFailed(
                error.sentence, "list the versions with p2pctl jobs apply --history", status=404
            ) from None
        raise
    warnings = (f"warning: {text}" for text in plan["warnings"])
    lines = [*_changes(plan), *warnings, _outcome(plan, replaces=replace)]
    return CommandResult(plan, [plain(line) for line in lines])


def _path(route: str, **query: int | None) -> str:
    """Leaves out the parameters that are not set."""
    given = "&".join(f"{name}={int(value)}" for name, value in query.items() if value is not None)
    return f"{route}?{given}" if given else route


def _history(client: CliClient) -> CommandResult:
    found = client.get("/definition/history")
    lines = [line for version in found["versions"] for line in _about_version(version)]
    if not any(version["in_force"] for version in found["versions"]):
        lines.insert(0, "the leader's file is in force" if lines else "no definition has been applied")
    return CommandResult(found, [plain(line) for line in lines])


def _about_version(version: JsonObject) -> list[str]:
    facts = [
        f"version {version['version']}{' (in force)' if version['in_force'] else ''}",
        f"applied {clock(version['applied_at'])}" + (f" by {version['user']}" if version["user"] else ""),
        f"a return to version {version['reverted_to']}" if version["reverted_to"] else "",
    ]
    changes = _changes(version)
    if version["unlisted_changes"]:
        changes.append(f"and {count(version['unlisted_changes'], 'further change')}")
    nothing = "no change that affects jobs" if version["changes_known"] else "its changes were not recorded"
    return [", ".join(filter(None, facts)), *(f"  {line}" for line in changes or [nothing])]


def _show(client: CliClient, path: str, *, as_json: bool) -> CommandResult | None:
    with client.stream(path) as response:
        content = response.read()
        version = int(response.headers["X-P2P-Definition"])
    if as_json:
        return CommandResult({"version": version, "text": content.decode()})
    sys.stdout.buffer.write(content)  # YAML has no control characters
    return None


def _send(client: CliClient, file: Path, path: str, *, yes: bool) -> JsonObject:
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
    except CommandFailed as error:
        if error.status == 422 and f"{FILE_NAME}:" in error.sentence:
            raise Usage(f"{file}:{error.sentence.partition(f'{FILE_NAME}:')[2]}") from None
        raise


def _send_folder(client: CliClient, kinds: Kinds, file: Path, folder: str, *, yes: bool) -> dict[str, Any]:
    from p2p.cli.submit import working_folder
    from p2p.transfer.sending.omitted import JOB_FILE

    jobs = [kind.model_dump(exclude_unset=True) for kind in kinds.by_name.values() if folder in kind.folders]
    beside = file.parent if file.is_file() and not file.is_relative_to("/dev") else Path()
    try:
        working = working_folder.WorkingFolder(job_start.find_working_dir(folder, beside))
        working.leave_out(file, JOB_FILE)
        fields = working.send(client, jobs, yes=yes, with_times=False)  # or each checkout would be a new definition
    except Usage as error:
        located = kinds.error_at(("kinds", kinds.named_folders[folder]), "working_dir", error.sentence)
        raise Usage(str(located), error.hint or f"the path is relative to {file}") from None
    for line in working.left_out():
        say(line)
    return fields


def _changes(plan: JsonObject) -> list[str]:
    """Of a plan or a version."""
    files = [f"{SIGNS[change['action']]} file {change['path']}" for change in plan["changed_files"]]
    if len(files) > MOST_FILES:
        files[MOST_FILES:] = [f"and {count(len(files) - MOST_FILES, 'further file')}; --json lists them"]
    return [*map(_change, plan["changes"]), *files]


def _change(change: JsonObject) -> str:
    line = f"{SIGNS[change['action']]} {change['path']}"
    if "after" not in change:
        return line
    before, after = (json.dumps(change[side], ensure_ascii=False) for side in ("before", "after"))
    return f"{line}: {before} -> {after}"


def _outcome(plan: JsonObject, *, replaces: bool) -> str:
    in_force = f"version {plan['version']}" if plan["version"] else "the leader's file"
    jobs = count(plan["replaced"], "waiting job") if plan["replaced"] else ""
    replaced = jobs and (f"; {jobs} would be replaced" if plan["dry_run"] else f"; replaced {jobs}")
    if not plan["changes"]:
        return f"no changes; {in_force} is in force{replaced}"
    if plan["dry_run"]:
        return f"dry run; {in_force} stays in force{replaced}"
    return f"{in_force} is in force{replaced if replaces else '; existing jobs keep their definition'}"
