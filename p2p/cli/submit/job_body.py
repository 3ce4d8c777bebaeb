"""Turns the options of a command into settings, and completes merged settings to the body of ``POST /jobs``.

For the latter, it looks up ids, checks paths and uploads the folder.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from coordination.jobs.values.image_paths import DOCKER
from p2p.cli.client import CliClient
from p2p.cli.ids import dependency
from p2p.cli.output.terminal import say
from p2p.cli.submit import submission
from p2p.jobfile import job_start
from p2p.jobfile.job_flags import of_flags
from p2p.jobfile.job_settings import Body, JobSettings, about_array, only_fields
from p2p.system.errors import CliError, Usage

if TYPE_CHECKING:
    from p2p.cli.submit.working_folder import WorkingFolder


def settings_of_options(options: Mapping[str, Any]) -> JobSettings:
    """The settings in the arguments of the function `submit`. Raises Usage."""
    flags = {flag_of(name): value for name, value in options.items() if name != "call"}
    if note := about_array(flags.get("array")):
        say(note)
    if flags.get("grid") and flags.get("grid-file"):
        raise Usage("--grid: cannot be combined with --grid-file", "add a column to the file")
    return of_flags(flags, say)


def flag_of(parameter: str) -> str:
    return parameter.rstrip("_").replace("_", "-")


def resolve(client: CliClient, fields: Body) -> None:
    """Completes the fields whose values come from standard input or from the cluster. Raises CliError."""
    wanted = fields.pop("stdin", False)
    if (
        text := submission.standard_input(fields.get("command", ()), wanted=wanted, source=sys.stdin.buffer)
    ) is not None:
        fields["stdin"] = text
    try:
        if "depends_on" in fields:
            fields["depends_on"] = [dependency(client, given) for given in fields["depends_on"]]
    except CliError as error:
        error.sentence = f"--depends-on: {error.sentence}"
        raise
    if "from" in fields or "best" in fields:
        fields["from"] = submission.sources_of(client, fields.get("from", {}), fields.pop("best", None))


def job_of(fields: Mapping[str, Any], command: Sequence[str], *, uploaded: Path | None = None) -> Body:
    """The body of one job. `uploaded` is its working directory, if it has one. Raises Usage naming the flag."""
    body = only_fields({**fields, "command": list(command) or None})
    job_start.pass_own_secrets_by_name(body)
    if command and body.get("image_mode") != DOCKER:  # an entry point may take a line of shell
        job_start.check_not_quoted(command)
    if "outputs" in body:
        body["outputs"] = submission.declared_outputs(body, command, uploaded)
    return body


def with_folder(
    client: CliClient,
    fields: Mapping[str, Any],
    command: Sequence[str],
    *,
    yes: bool,
    earlier: Mapping[str, Any] | None = None,
    working: WorkingFolder | None = None,
) -> Body:
    """Checks the fields, uploads their `working_dir`, and returns the body of the job. For a rerun, that body changes
    the `earlier` one. `working` is that directory, if its files are already chosen."""
    from p2p.cli.submit import working_folder

    with job_start.working_dir_in_errors():
        folder, cwd = job_start.find_working_dir(fields["working_dir"]), fields.get("cwd")
        mode = fields.get("image_mode") or (earlier or {}).get("image_mode")
        in_image = working_folder.in_image(folder, cwd, mode)
        place = None
        if in_image is None:
            place = working_folder.place_in(folder, cwd, no_cwd=bool(fields.get("no-cwd")), has_command=bool(command))
        body = job_of({**fields, "image_mode": mode, "cwd": in_image or place}, command, uploaded=folder)
        working = working or working_folder.WorkingFolder(folder)
        if place is not None and not working.has(place):
            raise Usage(f"--cwd: nothing in {place} is uploaded", "use --no-cwd to start at the top of the folder")
        if body.get("environment") and not body.get("from"):  # another job's outputs may provide the file
            working.check_environment(body["environment"])
        whole = {**(earlier or {}), "cwd": None, **body}
        return with_upload(body, working.send(client, [whole], yes=yes))


def with_upload(body: Body, sent: Body) -> Body:
    """The body with the fields of its uploaded folder. Its own links are added to those of the folder."""
    links = sent.get("links", {}) | body.get("links", {})
    return body | sent | ({"links": links} if links else {})
