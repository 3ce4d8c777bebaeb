"""The command line and the output that Slurm's query commands have in common."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Any

import typer
import typer.core

from p2p.cli.call import CommandResult, Invocation, command, flag, option
from p2p.cli.complete import a_group
from p2p.cli.output import terminal
from p2p.features.slurm.notation import VERSION
from p2p.system.errors import Usage

_WORD = re.compile(r"(?:[^,\[]|\[[^\]]*\]?)+")


class _Abbreviating(typer.core.TyperCommand):
    """Accepts a unique prefix of a long option, as Slurm's programs do."""

    def make_parser(self, ctx: Any) -> Any:
        options = {name: param.name for param in self.get_params(ctx) for name in param.opts if name.startswith("--")}

        def completed(word: str) -> str:
            begun = {param: name[2:] for name, param in options.items() if name.startswith(f"--{word}")}
            return begun.popitem()[1] if len(word) > 1 and len(begun) == 1 and f"--{word}" not in options else word

        ctx.token_normalize_func = completed
        return super().make_parser(ctx)


def query(app: typer.Typer, name: str) -> Callable[[Callable[..., Any]], Any]:
    """Registers a command like `command` does. ``-h`` is left free, because it often means ``--noheader``."""
    return command(app, name, cls=_Abbreviating, context_settings={"help_option_names": ["--help"]})


def _print_version(wanted: bool) -> None:
    if wanted:
        terminal.out(f"slurm {VERSION}")
        raise typer.Exit


Several = list[str] | None  # an option that may be repeated, with values separated by commas
Version = Annotated[
    bool, flag("--version -V", "Print the compatible version of Slurm.", callback=_print_version, is_eager=True)
]
Clusters = Annotated[
    str | None, option("--clusters --cluster -M", "NAMES", "Cluster names. Every name stands for the current cluster.")
]
Partitions = Annotated[Several, option("--partition -p", "GROUPS", "Only these fair-share groups.", a_group)]
NoHeader = Annotated[bool, flag("--noheader -h", "Omit the header line.")]
Codes = Annotated[str | None, option("--format -o", "FORMAT", "Output format with codes, such as '%.9P %N'.")]
Names = Annotated[
    str | None, option("--Format -O", "FIELDS", "Output format with names, such as partition:9,nodelist.")
]


def words(values: Several) -> list[str]:
    """The distinct values of an option. Commas within brackets do not separate: ``12_[1,3],14``."""
    found = (word.strip() for value in values or () for word in _WORD.findall(value))
    return list(dict.fromkeys(filter(None, found)))


def unknown(option: str, name: str, names: Iterable[str]) -> Usage:
    """The error for a field that is not among `names`."""
    known = {candidate.lower(): candidate for candidate in names}
    near = difflib.get_close_matches(name[:40].lower(), known, 1)
    guess = f"; did you mean {known[near[0]]}?" if near else ""
    return Usage(f"{option}: the field {name[:40]!r} is not supported{guess}", f"use {' '.join(known.values())}")


def printed(call: Invocation, data: Any, lines: Sequence[str]) -> CommandResult:
    """Prints lines whose values are already escaped. `CommandResult.shown` would also escape a tab in the user's
    format."""
    if lines and not call.as_json:
        terminal.out("\n".join(lines))
    return CommandResult(data)
