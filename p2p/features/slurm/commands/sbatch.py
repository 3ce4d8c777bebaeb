"""``sbatch`` and ``srun``: submit a batch script or a command, like the Slurm programs."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from config import documents
from config.documents import Unreadable
from coordination.jobs import exposure
from coordination.jobs.received import as_record
from coordination.jobs.values.slurm import NOWHERE, RUN_ARGUMENTS
from p2p.cli.call import CommandResult, Invocation, argument, command
from p2p.cli.client import CliClient
from p2p.cli.job_numbers import short_id
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.cli.submit.submission import MAX_STDIN_BYTES, warn_about_outputs
from p2p.features.slurm.commands import options, script
from p2p.features.slurm.commands.options import GivenOptions, JobOptions
from p2p.features.slurm.commands.request import request_of
from p2p.features.slurm.commands.submit import ScriptSource, body_of, machines_of, submit, unknown_nodes
from p2p.system.errors import Usage

if TYPE_CHECKING:
    from coordination.jobs.records import Submitted
app = typer.Typer()
AS_WRITTEN = {"ignore_unknown_options": True, "allow_interspersed_args": False, "help_option_names": ["--help"]}


@command(app, "sbatch", context_settings=AS_WRITTEN)
def sbatch(
    call: Invocation,
    words: Annotated[
        list[str] | None,
        argument("SCRIPT ARGUMENTS…", "Options, script and arguments, as for sbatch (default script: stdin)."),
    ] = None,
) -> CommandResult:
    """Submit a Slurm batch script and print its job number.

    These options and their short forms are supported, in #SBATCH lines and before the script's name: --account --array
    --begin --chdir --comment --constraint --cpus-per-gpu --cpus-per-task --dependency --distribution --error --exclude
    --exclusive --export --export-file --gpu-bind --gpus --gpus-per-node --gpus-per-task --gres --input --job-name
    --mail-type --mail-user --mem --mem-per-cpu --mem-per-gpu --mincpus --nice --nodelist --nodes --ntasks
    --ntasks-per-gpu --ntasks-per-node --open-mode --output --overcommit --parsable --partition --priority --qos --quiet
    --requeue --no-requeue --signal --time --tmp --wait --wckey --wrap. SBATCH_ variables work too. Other options, such
    as --hint, --licenses and --reservation, are ignored with a warning, unless the result would be wrong without them.

    The job gets your environment, except for credentials and variables that describe this machine.

    --time=10 is ten minutes, as in Slurm, whereas --time-limit 10 of `p2pctl submit` is ten seconds.

    The script starts in your current directory, which must exist on the job's node. Use --working-dir DIR to upload a
    directory instead, as with `p2pctl submit`.

    --output is the log file, as in Slurm. --outputs PATH keeps a file or directory that the script writes, like
    --output of `p2pctl submit`. It may be repeated, and PATH may contain %a and %x.

    --resume-with ARGUMENTS appends arguments to those of the script when it is restored from a snapshot, as with
    `p2pctl submit`. The script must pass them on with "$@".

    --secret NAME passes a secret, as with `p2pctl submit`. It may be repeated.
    """
    line, rest = options.parse(words or [])
    _share(call, line)
    source = _source(line, rest)
    in_script = [
        options.parse_line(directive, f"{source.shown}:{directive.number}") for directive in source.script.lines
    ]
    job = JobOptions([*in_script, *options.of_environment(os.environ), line])
    client = call.client()
    return _answer(call, client, job, _submit(client, job, source, rest[1:]))


@command(app, "srun", context_settings=AS_WRITTEN)
def srun(
    call: Invocation,
    words: Annotated[list[str] | None, argument("COMMAND…", "Options followed by the command, as for srun.")] = None,
) -> CommandResult:
    """Run a command as a job, stream its output and return its exit code, like srun outside an allocation.

    Accepts the options of `p2pctl slurm sbatch`, and those of a step, such as --label and --kill-on-bad-exit. Up to 256
    KiB of piped text is passed to the command. Ctrl-C leaves the job running and prints how to cancel it.

    With --pty, the command runs once in a terminal, like `p2pctl jobs shell`, and --idle-timeout TIME sets its idle
    time. With --pty and --jobid, it runs inside that job.

    Inside a job submitted with `p2pctl slurm sbatch`, it starts tasks on that job's nodes instead.
    """
    if os.environ.get("P2P_STEP_SOCKET"):
        from p2p.features.slurm.in_job.srun import main as start_step

        return CommandResult({}, (), start_step(words or []))
    from p2p.cli.jobs.logs import show_to_the_end
    from p2p.features.slurm.commands.srun import piped_input, script_of, take_step_options

    line, command = options.parse(words or [], table=options.SRUN)
    _share(call, line)
    if not command:
        raise Usage("there is no command to run", "p2pctl slurm srun --gpus=1 python train.py")
    if "wrap" in line.values:
        JobOptions([line]).ignore("wrap", "srun runs the command that follows its options")
    if "pty" in line.values:
        return CommandResult({}, (), _in_terminal(call.client(), line, command))
    for name in line.values.keys() & {"jobid", "idle-timeout"}:
        raise line.wrong(name, "requires --pty", "to run a command in a running job: p2pctl jobs exec JOB -- COMMAND")
    step = take_step_options(line)
    line.values["output"] = NOWHERE
    stdin = None if "input" in step else piped_input()
    text = script_of(step, command, has_input=stdin is not None, uploaded="working-dir" in line.values)
    client = call.client()
    source = ScriptSource(script.ParsedScript(text, [], []), Path(command[0]).name, "srun", stdin=stdin)
    return show_to_the_end(client, _submit(client, JobOptions([line]), source)["id"])


def _in_terminal(client: CliClient, line: GivenOptions, command: Sequence[str]) -> int:
    """``srun --pty``. Returns the exit code."""
    from p2p.features.interactive.commands import sessions
    from p2p.features.slurm.commands.srun import enter, take_pty_options

    if "jobid" in line.values:
        return enter(client, line, command)
    fields = take_pty_options(line)
    source = ScriptSource(script.ParsedScript(RUN_ARGUMENTS, [], []), Path(command[0]).name, "srun")
    response = _submit(client, JobOptions([line]), source, [sessions.PROGRAM, "shell", *command], fields)
    return sessions.attach(client, response["id"], is_new=True)


def _submit(
    client: CliClient,
    job: JobOptions,
    source: ScriptSource,
    arguments: Sequence[str] = (),
    fields: dict[str, Any] | None = None,
) -> Submitted:
    """Warn about differences from Slurm, submit the job with these further `fields`, and return the response. Raises
    CliError."""
    request = request_of(job, source.name, datetime.now().astimezone(), cache(lambda: machines_of(client, job)))
    request.notes += unknown_nodes(client, request.flags["not-node"])
    multi_node = _multi_node_notes(source.script) if request.flags["nodes"] else []
    for note in (*_without_meaning(job.given, source), *job.warnings(), *request.notes, *multi_node):
        say(note)
    body = body_of(client, job, request, source, arguments) | (fields or {})
    if warning := exposure.warning([body]):
        say(warning)
    warn_about_outputs([body])
    return _submit_with_mail(client, body) if "notify" in body else submit(client, body)


def _submit_with_mail(client: CliClient, body: dict[str, Any]) -> Submitted:
    """Submit a job that has `notify`. A cluster that cannot send e-mail still runs it. Raises CliError."""
    response = submit(client, body)
    if "email" not in response.get("notify_channels", ["email"]) and not response["warnings"]:
        say("--mail-type: the cluster has no mail server; the notifications go to its alert channels")
    return response


def _multi_node_notes(found: script.ParsedScript) -> list[str]:
    notes = []
    if not found.mentions("srun"):
        notes.append("the script runs only on its first node; the other nodes stay idle unless it calls srun")
    if found.mentions("SLURMD_NODENAME") and found.mentions("SLURM_(JOB_|STEP_)?NODELIST"):
        notes.append(
            "SLURMD_NODENAME is a node's id, but the node lists hold addresses; to identify a node, use SLURM_NODEID"
        )
    return notes


def _share(call: Invocation, line: GivenOptions) -> None:
    """Apply the global options, which may be mixed with Slurm's."""
    token_file, timeout = line.values.get("token-file"), line.values.get("timeout")
    try:
        seconds = float(timeout) if timeout else None
    except ValueError:
        raise line.wrong("timeout", f"must be seconds, not {timeout!r}") from None
    call.merge(
        url=line.values.get("url"),
        token_file=Path(token_file) if token_file else None,
        context=line.values.get("context"),
        timeout=seconds,
        as_json="json" in line.values,
    )


