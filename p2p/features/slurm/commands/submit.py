"""Turns a batch script and its options into a job: resolves dependencies, uploads the folder and submits."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from coordination.jobs.received import as_submitted
from coordination.jobs.values.slurm import NOWHERE, PROGRAM, SubmittedScript
from p2p.cli.client import CliClient
from p2p.cli.ids import full_id
from p2p.cli.output.terminal import say
from p2p.cli.submit import submission
from p2p.cli.submit.job_body import job_of, with_folder
from p2p.cli.submit.output_options import InvalidOutput
from p2p.features.slurm import job_copy
from p2p.features.slurm.commands import exports
from p2p.features.slurm.commands.layout import NodeSize
from p2p.features.slurm.commands.options import JobOptions
from p2p.features.slurm.commands.request import SlurmJobRequest, labels_of
from p2p.features.slurm.commands.script import ParsedScript
from p2p.features.slurm.in_job import file_names, lists, values
from p2p.jobfile import job_flags, job_start
from p2p.system.errors import CliError, CommandFailed
from p2p.transfer.sending import git_state

if TYPE_CHECKING:
    from coordination.jobs.records import Submitted
MOST_NAMED = 1_000  # unfinished jobs of one name that --dependency=singleton waits for
MAX_EXPORT_BYTES = 512 << 10
OPTIONS_OF_FIELDS = {
    "array": "array", "cwd": "chdir", "depends_on": "dependency", "group": "partition", "name": "job-name",
    "nodes": "nodes", "not_before": "begin", "requires.cpus": "cpus-per-task", "requires.gpu_model": "gres",
    "requires.gpus": "gres", "requires.labels": "constraint", "requires.memory_mb": "mem", "requires.node": "nodelist",
    "outputs": "outputs", "secrets": "secret", "timeout_seconds": "time", "slurm.environment": "export",
    "env": "export", "priority": "priority", "requires.not_nodes": "exclude", "resume_with": "resume-with",
}  # fmt: skip


class ScriptSource(NamedTuple):
    """A script with its default job name, its name in error messages, its path and the job's input."""

    script: ParsedScript
    name: str
    shown: str
    path: str = ""
    stdin: str | None = None


def machines_of(client: CliClient, job: JobOptions) -> list[NodeSize]:
    """The nodes that the job's options allow. Raises CliError."""
    named, excluded = job.read("nodelist", lists.hosts), job.read("exclude", lists.hosts) or []
    labels, found = labels_of(job), []
    for name, node in client.get("/nodes")["nodes"].items():
        has = node.get("resources")
        is_allowed = name not in excluded and (not named or name in named)
        is_there = node["state"] in ("alive", "suspect") and has and has["cpus"]
        if is_allowed and is_there and all(has["labels"].get(label) == "true" for label in labels):
            found.append(NodeSize(has["cpus"], len(has["gpus"]), has["memory_mb"]))
    return found


def unknown_nodes(client: CliClient, excluded: Sequence[str]) -> list[str]:
    """A warning about excluded nodes that the cluster does not have. They may join later, so this is no error."""
    known = client.get("/nodes")["nodes"] if excluded else {}
    unknown = [name for name in excluded if name not in known]
    return [f"--exclude: there is no node {', '.join(unknown[:5])}"] if unknown else []


def body_of(
    client: CliClient, job: JobOptions, request: SlurmJobRequest, source: ScriptSource, arguments: Sequence[str] = ()
) -> dict[str, Any]:
    """Upload the working directory, if any, and return the body of the job. Raises CliError."""
    flags = request.flags
    flags["depends-on"] = _dependencies(client, job, str(flags["name"]))
    upload = job.text("working-dir")
    here = submission.folder_of(None, no_cwd=False, has_command=True) if upload is None else None
    origin = {"SLURM_SUBMIT_HOST": socket.gethostname()} | ({"SLURM_SUBMIT_DIR": here} if here is not None else {})
    batch = SubmittedScript(
        script=source.script.text,
        path=source.path,
        start_by=request.start_by,
        variables=request.variables | origin,
        environment=_environment(job, flags, source.script, shares_files=here is not None),
        **_files(job, here, uploaded=upload is not None or not (here or job.text("chdir"))),
        **_warning(job),
    )
    flags |= {"slurm": asdict(batch), "signal": "group", "stdin": source.stdin}
    try:
        body = _placed(client, job, flags, [PROGRAM, source.name, *arguments])
    except InvalidOutput as error:
        given, _ = job.outputs()[error.position]
        raise given.wrong("outputs", error.reason) from None
    if upload is not None:
        _refer_to_copy(body, source, Path(upload).expanduser())
    return body


def _refer_to_copy(body: dict[str, Any], source: ScriptSource, top: Path) -> None:
    """Notes where the script and the current directory are in the job's copy of the uploaded directory."""
    batch = body["slurm"]
    if here := job_copy.submit_dir(top, body.get("cwd")):
        batch["variables"]["SLURM_SUBMIT_DIR"] = here
    if source.path and (path := job_copy.marked(source.path, top)):
        batch["path"] = path
    elif source.path and source.script.mentions("Command"):
        say(f"{source.shown} is outside --working-dir, so Command= of scontrol leads out of the job's copy")


