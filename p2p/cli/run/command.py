"""The command ``run``: its options, the submission, and following the job to its result."""

from __future__ import annotations

import copy
import inspect
import os
import re
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, get_args

import typer

from coordination.http.connection import new_key
from coordination.jobs import outcome
from coordination.jobs.received import as_record
from coordination.jobs.values.image_paths import DOCKER, follows_docker
from p2p.cli import follow, local_node, short_help
from p2p.cli.call import Answer, Call, JsonObject, command, flag, option, with_options
from p2p.cli.client import Client, add_other_nodes
from p2p.cli.complete import a_job
from p2p.cli.ids import full_id
from p2p.cli.job_numbers import array_number_of
from p2p.cli.jobs.logs import Interrupted
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import timeline as show_timeline
from p2p.cli.output.terminal import say
from p2p.cli.run import defaults, earlier_runs, grid, ledger, project, streams
from p2p.cli.run.bring_back import Destination
from p2p.cli.submit import command as submitting
from p2p.cli.submit import project_file, submission, working_folder
from p2p.cli.units import time_of
from p2p.system import portable
from p2p.system.errors import CliError, Usage
from p2p.transfer.sending import git_state
from p2p.transfer.sending.working_dir import WorkingDir

app = typer.Typer()
_Command = short_help.of(
    {
        "Job": ["--detach", "--attach", "--name", "--grid", "--time-limit", "--max-attempts"],
        "Resources": ["--gpus", "--gpu-memory", "--cpus", "--memory", "--node"],
        "Code and files": [
            "--working-dir",
            "--environment",
            "--env",
            "--input",
            "--output",
            "--resume-with",
            "--continue",
        ],
    },
    ["p2pctl run -- python train.py", "p2pctl run --grid lr=1e-3,1e-2 -- python train.py --lr {lr}"],
)

if TYPE_CHECKING:
    from coordination.jobs.records import Submitted
_OTHER_HELP = {  # for the options whose defaults differ from those of submit
    "name": "Name of the job (default: the project folder's).",
    "gpus": "Number of GPUs per node (default: 1 if the cluster has any).",
    "cuda_devices": "Format of CUDA_VISIBLE_DEVICES: index (default) or uuid.",
    "routes": "Network routes between the job's nodes: require (default), prefer or ignore.",
    "max_attempts": "Maximum number of attempts, also after the program's own failure.",
    "working_dir": "Directory to upload, or none (default: the project).",
    "environment": "File that defines the packages, or none (default: the nearest requirements.txt or similar).",
    "output": "File or directory to keep and bring back, or none (default: all that the program writes). Repeatable.",
    "wait": "Wait for the job, which is the default.",
    "within": "Maximum time to wait (5m, 1h30m) before exiting with 124.",
    "file": "Not supported. Use p2p.yaml, or `p2pctl submit --file`.",
}
Detach = Annotated[bool, flag("--detach -d", "Print the job's id and return immediately.")]
Attach = Annotated[
    str | None, option("--attach", "JOB", "Earlier run to follow, and whose files to bring back.", a_job)
]
Continue = Annotated[
    bool, flag("--continue", "Upload the files of this program's earlier runs, so that it can resume.")
]


def _with_own_help(parameter: inspect.Parameter) -> inspect.Parameter:
    if parameter.name not in _OTHER_HELP:
        return parameter
    kind, declared, *_ = get_args(parameter.annotation)
    changed = copy.copy(declared)
    changed.help = _OTHER_HELP[parameter.name]
    return parameter.replace(annotation=Annotated[kind, changed])


