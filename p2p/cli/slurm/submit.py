"""Turns a batch script and its options into a job: resolves dependencies, uploads the folder and submits."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Sequence
from typing import Any, NamedTuple

from p2p.cli import submission
from p2p.cli.client import Client
from p2p.cli.commands.submit import job_of, with_folder
from p2p.cli.ids import full_id
from p2p.cli.output import terminal
from p2p.cli.output_options import InvalidOutput
from p2p.cli.slurm import file_names, prologue
from p2p.cli.slurm.exports import exported
from p2p.cli.slurm.request import Options, Request
from p2p.cli.slurm.script import Script
from p2p.errors import CliError, Failed, Usage
from p2p.slurm import values

MOST_NAMED = 1_000  # unfinished jobs of one name that --dependency=singleton waits for
OPTIONS_OF_FIELDS = {
    "array": "array", "cwd": "chdir", "depends_on": "dependency", "group": "partition", "name": "job-name",
    "nodes": "nodes", "not_before": "begin", "requires.cpus": "cpus-per-task", "requires.gpu_model": "gres",
    "requires.gpus": "gres", "requires.labels": "constraint", "requires.memory_mb": "mem", "requires.node": "nodelist",
    "outputs": "outputs", "secrets": "secret", "timeout_seconds": "time",
}  # fmt: skip


class Source(NamedTuple):
    """A script with its default job name, its name in error messages, and its path."""

    script: Script
    name: str
    shown: str
    path: str = "(null)"


def say(text: str) -> None:
    """Print a warning about a difference from Slurm."""
    terminal.err(f"p2pctl: {terminal.plain(text)}")


def body_of(
    client: Client, job: Options, request: Request, source: Source, arguments: Sequence[str] = ()
) -> dict[str, Any]:
    """Upload the working directory, if any, and return the body of the job. Raises CliError."""
    flags, found = request.flags, source.script
    # A variable that holds a secret is not also copied from the submitter's environment.
    secret = {word.partition("=")[0] for several in flags["secret"] for word in several.split(",")}
    flags["env"] = exported(job.text("export"), found.variables - secret, os.environ)
    flags["depends-on"] = _dependencies(client, job, str(flags["name"]))
    upload = job.text("working-dir")
    here = submission.folder_of(None, no_cwd=False, has_command=True) if upload is None else None
    text = prologue.text_of(
        found.text,
        request.variables | {"SLURM_SUBMIT_HOST": socket.gethostname()},
        _files(job, uploaded=upload is not None or not (here or job.text("chdir"))),
        submitted_from=here,
        submitted=source.path,
        warning=_warning(job),
        in_bash=found.is_login_shell or found.loads_modules,
    )
    if len(text) > submission.MAX_STDIN_BYTES:
        raise Usage(
            f"the script is larger than the limit of {submission.MAX_STDIN_BYTES >> 10} KiB", "keep its data in a file"
        )
    flags["stdin"] = text
    command = ["sh", "-s", f"./{source.name}" if source.name.startswith("-") else source.name, *arguments]
    try:
        return _placed(client, job, flags, command)
    except InvalidOutput as error:
        given, _ = job.outputs()[error.position]
        raise given.wrong("outputs", error.reason) from None


def _placed(client: Client, job: Options, flags: dict[str, Any], command: list[str]) -> dict[str, Any]:
    """The body of the job, with the directory in which it starts."""
    if (upload := job.text("working-dir")) is not None:
        flags["cwd"] = job.text("chdir")
        return with_folder(client, flags, command, upload, no_cwd=False, yes=job.text("yes") is not None)
    flags["cwd"] = submission.folder_of(job.text("chdir"), no_cwd=False, has_command=True)
    return job_of(flags, command)


def _files(job: Options, *, uploaded: bool) -> prologue.Files:
    """The log files. An uploaded working directory is deleted with the job, so its logs go to $P2P_OUTPUT_DIR."""
    usual = file_names.ARRAY if job.text("array") is not None else file_names.JOB
    mode = job.text("open-mode") or "t"
    if mode[0] not in "at":
        raise job.wrong("open-mode", "must be append or truncate")
    return prologue.Files(
        output=job.text("output") or ("" if uploaded else usual),
        error=job.text("error"),
        input=job.text("input") or prologue.NOWHERE,
        folder='"$P2P_OUTPUT_DIR"/' if uploaded else "",
        append=mode.startswith("a"),
    )


def _warning(job: Options) -> tuple[values.Signal, int] | None:
    signal, limit = job.read("signal", values.signal), job.read("time", values.seconds)
    if signal is None:
        return None
    if limit is None:
        say("--signal has no effect without a time limit: add --time")
        return None
    return signal, max(limit - signal.seconds, 1)


def _dependencies(client: Client, job: Options, name: str) -> list[str]:
    """The ids for which the job waits."""
    found: list[str] = []
    for one in job.read("dependency", values.dependencies) or ():
        if one == values.SINGLETON:
            found += _unfinished(client, name)
            continue
        id, colon, end = one.partition(":")
        try:
            found.append(f"{full_id(client, id)}{colon}{end}")
        except CliError as error:
            error.sentence = job.wrong("dependency", error.sentence).sentence
            raise
    return found


def _unfinished(client: Client, name: str) -> list[str]:
    """Dependencies on the submitter's unfinished jobs of this name."""
    from p2p.cli import pages

    found = []
    for state in ("running", "claimed", "pending", "waiting"):
        mine = pages.of_user(client.read, {"state": state}, None, path=pages.FOR_PEOPLE)
        found += [row["id"] for row in mine if row.get("name") == name]
    return [f"{id}:ended" for id in dict.fromkeys(found)][:MOST_NAMED]


def submit(client: Client, body: dict[str, Any]) -> dict[str, Any]:
    """Submit the job. An error about a field names the corresponding option. Raises CliError."""
    try:
        return client.post_once("/jobs", body)
    except Failed as error:
        for field, option in OPTIONS_OF_FIELDS.items():
            if re.match(rf"{re.escape(field)}(?:[.\[]|$)", error.field):
                raise Failed(f"--{option}: {error.sentence}", error.hint, status=error.status) from None
        raise
