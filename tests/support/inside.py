"""Runs ``p2pctl`` in this process, at a tenth of the cost of a subprocess. Use `tests.support.cli` for anything that
needs a real process: signals, terminals, closed streams, or variables that the interpreter reads."""

from __future__ import annotations

import contextlib
import copy
import io
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from p2p.cli import client, lazy
from p2p.cli.main import COMPLETING, main
from tests.support.cli import Said, environment
from tests.support.nodes import ROOT, NodeProcess

_built_once = cache(lazy.built)  # building the parsers takes longer than most commands


def p2pctl(
    *words: object,
    via: NodeProcess | None = None,
    cwd: Path = ROOT,
    stdin: str = "",
    patience: float | None = None,
    **more: str,
) -> Said:
    """Run a command to completion, like `tests.support.cli.p2pctl`."""
    said = [str(word) for word in words]
    with pytest.MonkeyPatch.context() as patch, _stream(stdin) as typed, _stream() as out, _stream() as err:
        if patience is not None:
            patch.setattr(client, "PATIENCE_SECONDS", patience)
        for name in os.environ.keys() - (env := environment(via, **more)).keys():
            patch.delenv(name)
        if COMPLETING not in env:  # completion changes the app
            patch.setattr(lazy, "built", lambda app: _copy(_built_once(app)))
        for name, value in env.items():
            patch.setenv(name, value)
        patch.chdir(cwd)
        patch.setattr(sys, "stdin", typed)
        patch.setattr(sys, "stdout", out)
        patch.setattr(sys, "stderr", err)
        try:
            code = main(said)
        except SystemExit as end:
            code = int(end.code or 0)
        return Said(subprocess.CompletedProcess(said, code, _written(out), _written(err)))


def _copy(command: Any) -> Any:
    """A run sets attributes of its commands, which the next run must not see."""
    copied = copy.copy(command)
    if hasattr(command, "commands"):
        copied.commands = {name: _copy(inner) for name, inner in command.commands.items()}
    return copied


@contextlib.contextmanager
def _stream(text: str = "") -> Iterator[io.TextIOWrapper]:
    """A real file with this initial text, to stand in for a standard stream."""
    with tempfile.TemporaryFile("a+b") as file:  # append mode keeps unbuffered writes in order
        file.write(text.encode())
        file.seek(0)
        with io.TextIOWrapper(file, encoding="utf-8", newline="") as stream:
            yield stream


def _written(stream: io.TextIOWrapper) -> str:
    stream.flush()
    stream.buffer.seek(0)
    return stream.buffer.read().decode()
