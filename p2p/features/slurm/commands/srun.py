"""``srun`` outside an allocation. A batch script runs the command as the job's only step. With ``--pty``, a terminal
takes the place of that script, so its command has Slurm's variables and can start steps."""

from __future__ import annotations

import select
import shlex
import sys
from collections.abc import Sequence
from typing import Any

from config.documents import Unreadable, decode
from coordination.jobs.values.slurm import NOWHERE
from p2p.cli.client import CliClient
from p2p.cli.ids import full_id
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.cli.submit.submission import MAX_STDIN_BYTES
from p2p.features.slurm.commands.options import GLOBAL, OF_THE_STEP, GivenOptions, JobOptions
from p2p.features.slurm.in_job.getopt import InvalidOption, ValueRule
from p2p.features.slurm.in_job.srun_options import StepOptions
from p2p.system import units
from p2p.system.errors import Usage

INPUT_WAIT_SECONDS = 1.0  # programs often leave a pipe open on which they never write
_HINT = "put the data in a file and use --input=FILE, or use --input=none"
_ALREADY_SO = ("pty", "overlap", "preserve-env", "unbuffered", "quiet")
_NEED_NO_TERMINAL = (
    "error",
    "input",
    "output",
    "label",
    "multi-prog",
    "epilog",
    "prolog",
    "task-epilog",
    "task-prolog",
)


def take_step_options(line: GivenOptions) -> dict[str, str]:
    """Removes the options that concern only the step from `line`, and returns them. Raises Usage."""
    step = {name: line.values.pop(name) for name in list(line.values) if name in OF_THE_STEP}
    step = {name: value for name, value in step.items() if value or OF_THE_STEP[name].value is not ValueRule.REQUIRED}
    words = [f"--{name}={value}" if value else f"--{name}" for name, value in step.items()]
    try:
        StepOptions([*words, "true"], {})  # so that the job does not wait in the queue only to fail
    except InvalidOption as error:
        raise Usage(str(error)) from None
    return step | {name: line.values[name] for name in ("cpus-per-task", "open-mode") if name in line.values}


def script_of(step: dict[str, str], command: Sequence[str], *, has_input: bool, uploaded: bool) -> str:
    """An uploaded working directory is deleted with the job, so output files go to $P2P_OUTPUT_DIR instead."""
    words = []
    for name, value in step.items():
        is_file = name in ("output", "error") and value not in ("all", "none") and not value.isdigit()
        folder = '"$P2P_OUTPUT_DIR"/' if uploaded and is_file and not value.startswith("/") else ""
        words.append(f"--{name}={folder}{shlex.quote(value)}" if value else f"--{name}")
    redirection = ['< "$P2P_JOB_DIR/stdin"'] if has_input else []
    return f"#!/bin/sh\n{' '.join(['exec srun', *words, '--', shlex.join(command), *redirection])}\n"


def piped_input() -> str | None:
    """The text on standard input, which is stored with the job. Raises Usage."""
    if terminal.is_terminal(sys.stdin):
        return None
    if not _is_readable():
        say("standard input is not forwarded, because it has no data yet; use --input=FILE or --input=none")
        return None
    raw = sys.stdin.buffer.read(MAX_STDIN_BYTES + 1)
    if len(raw) > MAX_STDIN_BYTES:
        raise Usage(f"standard input is larger than the limit of {MAX_STDIN_BYTES >> 10} KiB", _HINT)
    try:
        return decode(raw, may_be_binary=True) or None
    except Unreadable as error:
        raise Usage(f"standard input {error.sentence}", _HINT) from None


def _is_readable() -> bool:
    try:
        return bool(select.select([sys.stdin], [], [], INPUT_WAIT_SECONDS)[0])
    except (OSError, ValueError):  # Windows can wait only for sockets
        return True


def take_pty_options(line: GivenOptions) -> dict[str, Any]:
    """Removes the options that do not describe the allocation, and returns the job's further fields. Raises Usage."""
    for name in line.values.keys() & {*_NEED_NO_TERMINAL, "array", "requeue"}:
        raise line.wrong(name, "cannot be combined with --pty")
    if ignored := [f"--{name}" for name in line.values if name in OF_THE_STEP and name not in _ALREADY_SO]:
        say(f"ignored with --pty: {', '.join(ignored)}")
    if any(line.values.get(name, "1") != "1" for name in ("nodes", "ntasks", "ntasks-per-node")):
        say("--pty runs the command once, on the first node; call srun there to start the tasks")
    idle = JobOptions([line]).read("idle-timeout", units.seconds)
    for name in (*OF_THE_STEP, "pty", "idle-timeout"):
        line.values.pop(name, None)
    line.values["output"] = NOWHERE
    return {"interactive": True} | ({} if idle is None else {"idle_seconds": idle})


def enter(client: CliClient, line: GivenOptions, command: Sequence[str]) -> int:
    """Runs the command in the job of ``--jobid``, with all its resources. Returns the exit code."""
    from p2p.features.interactive.client import console

    for name in line.values.keys() - {"jobid", *_ALREADY_SO, *GLOBAL}:
        raise line.wrong(name, "cannot be combined with --jobid", "to choose a node: p2pctl jobs shell JOB --rank N")
    for note in line.notes:
        say(note)
    return console.run(client, full_id(client, line.values["jobid"], changes=True), command, terminal=True)