def _source(line: GivenOptions, rest: Sequence[str]) -> ScriptSource:
    """The script: of ``--wrap``, from a file, or from standard input. Raises Usage."""
    wrapped = line.values.get("wrap")
    if wrapped is not None:
        if rest:
            raise line.wrong("wrap", f"cannot be combined with a script ({rest[0]!r})")
        return ScriptSource(script.read(f"#!/bin/sh\n{wrapped}\n"), "wrap", "--wrap")
    if not rest and terminal.is_terminal(sys.stdin):
        raise Usage("there is no script to submit", "p2pctl slurm sbatch train.sh")
    shown = rest[0] if rest else "stdin"
    try:
        if not rest:
            return ScriptSource(
                script.from_bytes(documents.read_stream(sys.stdin.buffer, MAX_STDIN_BYTES)), "sbatch", shown
            )
        file = Path(shown)
        return ScriptSource(
            script.from_bytes(documents.read_bytes(file, MAX_STDIN_BYTES)), file.name, shown, str(file.absolute())
        )
    except Unreadable as error:
        raise Usage(error.at(shown)) from None
    except OSError as error:
        raise Usage(f"{shown}: {error.strerror}") from None


def _without_meaning(given: Sequence[GivenOptions], source: ScriptSource) -> list[str]:
    names = options.ignored(given)
    notes = [f"ignored options: {', '.join(names)}"] if names else []
    if source.script.loads_modules:
        notes.append("module load works on nodes that have environment modules, and does nothing on others")
    for numbers, note in (
        (source.script.late, "#SBATCH after the first command is ignored, as by Slurm"),
        (source.script.mistyped, "ignored, as by Slurm: #SBATCH must be in capitals at the very start of the line"),
        (source.script.foreign, "#PBS and #BSUB lines are ignored; write them as #SBATCH"),
        (source.script.recoded, "a comment is not UTF-8; its invalid bytes were replaced"),
    ):
        if numbers:
            notes.append(f"{source.shown}:{', '.join(map(str, numbers[:5]))}: {note}")
    return notes


def _answer(call: Invocation, client: CliClient, job: JobOptions, response: Submitted) -> CommandResult:
    number = short_id(as_record(response))
    line = number if job.text("parsable") is not None else f"Submitted batch job {number}"
    lines = [] if job.has("quiet") and not job.has("parsable") else [line]
    if not job.has("wait"):
        return CommandResult(response, lines)
    from p2p.cli.jobs.logs import until_over

    if lines and not call.as_json:
        terminal.out(line)
    answer = until_over(client, [response["id"]])
    code = (answer.code and job.has("array") and _highest_code(client, response["id"])) or answer.code
    return CommandResult({**response, **answer.data, "exit_code": code}, (), code)


def _highest_code(client: CliClient, array: str) -> int:
    """The highest exit code of an array's failed members, which Slurm reports for the array. 0 if none has failed."""
    from coordination.jobs import outcome
    from p2p.features.slurm import selection

    members = selection.named(client, [array]).jobs.values()
    return max((outcome.exit_code(member) for member in members if member["state"] == "failed"), default=0)