@command(app, "run", cls=_Command, context_settings={"allow_interspersed_args": False})
@with_options(map(_with_own_help, submitting.parameters()))
def run(
    call: Call, detach: Detach = False, attach: Attach = None, continue_: Continue = False, **options: Any
) -> Answer:
    """Run a command on the cluster as if in your shell, and bring back the files that it writes.

    The project (the git checkout, or else the current folder) is uploaded, and its packages are installed. The job gets
    a GPU if the cluster has one. If its host is lost, it continues on another with the files that it had written. The
    exit code is the program's. Ctrl-C leaves the job running. Without a cluster, a node is started on this machine.

    Each decision is printed with the option that changes it. --working-dir, --environment and --output accept `none`.
    Files that you have changed are never overwritten.
    """
    within = time_of("within", options["within"])
    if attach is not None:
        if detach or continue_ or any(value for name, value in options.items() if name not in ("within", "wait")):
            raise Usage("--attach: takes no command, and no option except --within")
        client = local_node.connect(call)
        id = full_id(client, attach)
        return _attach(call, client, id, ledger.started_in(id.partition(".")[0]) or _project(), within)
    if detach and (options["wait"] or within is not None):
        raise Usage("--detach: cannot be combined with --wait or --within")
    client, top, response = _submit(call, options, continues=continue_)
    if detach:
        _warn_if_it_fits_nowhere(client, response["id"])
        say(_how_to_attach(call, array_number_of(as_record(response))))
        return Answer(response, [response["id"]])
    return _attach(call, client, response["id"], top, within, number=array_number_of(as_record(response)))


def _warn_if_it_fits_nowhere(client: Client, id: str) -> None:
    with suppress(CliError):
        if show_jobs.fits_nowhere(record := as_record(client.get(f"/jobs/{id}"))):
            say(f"warning: the job {record['why_pending']}")


def _project() -> Path:
    """Raises Usage."""
    top = project.top_of(project.current_folder())
    if project.is_too_wide(top):
        raise Usage(
            f"{top} is too much to be a project",
            "change to the project's folder, or name it with --working-dir DIR; --working-dir none uploads nothing",
        )
    return top


def _with_project_file(options: dict[str, Any]) -> dict[str, Any]:
    """Completes the options from the nearest p2p.yaml."""
    here = project.current_folder()
    folders = project.folders_up(project.top_of(here), here)
    if options["working_dir"] not in (None, defaults.OFF):
        top = working_folder.find(options["working_dir"]).resolve()
        folders = project.folders_up(top, here) or [top]
    folder = next((one for one in folders if (one / project_file.NAME).exists()), folders[0])
    from_file = project_file.flags_in(folder)
    if from_file.get("working_dir") == str(folder / defaults.OFF):
        from_file["working_dir"] = defaults.OFF
    if from_file.get("command") and not options["command"] and folder != here:
        from_file.setdefault("cwd", str(folder))  # the paths in its command are relative to it
    if from_file:
        say(f"options from {os.path.relpath(folder / project_file.NAME)} (flags override them)")
    return project_file.with_flags(from_file, options)


def _submit(call: Call, options: dict[str, Any], *, continues: bool) -> tuple[Client, Path, Submitted]:
    """Returns the client, the top of the project, and the response to the submission."""
    if options["file"] is not None:
        raise Usage("--file: run takes one command", "put its options into p2p.yaml, or use p2pctl submit --file")
    options = _with_project_file(options)
    flags, words = submitting.flags_of(options), options["command"] or []
    is_docker = flags["image"] and follows_docker(flags["image-mode"] or DOCKER)
    if not (words[0] if words else options["kind"] or is_docker):
        raise Usage("there is no command to run", "p2pctl run -- python train.py")
    engine = {"cluster": options["cluster"], "torchrun": options["torchrun"], "per_node": options["nproc_per_node"]}
    started, given = submission.under_engine(words, **engine), flags["working-dir"]
    uploads = given != defaults.OFF and not options["no_folder"]
    if not uploads:
        top = project.current_folder()
    else:
        top = _project() if given is None else working_folder.find(given).resolve()
    client = local_node.connect(call)
    submitting.resolve(client, flags, options)
    flags["name"] = top.name if flags["name"] is None else flags["name"] or None
    decisions = [defaults.resources(flags, client), defaults.gpu_names(flags), defaults.retries(flags)]
    decisions += [defaults.hangs(flags), defaults.routes(flags), defaults.image(flags, uploads=uploads)]
    if uploads:
        body = _upload(client, flags, options, started, top, decisions, continues=continues)
    else:
        mode = flags["image-mode"]
        cwd = submission.folder_of(flags["cwd"], no_cwd=options["no_cwd"], has_command=True, image_mode=mode)
        flags |= {"working-dir": None, "cwd": cwd}
        decisions += [defaults.outputs(flags, top, top)] if is_docker else []
        git_state.add_to([body := submitting.job_of(flags, started)])
        _say_all(decisions)
    if not options["stdin"] and portable.has_input(sys.stdin):
        say("the program does not get this command's standard input (--stdin passes it)")
    streams.request_long_logs(body)
    _, response = submitting.submit_one(client, body, flags, options["idempotency_key"] or new_key())
    name = f", named {body['name']}" + " (--name)" * (options["name"] is None) if "name" in body else ""
    say(f"this is job {array_number_of(as_record(response))}{name}")
    ledger.note_start(response["id"], top)
    return client, top, response