def _environment(job: JobOptions, flags: dict[str, Any], script: ParsedScript, *, shares_files: bool) -> dict[str, str]:
    """The variables for the script. Adds those that the node must see, and the secrets among them, to `flags`."""
    from_file = job.read("export-file", _assignments)
    words = exports.words_of(job.text("export") or ("ALL" if from_file is None else "NONE"))
    found = exports.exported(
        [*(from_file or ()), *words], os.environ, read_by_script=script.variables, shares_files=shares_files
    )
    secret = {word.partition("=")[0] for several in flags["secret"] for word in several.split(",")}
    if held := [name for name in found.credentials if name not in secret]:
        say(f"not exported, as they look like credentials: {', '.join(held)}; pass them with --secret NAME")
    if found.invalid:
        say(f"not exported, as they are too long or not UTF-8: {', '.join(found.invalid)}")
    sent = {"env": {name: value for name, value in found.variables.items() if name not in secret}}
    job_start.pass_own_secrets_by_name(sent)
    flags["secret"] += map("=".join, sent.get("secrets", {}).items())
    flags["env"] = [f"{name}={sent['env'].pop(name)}" for name in list(sent["env"]) if name.startswith("P2P_")]
    return sent["env"]


def _assignments(name: str) -> list[str]:
    """Reads ``--export-file``: a path or a file descriptor with ``NAME=VALUE`` items, separated by NUL characters."""
    try:
        with open(int(name) if name.isdigit() else name, "rb") as file:  # noqa: PTH123
            raw = file.read(MAX_EXPORT_BYTES + 1)
    except OSError as error:
        raise ValueError(f"{name}: {error.strerror}") from None
    if len(raw) > MAX_EXPORT_BYTES:
        raise ValueError(f"{name} is larger than {MAX_EXPORT_BYTES >> 10} KiB")
    words = [word for word in raw.decode().split("\0") if word]
    if not all("=" in word for word in words):
        raise ValueError(f"{name} must contain NAME=VALUE items, separated by NUL characters")
    return words


def _placed(client: CliClient, job: JobOptions, flags: dict[str, Any], command: list[str]) -> dict[str, Any]:
    """The body of the job, with the directory in which it starts."""
    fields = job_flags.of_flags(flags | {"cwd": job.text("chdir"), "working-dir": job.text("working-dir")}, say).fields
    if "working_dir" in fields:
        return with_folder(client, fields, command, yes=job.text("yes") is not None)
    body = job_of(fields | {"cwd": submission.folder_of(job.text("chdir"), no_cwd=False, has_command=True)}, command)
    git_state.add_to([body])
    return body


def _files(job: JobOptions, here: str | None, *, uploaded: bool) -> dict[str, Any]:
    """The fields of `SubmittedScript` for its files. An uploaded working directory is deleted with the job, so its logs
    go to $P2P_OUTPUT_DIR."""
    usual = file_names.ARRAY if job.text("array") is not None else file_names.JOB
    if here is not None and job_start.is_in_job_folder(Path(here, job.text("chdir") or "")):
        usual = NOWHERE  # a job may not write into the folder of another; `p2pctl logs` has the output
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


def _warning(job: JobOptions) -> dict[str, Any]:
    """The fields of `SubmittedScript` for the time limit and the signal before it."""
    signal, limit = job.read("signal", values.signal), job.read("time", values.seconds)
    if signal is not None and limit is None:
        say("--signal has no effect without a time limit: add --time")
    if signal is None or limit is None:
        return {"time_limit": limit or 0}
    number = int(signal.name) if signal.name.isdigit() else values.SIGNALS.get(signal.name, 0)
    if not 1 <= number <= values.MAX_SIGNAL:
        raise job.wrong("signal", f"there is no signal {signal.name}")
    return {"time_limit": limit, "signal": number, "signal_seconds": signal.seconds, "signal_script": signal.to_script}


def _dependencies(client: CliClient, job: JobOptions, name: str) -> list[str]:
    """The ids for which the job waits."""
    found: list[str] = []
    for dependency in job.read("dependency", values.dependencies) or ():
        if dependency == values.SINGLETON:
            found += _unfinished(client, name)
            continue
        id, colon, end = dependency.partition(":")
        try:
            found.append(f"{full_id(client, id)}{colon}{end}")
        except CliError as error:
            error.sentence = job.wrong("dependency", error.sentence).sentence
            raise
    return found


def _unfinished(client: CliClient, name: str) -> list[str]:
    """Dependencies on the submitter's unfinished jobs of this name."""
    from p2p.cli.jobs import pages

    found = []
    for state in ("running", "claimed", "pending", "waiting"):
        mine = pages.of_user(client.read, {"state": state}, None, path=pages.FOR_PEOPLE)
        found += [row["id"] for row in mine if row.get("name") == name]
    return [f"{id}:ended" for id in dict.fromkeys(found)][:MOST_NAMED]


def submit(client: CliClient, body: dict[str, Any]) -> Submitted:
    """Submit the job. An error about a field names the corresponding option. Raises CliError."""
    try:
        return as_submitted(client.post_once("/jobs", body))
    except CommandFailed as error:
        for field, option in OPTIONS_OF_FIELDS.items():
            if re.match(rf"{re.escape(field)}(?:[.\[]|$)", error.field):
                raise CommandFailed(f"--{option}: {error.sentence}", error.hint, status=error.status) from None
        raise
