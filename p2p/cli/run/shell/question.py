"""Asks once whether jobs get some files and variables, and keeps the answer in the project's ``.p2pignore``."""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import typer

from config import documents
from config.atomic_files import write_atomically
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.system.errors import Usage
from p2p.transfer import ignore_files
from p2p.transfer.sending.choose import OWN
from p2p.transfer.tree import BadTree

_INTRODUCTION = "the code or the command uses these, which a job does not get unless you send them:"
_CONSEQUENCES = (
    "members of the cluster can read what is sent; a path that is left out stays out even if a run writes it"
)


class Item(NamedTuple):
    """`send` and `leave` are the lines of each answer. `files` are some of those that it stands for."""

    text: str
    send: Sequence[str]
    leave: Sequence[str]
    files: Sequence[str] = ()


def about_variable(name: str) -> Item:
    return Item(f"${name} (a variable of your shell)", [f"!${name}"], [f"${name}"])


def rules_of(top: Path) -> ignore_files.IgnoreFile:
    """The answers so far. Raises Usage."""
    if not (top / OWN).is_file():
        return ignore_files.IgnoreFile()
    try:
        return ignore_files.read(top / OWN, OWN, is_lenient=True)
    except BadTree as error:
        raise Usage(str(error)) from None


def ask(top: Path, items: Sequence[Item]) -> None:
    """Records the answer. Raises Usage if there is no terminal."""
    file = top / OWN
    say(_INTRODUCTION)
    for number, item in enumerate(items, 1):
        _print(f"  {number}. {item.text}")
    say(_CONSEQUENCES)
    if not (terminal.is_terminal(sys.stdin) and terminal.is_terminal(sys.stderr)):
        for purpose, numbers in (("send them", range(len(items))), ("leave them out", ())):
            say(f"to {purpose}, add to {file}:")
            _print(*(f"    {line}" for line in _lines(items, numbers)))
        raise Usage("the job was not started", f"add the lines for each of them to {OWN}, or run this on a terminal")
    while (chosen := _parsed(_prompt(), len(items))) is None:
        pass
    _record(file, _lines(items, chosen))
    say(f"the answer is in {file}")


def _print(*lines: str) -> None:
    typer.echo("\n".join(lines), err=True)


def _prompt() -> str:
    return str(typer.prompt("Send them? (y: all, n: none, or the numbers of those to send)", err=True))


def _parsed(answer: str, count: int) -> Collection[int] | None:
    """The positions of the items to send. None if the answer is invalid."""
    answer = answer.strip().lower()
    if answer in ("y", "yes", "n", "no"):
        return range(count if answer[0] == "y" else 0)
    with suppress(ValueError):
        positions = {int(word) - 1 for word in re.split(r"[\s,]+", answer)}
        return positions if positions <= set(range(count)) else None
    return None


def _lines(items: Sequence[Item], sent: Collection[int]) -> list[str]:
    return [line for at, item in enumerate(items) for line in (item.send if at in sent else item.leave)]


def _record(file: Path, lines: Sequence[str]) -> None:
    """The last matching line decides, so the user's own lines stay below the new ones. Raises Usage."""
    try:
        old = documents.decode(file.read_bytes()) if file.exists() else ""
        write_atomically(file.resolve(), "\n".join([*lines, old]).encode())
    except OSError as error:
        raise Usage(f"{file} cannot be written: {error.strerror}", f"add these lines: {' '.join(lines)}") from None
