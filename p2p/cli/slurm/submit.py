"""Turns a batch script and its options into a job: resolves dependencies, uploads the folder and submits."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any, NamedTuple

from p2p.cli import submission
from p2p.cli.client import Client
from p2p.cli.commands.submit import job_of, with_folder
from p2p.cli.ids import full_id
from p2p.cli.output import terminal
from p2p.cli.output_options import InvalidOutput
from p2p.cli.slurm.exports import exported
from p2p.cli.slurm.request import Options, Request
from p2p.cli.slurm.script import Script
from p2p.errors import CliError, Failed
from p2p.slurm import file_names, values
from p2p.slurm.spec import NOWHERE, PROGRAM, Batch

MOST_NAMED = 1_000  # unfinished jobs of one name that --dependency=singleton waits for
SIGNALS = {  # the numbers on Linux, where the job runs
    "HUP": 1, "INT": 2, "QUIT": 3, "ABRT": 6, "KILL": 9, "USR1": 10, "USR2": 12, "PIPE": 13, "ALRM": 14, "TERM": 15,
    "CHLD": 17, "CONT": 18, "STOP": 19, "TSTP": 20, "TTIN": 21, "TTOU": 22, "URG": 23, "XCPU": 24, "WINCH": 28,
}  # fmt: skip
OPTIONS_OF_FIELDS = {
    "array": "array", "cwd": "chdir", "depends_on": "dependency", "group": "partition", "name": "job-name",
    "nodes": "nodes", "not_before": "begin", "requires.cpus": "cpus-per-task", "requires.gpu_model": "gres",
    "requires.gpus": "gres", "requires.labels": "constraint", "requires.memory_mb": "mem", "requires.node": "nodelist",
    "outputs": "outputs", "secrets": "secret", "timeout_seconds": "time", "slurm.environment": "export",
}  # fmt: skip


class Source(NamedTuple):
    """A script with its default job name, its name in error messages, and its path."""

    script: Script
    name: str
    shown: str
    path: str = ""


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
    environment = dict(
        word.split("=", 1) for word in exported(job.text("export"), found.variables - secret, os.environ)
    )
    flags["depends-on"] = _dependencies(client, job, str(flags["name"]))
    upload = job.text("working-dir")
    here = submission.folder_of(None, no_cwd=False, has_command=True) if upload is None else None
    variables = request.variables | {"SLURM_SUBMIT_HOST": socket.gethostname()}
    named = {"env": environment}
    submission.pass_own_secrets_by_name(named)
    flags["secret"] += map("=".join, named.get("secrets", {}).items())
    batch = Batch(
        script=found.text,
        path=source.path,
        variables=variables | ({"SLURM_SUBMIT_DIR": here} if here is not None else {}),
        environment=environment,
        **_files(job, uploaded=upload is not None or not (here or job.text("chdir"))),
        **_warning(job),
    )
    flags |= {"slurm": asdict(batch), "signal": "group"}
    command = [PROGRAM, source.name, *arguments]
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


def _files(job: Options, *, uploaded: bool) -> dict[str, Any]:
    """The fields of `Batch` for its files. An uploaded working directory is deleted with the job, so its logs go to
    $P2P_OUTPUT_DIR."""
    usual = file_names.ARRAY if job.text("array") is not None else file_names.JOB
    mode = {"": "", "a": "append", "t": "truncate"}.get((job.text("open-mode") or "")[:1].lower())
    if mode is None:
        raise job.wrong("open-mode", "must be append or truncate")
    return {
        "output": job.text("output") or (NOWHERE if uploaded else usual),
        "error": job.text("error") or "",
        "input": job.text("input") or NOWHERE,
        "open_mode": mode,
        "into_outputs": uploaded,
    }


def _warning(job: Options) -> dict[str, Any]:
    """The fields of `Batch` for the time limit and the signal before it."""
    signal, limit = job.read("signal", values.signal), job.read("time", values.seconds)
    if signal is not None and limit is None:
        say("--signal has no effect without a time limit: add --time")
    if signal is None or limit is None:
        return {"time_limit": limit or 0}
    number = int(signal.name) if signal.name.isdigit() else SIGNALS.get(signal.name, 0)
    if not 1 <= number <= 64:
        raise job.wrong("signal", f"there is no signal {signal.name}")
    return {"time_limit": limit, "signal": number, "signal_seconds": signal.seconds, "signal_script": signal.to_script}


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
