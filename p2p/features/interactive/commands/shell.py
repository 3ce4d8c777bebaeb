"""``shell``: opens a shell in a new job, in a running one, or in a copy of a finished one."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import typer
import typer.core

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, as_record
from p2p.cli.call import CommandResult, Invocation, argument, command, flag, option, with_options
from p2p.cli.client import CliClient
from p2p.cli.complete import a_job
from p2p.cli.ids import full_id
from p2p.cli.job_numbers import shown_id
from p2p.cli.output.terminal import say
from p2p.features.interactive.commands import sessions
from p2p.system.errors import CommandFailed, Usage

app = typer.Typer()
SEPARATOR = "\0"  # stands for ``--``, which the parser removes; no argument can contain it


class _Command(typer.core.TyperCommand):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if "--" in args:
            args.insert(args.index("--") + 1, SEPARATOR)
        rest: list[str] = super().parse_args(ctx, args)
        return rest


@command(app, "shell", cls=_Command)
@with_options(sessions.OPTIONS)
def shell(
    call: Invocation,
    words: Annotated[
        list[str] | None,
        argument("[JOB] [-- COMMAND…]", "Existing job, and a program to run instead of your shell.", a_job),
    ] = None,
    rank: Annotated[int | None, option("--rank", "N", "Rank, for a running multi-node job.", min=0)] = None,
    detach: Annotated[
        bool, flag("--detach", "Print the new job's id once it runs, instead of attaching to it.")
    ] = False,
    **options: Any,
) -> CommandResult:
    """Open a shell in a new job or in an existing one, and return its exit code.

    Without JOB, a new interactive job is allocated. It starts in an empty directory unless you give --working-dir or
    --cwd. The shell survives a lost connection and a restart of its node. Enter followed by ~. detaches from it. The
    job ends when the shell exits, or after --idle-timeout without input, GPU use or CPU work. `p2pctl fetch` then
    downloads the files that you created or changed.

    If JOB is such a shell, you are attached to it again. In any other running job, a new shell is opened, which ends
    when you disconnect.

    If JOB has finished, a new job is allocated with its code, environment, inputs, resources and last outputs. Options
    change the new job, as with `p2pctl rerun`.
    """
    job, argv = _split(words or [])
    if detach and argv:
        raise Usage("--detach: cannot be combined with a command", "use p2pctl submit --interactive -- COMMAND")
    if call.as_json and not detach:
        raise Usage("--json: requires --detach")
    client = call.client()
    record = None if job is None else _find(client, job)
    if record is not None and not outcome.is_over(record):
        sessions.reject_options(options, record["id"])
        if detach:
            raise Usage(f"--detach: applies to a new job, and {record['id']} exists already")
        return CommandResult({}, (), _enter(client, record, argv, rank))
    if rank is not None:
        raise Usage("--rank: requires a running job")
    if record is None:
        id = sessions.submit_new(client, options | {"name": options["name"] or "shell"}, _main(argv))
    else:
        id = _reopen(client, record, options, argv)
    if not detach:
        return CommandResult({}, (), sessions.attach(client, id, is_new=True))
    started = sessions.wait_for_start(client, id, is_new=True)
    return CommandResult(started, [id], sessions.report_end(client, id) if outcome.is_over(started) else 0)


def _split(words: list[str]) -> tuple[str | None, list[str]]:
    at = words.index(SEPARATOR) if SEPARATOR in words else len(words)
    if at > 1:
        raise Usage(f"unexpected argument {words[1][:80]!r}", "shell takes one job, and a command after --")
    return (words[0] if at else None), words[at + 1 :]


def _main(argv: Sequence[str]) -> list[str]:
    return [sessions.PROGRAM, "shell", *argv]


def _find(client: CliClient, text: str) -> AnyRecord:
    record = as_record(client.read(f"/jobs/{full_id(client, text, ask=client.read, changes=True)}"))
    if "counts" in record:
        raise CommandFailed(f"{record['id']} is an array", f"name a run: p2pctl jobs shell {shown_id(record)}.INDEX")
    return record


def _enter(client: CliClient, record: AnyRecord, argv: Sequence[str], rank: int | None) -> int:
    from p2p.features.interactive.client import console, keyboard

    id = record["id"]
    if sessions.mode_of(record) == "shell" and not argv and not rank:
        return sessions.attach(client, id, is_new=False)
    if record["state"] != "running":
        sessions.wait_for_start(client, id, is_new=False)
    return console.run(client, id, argv, terminal=keyboard.is_terminal(), rank=rank)


def _reopen(client: CliClient, record: AnyRecord, options: Mapping[str, Any], argv: Sequence[str]) -> str:
    """Submits a shell in place of a finished job, and returns its id."""
    from p2p.cli import job_specs
    from p2p.cli.submit import rerun
    from p2p.features.interactive.commands import reopening

    earlier = job_specs.read(client, record["id"])
    flags = sessions.flags_of(client, options)
    copy = reopening.shell_body(earlier.body, record) | {"name": f"shell for {record['name'] or record['id']}"[:200]}
    copy["command"] = [*reopening.launcher(earlier.body, record), *_main(argv)]
    changes = rerun.changes_of(client, copy, flags.fields, yes=options["yes"])
    body = rerun.changed(copy, changes, flags)
    rerun.check_complete(earlier, body, changes)
    if not body.keys() & {"working_dir", "cwd"}:
        body |= sessions.empty_folder(client)
    id = sessions.submit(client, body, flags)
    where = "" if "working_dir" in body else " (in $P2P_INPUT_DIR)"
    outputs = f"its last outputs{where}" if reopening.has_files(record) else "the files that it started with"
    nodes = ", on one node" if record["nodes"] > body.get("nodes", 1) else ""
    say(f"{id} is a copy of the {record['state']} job {record['id']}, with {outputs}{nodes}")
    if not record.get("interactive") and not record.get("slurm"):
        say(f"its command was: {shlex.join(record['command'])}")
    return id