def _upload(
    client: Client,
    flags: dict[str, Any],
    options: dict[str, Any],
    started: list[str],
    top: Path,
    decisions: list[str | None],
    *,
    continues: bool,
) -> JsonObject:
    """Uploads the project, and returns the body of the job."""
    place = ""
    if not working_folder.in_image(top, flags["cwd"], flags["image-mode"]):
        place = working_folder.place_in(top, flags["cwd"], no_cwd=options["no_cwd"], has_command=bool(started)) or ""
    environment = defaults.environment(flags, options["command"] or [], top, top / place)
    _say_all([environment, defaults.outputs(flags, top, top / place), *decisions])
    if flags["working-dir"] is None:
        say(f"uploading the project (--working-dir DIR, or {defaults.OFF}; .p2pignore leaves files out)")

    def revise(working: WorkingDir) -> None:
        brought = ledger.Ledger(top)
        for line in earlier_runs.revise(working.chosen, brought, started, place, continues=continues):
            say(line)
        working.project = earlier_runs.manifest(working.chosen, brought)
        if continues and flags["resume-with"]:
            say("--resume-with applies only to retries: to start from an uploaded checkpoint, name it in the command")

    return submitting.with_folder(
        client, flags, started, str(top), no_cwd=options["no_cwd"], yes=options["yes"], revise=revise
    )


def _say_all(lines: Sequence[str | None]) -> None:
    for line in filter(None, lines):
        say(line)


def _attach(call: Call, client: Client, id: str, top: Path, within: float | None, number: int | None = None) -> Answer:
    until, short = None if within is None else time.monotonic() + within, number or id
    try:
        add_other_nodes(client)
        record = follow.job_record(client, id, follow.Contact(say))
        short = id if "." in id else array_number_of(record)
        tell = _with_number(id.partition(".")[0], array_number_of(record))
        into, is_array = Destination(client, top, record, tell), "counts" in record
        if is_array:
            record = grid.follow_grid(client, id, into, tell, until)
            code = outcome.exit_code(record)
        else:
            record, closing_lines, code = streams.follow_job(
                client, record, tell, until, quiet=call.as_json, p2pctl=_p2pctl(call)
            )
            if outcome.is_over(record):
                into.bring(record)
                _say_all([*show_timeline.losses(record.get("timeline")), *closing_lines])
        shown = grid.table(client, id) if is_array else ()
    except KeyboardInterrupt:
        raise Interrupted(f"detached from job {short}", _how_to_attach(call, short)) from None
    except CliError as error:
        error.hint = _how_to_attach(call, short)
        raise
    if not outcome.is_over(record):
        say(f"job {short} is still {record['state']}; {_how_to_attach(call, short)}")
        return Answer({"jobs": [record], "exit_code": outcome.TOO_LATE}, shown, outcome.TOO_LATE)
    ledger.forget_start(id)
    return Answer({"jobs": [record], "exit_code": code}, shown, code)


def _p2pctl(call: Call) -> str:
    return "p2pctl" + (f" --context {call.context}" if call.context else f" --url {call.url}" if call.url else "")


def _how_to_attach(call: Call, job: int | str) -> str:
    p2pctl = _p2pctl(call)
    return f"to follow it and get its files: {p2pctl} run --attach {job}; to cancel it: {p2pctl} cancel {job}"


def _with_number(id: str, number: int) -> Callable[[str], None]:
    """Prints messages with the job's number in place of its id, except in paths."""
    as_subject, as_argument = re.compile(rf"^(warning: )?{id}"), re.compile(rf"(?<= ){id}")

    def tell(text: str) -> None:
        say(as_argument.sub(str(number), as_subject.sub(rf"\1job {number}", text)))

    return tell
