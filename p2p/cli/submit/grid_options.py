"""The flags of ``p2pctl submit`` that make a grid, and what it prints about one."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from p2p.cli.client import CliClient
from p2p.cli.output.terminal import say
from p2p.cli.units import InvalidValue
from p2p.system.errors import CliError


def axes(words: Iterable[str]) -> dict[str, str]:
    """``["lr=1e-3,1e-2"]`` -> ``{"lr": "1e-3,1e-2"}``. The node splits the values."""
    found: dict[str, str] = {}
    for word in words:
        name, sign, values = word.partition("=")
        if not sign or not name:
            raise InvalidValue(f"must be NAME=VALUES, such as lr=1e-3,1e-2, not {word[:40]!r}")
        if name in found:
            raise InvalidValue(f"{name} is given twice; list all its values in one flag: {name}=A,B")
        found[name] = values
    return found


def rows(path: Path) -> list[dict[str, str]]:
    """The runs of ``--grid-file``."""
    from config.documents import Unreadable
    from p2p.cli.submit import grid_file, source_files

    try:
        return source_files.note(path, grid_file.read(path, lambda note: say(f"{path}: {note}")))
    except Unreadable as error:
        raise InvalidValue(error.at(path)) from None
    except OSError as error:
        raise InvalidValue(f"{path}: {error.strerror}") from None


def print_seeds(client: CliClient, bodies: Iterable[Mapping[str, Any]], ids: Sequence[str]) -> None:
    """Prints the seed that the leader chose for each job that draws samples without one."""
    for body, id in zip(bodies, ids, strict=True):
        if body.get("samples") and body.get("seed") is None:
            text = f"`p2pctl job {id}` shows the seed of the samples"
            with suppress(CliError, KeyError):  # the job is submitted, so its id must still be printed
                text = f"the samples of {id} were drawn with seed {client.get(f'/jobs/{id}')['seed']}"
            say(text)
