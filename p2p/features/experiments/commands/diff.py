"""``diff``: shows how two jobs differ in their fields and their code."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Iterator
from typing import Annotated, Any

import typer

from coordination.wording import param_text
from p2p.cli import job_specs, transfers
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command
from p2p.cli.client import CliClient
from p2p.cli.complete import a_job
from p2p.cli.job_specs import Spec
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.features.experiments.commands import code_diff
from p2p.system.errors import CliError

app = typer.Typer()
NOT_COMPARED = ("rerun_of", "not_sent", "project", "working_dir")
AS_TEXT = ("slurm.script", "stdin")  # compared line by line
MAX_VALUE_CHARS = 300
_HELP = "Job, array or run (ARRAY.INDEX)."


@command(app, "diff")
def diff(
    call: Invocation,
    old: Annotated[str, argument("OLD", _HELP, a_job)],
    new: Annotated[str, argument("NEW", _HELP, a_job)],
) -> CommandResult:
    """Show how two jobs differ: fields, params, environment, input versions, image digest, git state and code.

    The code is shown as a unified diff if both jobs were submitted with --working-dir. Added, removed and binary files
    and files above 256 KiB are only named, with their size. Values that look like credentials are compared, but not
    shown.

    The exit code is 0 whether or not the jobs differ.
    """
    client = call.client()
    first, second = job_specs.read(client, old), job_specs.read(client, new)
    image, unresolved = _image(first, second)
    fields = [*_fields(first, second), *image]
    code, warnings = _code(client, first, second)
    warnings += unresolved
    warnings += [
        f"{', '.join(job.hidden)} of {job.id}: private, so not compared" for job in (first, second) if job.hidden
    ]
    for warning in warnings:
        say(warning)
    data = {
        "ids": [first.id, second.id],
        "fields": fields,
        "code": [change._asdict() for change in code],
        "warnings": warnings,
    }
    if not call.as_json:
        for line in list(_lines(fields, code)) or ["no differences" + (" in what was compared" if warnings else "")]:
            terminal.out("\t".join(map(terminal.plain, line.split("\t"))) if terminal.is_terminal(sys.stdout) else line)
    return CommandResult(data)


def _fields(first: Spec, second: Spec) -> Iterator[JsonObject]:
    """``{"field", "old", "new"}`` for each value that differs. A value that a job does not set is None."""
    old, new = _flat(first.body), _flat(second.body)
    shown_old, shown_new = _flat(first.masked), _flat(second.masked)
    for name in dict.fromkeys([*old, *new]):
        if any(f"{name}.".startswith(f"{hidden}.") for hidden in (*first.hidden, *second.hidden)):
            continue
        path = name.removeprefix("inputs.") if name.startswith("inputs.") else None
        if old.get(name) != new.get(name):
            yield {"field": name, "old": shown_old.get(name), "new": shown_new.get(name)}
        elif path is not None and first.input_roots.get(path) != second.input_roots.get(path):
            yield {"field": name, "old": shown_old[name], "new": f"{shown_new[name]} (stored again with other content)"}


def _image(first: Spec, second: Spec) -> tuple[list[JsonObject], list[str]]:
    """The difference between the images that two tags were resolved to, or the reason why that is unknown."""
    if "image" not in first.body or "image" not in second.body:
        return [], []
    old, new = (job.image_digest or job.image_id for job in (first, second))
    if unknown := [job.id for job, name in ((first, old), (second, new)) if not name]:
        return [], [f"the images are not compared, because no digest is recorded for {' and '.join(unknown)}"]
    is_same = old == new or (first.image_id and first.image_id == second.image_id)
    return [] if is_same else [{"field": "image_digest", "old": old, "new": new}], []


def _flat(body: JsonObject) -> JsonObject:
    """The values by dotted name. The values of a grid with one run count as params."""
    body = {name: value for name, value in body.items() if name not in NOT_COMPARED}
    params = {name: param_text(value) for name, value in body.get("params", {}).items()}
    if isinstance(body.get("grid"), list) and len(body["grid"]) == 1:
        params |= body.pop("grid")[0]
    return dict(_leaves(body | {"params": params}, ""))


def _leaves(mapping: JsonObject, prefix: str) -> Iterator[tuple[str, Any]]:
    for name, value in mapping.items():
        if isinstance(value, dict):
            yield from _leaves(value, f"{prefix}{name}.")
        else:
            yield prefix + name, value


def _code(client: CliClient, first: Spec, second: Spec) -> tuple[list[code_diff.FileChange], list[str]]:
    """The changed files, and the reasons why the code is not compared."""
    old, new = (job.body.get("working_dir") for job in (first, second))
    if old is None or new is None:
        local = [
            job.id for job in (first, second) if "working_dir" not in job.body and (old or new or "cwd" in job.body)
        ]
        return [], [f"the code is not compared, because {' and '.join(local)} had no --working-dir"] if local else []
    if old == new:
        return [], []
    if gone := [f"{job.id}: {job.deleted['working_dir']}" for job in (first, second) if "working_dir" in job.deleted]:
        return [], [f"the code differs, but cannot be compared; {reason}" for reason in gone]
    try:
        with transfers.errors():
            return list(code_diff.compare(client.address(), old, new)), []
    except CliError as error:
        return [], [f"the code differs, but cannot be compared: {error.sentence}"]


def _lines(fields: list[JsonObject], code: list[code_diff.FileChange]) -> Iterator[str]:
    texts = [
        field for field in fields if field["field"] in AS_TEXT and _is_short(field["old"]) and _is_short(field["new"])
    ]
    for field in fields:
        if field not in texts:
            old, new = (_shown(field["field"], field[side]) for side in ("old", "new"))
            yield terminal.plain(f"{field['field']}: {old} -> {new}" + (" (differs)" if old == new else ""))
    yield from (terminal.plain(f"{file.change}: {file.path} ({file.note})") for file in code if file.note)
    for field in texts:
        yield from code_diff.unified(
            field["old"] or "", field["new"] or "", f"a/({field['field']})", f"b/({field['field']})"
        )
    for change in code:
        yield from change.lines


def _is_short(text: str | None) -> bool:
    """Whether the text has no very long lines, such as those of pickled function calls."""
    return max(map(len, (text or "").split("\n"))) <= MAX_VALUE_CHARS


def _shown(field: str, value: Any) -> str:
    if value is None:
        return "(not set)"
    if field in ("command", "resume_with"):
        return shlex.join(value)
    text = value if isinstance(value, str) and value else json.dumps(value, ensure_ascii=False)
    return text if len(text) <= MAX_VALUE_CHARS else f"{text[:MAX_VALUE_CHARS]}…"
