"""The options of ``srun --pty`` outside an allocation. The terminal takes the place of a batch script, so its command
has Slurm's variables and can start steps."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from coordination.jobs.values.slurm import NOWHERE
from p2p.cli import units
from p2p.cli.client import Client
from p2p.cli.ids import full_id
from p2p.cli.output.terminal import say
from p2p.features.slurm.commands.options import GLOBAL, OF_THE_STEP, Given, Options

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


def take_fields(line: Given) -> dict[str, Any]:
    """Removes the options that do not describe the allocation, and returns the job's further fields. Raises Usage."""
    for name in line.values.keys() & {*_NEED_NO_TERMINAL, "array", "requeue"}:
        raise line.wrong(name, "cannot be combined with --pty")
    if ignored := [f"--{name}" for name in line.values if name in OF_THE_STEP and name not in _ALREADY_SO]:
        say(f"ignored with --pty: {', '.join(ignored)}")
    if any(line.values.get(name, "1") != "1" for name in ("nodes", "ntasks", "ntasks-per-node")):
        say("--pty runs the command once, on the first node; call srun there to start the tasks")
    idle = Options([line]).read("idle-timeout", units.seconds)
    for name in (*OF_THE_STEP, "pty", "idle-timeout"):
        line.values.pop(name, None)
    line.values["output"] = NOWHERE
    return {"interactive": True} | ({} if idle is None else {"idle_seconds": idle})


def enter(client: Client, line: Given, command: Sequence[str]) -> int:
    """Runs the command in the job of ``--jobid``, with all its resources. Returns the exit code."""
    from p2p.features.interactive.client import console

    for name in line.values.keys() - {"jobid", *_ALREADY_SO, *GLOBAL}:
        raise line.wrong(name, "cannot be combined with --jobid", "to choose a node: p2pctl jobs shell JOB --rank N")
    for note in line.notes:
        say(note)
    return console.run(client, full_id(client, line.values["jobid"], changes=True), command, terminal=True)
