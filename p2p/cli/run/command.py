"""The command ``run``: its options, and following the job to its result."""

from __future__ import annotations

import copy
import inspect
import re
import shlex
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Any, get_args

import typer

from coordination.job_warnings import first_of
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, as_record
from p2p.cli import follow, local_node, short_help
from p2p.cli.call import CommandResult, Invocation, Shown, command, flag, option, with_options
from p2p.cli.client import CliClient, add_other_nodes
from p2p.cli.complete import a_job
from p2p.cli.ids import full_id
from p2p.cli.job_numbers import array_number_of, short_id
from p2p.cli.jobs.logs import WaitInterrupted
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import timeline as show_timeline
from p2p.cli.output.terminal import say
from p2p.cli.run import grid, offline, project, streams
from p2p.cli.run.bring_back import ProjectDestination, files_not_back
from p2p.cli.run.early_download import EarlyDownload
from p2p.cli.run.opening import Opening, warnings_of
from p2p.cli.run.start import CONNECTIONS, start
from p2p.cli.submit import command as submitting
from p2p.merge import ledger
from p2p.system.background import Background
from p2p.system.errors import CliError, Usage
from p2p.system.units import time_of

app = typer.Typer()
_Command = short_help.of(
    {
        "Job": ["--detach", "--attach", "--verbose", "--name", "--grid", "--time-limit", "--max-attempts"],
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

_OTHER_HELP = {  # for the options whose defaults differ from those of submit
    "name": "Name of the job (default: the project folder's).",
    "gpus": "Number of GPUs per node (default: 1 if the cluster has any).",
    "cuda_devices": "Format of CUDA_VISIBLE_DEVICES: index or uuid (default: index if the job requests GPUs).",
    "routes": "Network routes between the job's nodes: require (default), prefer or ignore.",
    "max_attempts": "Maximum number of attempts, also after the program's own failure.",
    "working_dir": "Directory to upload, or none (default: the project).",
    "environment": "File that defines the packages, or none (default: the nearest requirements.txt or similar).",
    "output": "File or directory to keep and bring back, or none (default: all in the project). Repeatable.",
    "wait": "Wait for the job, which is the default.",
    "within": "Maximum time to wait (5m, 1h30m) before exiting with 124.",
    "file": "Not supported. Use p2p.yaml, or `p2pctl submit --file`.",
}
Detach = Annotated[bool, flag("--detach -d", "Print the job's id and return immediately.")]
Attach = Annotated[
    str | None, option("--attach", "JOB", "Earlier run to follow, and whose files to bring back.", a_job)
]
Continue = Annotated[
    bool | None,
    flag(
        "--continue/--no-continue",
        "Whether a program gets its own earlier files, as in a shell (default: P2P_CONTINUE, or yes except in a grid).",
    ),
]
Verbose = Annotated[bool, flag("--verbose -v", "Print every decision, and complete lists of files.")]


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
    call: Invocation,
    detach: Detach = False,
    attach: Attach = None,
    continue_: Continue = None,
    verbose: Verbose = False,
    **options: Any,
) -> CommandResult:
    """Run a command on the cluster as if in your shell, and bring back the files that it writes.

    The project (the git checkout, or else the current folder) is uploaded, and its packages are installed. The job gets
    a GPU if the cluster has one. If its host is lost, it continues on another with the files that it had written. The
    exit code is the program's. Ctrl-C leaves the job running. Without a cluster, a node is started on this machine.
    If no node responds, the command waits on a terminal, and otherwise exits with 3.

    The job gets the files of earlier runs. With --no-continue, the program starts without its own, which move aside
    when the new ones come back. Files that you edit during the job stay. -v prints each decision with the option that
    changes it. --working-dir, --environment and --output accept `none`. As in a shell, NAME=VALUE before the command
    sets a variable.
    """
    within = time_of("within", options["within"])
    if attach is not None:
        has_options = any(value for name, value in options.items() if name not in ("within", "wait"))
        if detach or continue_ is not None or has_options:
            raise Usage("--attach: takes no command, and no option except --within and -v")
        client = local_node.connect(call, CONNECTIONS)
        id = full_id(client, attach)
        top = ledger.started_in(id.partition(".")[0]) or project.around_here()
        return _attach(call, client, id, top, Opening(top, verbose=verbose), within)
    if detach and (options["wait"] or within is not None):
        raise Usage("--detach: cannot be combined with --wait or --within")
    options["continue"] = continue_
    client, top, response, opening = start(
        call, options, verbose=verbose, p2pctl=_p2pctl(call), prints_output=not (detach or call.as_json)
    )
    number = short_id(as_record(response))
    if detach:
        _warn_if_it_fits_nowhere(client, response["id"])
        say(_how_to_attach(call, number))
        return CommandResult(response, [response["id"]])
    return _attach(call, client, response["id"], top, opening, within, number)


def _warn_if_it_fits_nowhere(client: CliClient, id: str) -> None:
    with suppress(CliError):
        if show_jobs.fits_nowhere(record := as_record(client.get(f"/jobs/{id}"))):
            say(f"warning: the job {record['why_pending']}")


def _attach(
    call: Invocation,
    client: CliClient,
    id: str,
    top: Path,
    opening: Opening,
    within: float | None,
    number: str | None = None,
) -> CommandResult:
    until, short = None if within is None else time.monotonic() + within, number or id
    shown: Shown = ()
    closing_lines: list[str] = []
    contact = offline.contact_for(client, until)

    def bring_files(into: ProjectDestination, early: EarlyDownload, finished: AnyRecord) -> AnyRecord:
        early.close()
        stopped = follow.when_stopped(client, finished, say, until, contact)
        into.bring(stopped)
        return stopped

    try:
        other_nodes = Background(partial(add_other_nodes, client))
        record = follow.job_record(client, id, contact, until)
        other_nodes.result()
        short = id if "." in id else short_id(record)
        tell = _with_number(id.partition(".")[0], array_number_of(record))
        into = contact.across_outages(
            partial(ProjectDestination, client, top, record, tell, contact, verbose=opening.verbose)
        )
        if "counts" in record:
            record = grid.follow_grid(client, id, top, into, tell, contact, until)
            code = outcome.exit_code(record) if outcome.is_over(record) else outcome.TOO_LATE
            shown = contact.across_outages(partial(grid.table, client, id))
            _name_other_files(call, record, short)
        else:
            with closing(EarlyDownload(client, into)) as early:
                followed = streams.follow_job(
                    client,
                    record,
                    tell,
                    until,
                    quiet=call.as_json,
                    p2pctl=_p2pctl(call),
                    on_record=early.update,
                    finish=partial(bring_files, into, early),
                    contact=contact,
                )
            record, closing_lines, code = followed.record, followed.closing_lines, followed.exit_code
            if outcome.is_over(record):
                _name_other_files(call, record, short)
                if opening.verbose and record["state"] == "completed":
                    for line in show_timeline.losses(record.get("timeline")):
                        say(line)
    except KeyboardInterrupt:
        raise WaitInterrupted(f"detached from job {short}", _how_to_attach(call, short)) from None
    except CliError as error:
        error.hint = _how_to_attach(call, short)
        raise
    if record["state"] == "failed":
        for line in opening.problems_of(id.partition(".")[0]):
            say(f"reminder: {line}")
    for line in closing_lines:
        say(line)
    if outcome.is_over(record):
        for line in warnings_of(top, id.partition(".")[0]):
            say(line)
        if conflict := into.conflict(_p2pctl(call)):  # the next --attach needs the record of the start
            say(conflict)
            code = code or 1
        elif not record.get("stopping_on"):
            ledger.forget_start(id)
        if not code and (stranded := files_not_back(record)):
            say(f"the job has completed, but these files did not come back: {first_of(stranded)}")
            code = 1
    else:
        say(f"job {short} is still {record['state']}; {_how_to_attach(call, short)}")
    return CommandResult({"jobs": [record], "exit_code": code}, shown, code)


def _name_other_files(call: Invocation, record: AnyRecord, job: int | str) -> None:
    others = [f"{job}/{row['name']}" for row in record.get("components", ())[1:]]
    if others and outcome.is_over(record):
        say(f"the other components' files stay on the cluster: {_p2pctl(call)} fetch {' '.join(others)} DIR")


def _p2pctl(call: Invocation) -> str:
    """The start of a suggested command for the same cluster."""
    cluster = ["--context", call.context] if call.context else ["--url", call.url] if call.url else []
    return shlex.join(["p2pctl", *cluster])


def _how_to_attach(call: Invocation, job: int | str) -> str:
    p2pctl = _p2pctl(call)
    cancel = f"to cancel it: {p2pctl} cancel {job} (add --signal INT if it saves on Ctrl-C)"
    return f"to follow it and get its files: {p2pctl} run --attach {job}; {cancel}"


def _with_number(id: str, number: int) -> Callable[[str], None]:
    """Prints messages with the job's number in place of its id, except in paths."""
    as_subject, as_argument = re.compile(rf"^(warning: )?{id}"), re.compile(rf"(?<= ){id}")

    def tell(text: str) -> None:
        say(as_argument.sub(str(number), as_subject.sub(rf"\1job {number}", text)))

    return tell
