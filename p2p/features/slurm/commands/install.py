"""``p2pctl slurm install``: write ``sbatch`` and the other commands as programs, for scripts and libraries."""

from __future__ import annotations

import os
import shlex
import shutil
from pathlib import Path
from typing import Annotated

import typer

from config.atomic_files import write_atomically
from coordination.jobs.values.slurm import PROGRAMS
from p2p.cli.call import CommandResult, Invocation, argument, command
from p2p.startup.import_path import isolated_command
from p2p.system import portable
from p2p.system.errors import CliError

app = typer.Typer(help="Use sbatch and the other Slurm commands, or install them as programs.")
HEADER = b"#!/bin/sh\n# Written by `p2pctl slurm install`, which may replace this file.\n"


@command(app, "install", remote=False)
def install(
    call: Invocation,
    folder: Annotated[Path, argument("DIR", "Directory for the programs, created if missing.")],
) -> CommandResult:
    """Write sbatch, srun, squeue, scancel, sinfo, sacct, sacctmgr, scontrol and sshare into a directory.

    Each program runs the `p2pctl slurm` command of the same name with this installation's Python. If the directory has
    another file with one of these names, nothing is written.
    """
    if portable.WINDOWS:
        raise CliError("slurm install needs Linux or macOS; run it on one of the cluster's machines")
    try:
        folder = folder.expanduser().resolve()
        if foreign := [name for name in PROGRAMS if _is_foreign(folder / name)]:
            raise CliError(
                f"{folder} has files that this command did not write: {', '.join(foreign)}", "choose another directory"
            )
        folder.mkdir(parents=True, exist_ok=True)
        for name in PROGRAMS:
            _write(folder / name)
    except (OSError, RuntimeError) as error:
        raise CliError(f"cannot write to {folder}: {getattr(error, 'strerror', None) or error}") from None
    lines = [f"installed {', '.join(PROGRAMS)} in {folder}"]
    if not all((found := shutil.which(name)) and folder.samefile(Path(found).parent) for name in PROGRAMS):
        lines += ["to use them, add this line to your shell's startup file:"]
        lines += [f'  export PATH={shlex.quote(str(folder))}:"$PATH"']
    return CommandResult({"directory": str(folder), "programs": list(PROGRAMS)}, lines)


def _is_foreign(path: Path) -> bool:
    if path.is_symlink() or not path.is_file():
        return os.path.lexists(path)
    with path.open("rb") as file:
        return file.read(len(HEADER)) != HEADER


def _write(path: Path) -> None:
    """Replaces the file atomically, because a script may be running it."""
    line = f'exec {shlex.join([*isolated_command("p2p.p2pctl"), "slurm", path.name])} "$@"\n'
    write_atomically(path, HEADER + os.fsencode(line), mode=0o755)
