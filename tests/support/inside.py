"""``p2pctl`` in this very process: what it says and how it ends, for a tenth of what a process costs. Whatever needs a
process (signals, terminals, closed streams, variables that an interpreter reads) is for `tests.support.cli`."""

from __future__ import annotations

import contextlib
import io
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from p2p.cli import client
from p2p.cli.main import main
from tests.support.cli import Said, environment
from tests.support.nodes import ROOT, NodeProcess


def p2pctl(
    *words: object,
    via: NodeProcess | None = None,
    cwd: Path = ROOT,
    stdin: str = "",
    patience: float | None = None,
    **more: str,
) -> Said:
    """An order, to its end; as `tests.support.cli.p2pctl` has it."""
    said = [str(word) for word in words]
    with pytest.MonkeyPatch.context() as patch, _stream(stdin) as typed, _stream() as out, _stream() as err:
        if patience is not None:
            patch.setattr(client, "PATIENCE_SECONDS", patience)
        for name in os.environ.keys() - (env := environment(via, **more)).keys():
            patch.delenv(name)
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


@contextlib.contextmanager
def _stream(text: str = "") -> Iterator[io.TextIOWrapper]:
    """A file, as a stream of a process is, which begins with this text."""
    with tempfile.TemporaryFile("a+b") as file:  # what is written past its buffer comes behind the rest
        file.write(text.encode())
        file.seek(0)
        with io.TextIOWrapper(file, encoding="utf-8", newline="") as stream:
            yield stream


def _written(stream: io.TextIOWrapper) -> str:
    stream.flush()
    stream.buffer.seek(0)
    return stream.buffer.read().decode()
