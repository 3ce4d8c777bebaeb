"""Runs ``p2pctl`` as a separate process and captures its exit code and output. Most runs are forks of a preloaded
interpreter (`tests.support.forked`)."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support import forked
from tests.support.nodes import ROOT, NodeProcess

SECONDS = 120.0
READ_AT_START = ("PYTHON", "LANG", "LC_", "TZ")
DONE, REFUSED, USAGE, UNREACHABLE, UNKNOWN = range(5)


class Said:
    """The exit code and output of a command."""

    def __init__(self, process: subprocess.CompletedProcess[str]) -> None:
        self.code, self.out, self.err = process.returncode, process.stdout, process.stderr
        assert "Traceback" not in self.out + self.err, self.err

    @property
    def json(self) -> Any:
        assert self.code == DONE, (self.code, self.err)
        return json.loads(self.out)

    @property
    def id(self) -> str:
        """The id of the single submitted job."""
        assert self.code == DONE, (self.code, self.err)
        (line,) = self.out.split()
        return line

    def refused(self, code: int, *words: str) -> None:
        """Assert an error of one line and an optional hint. Earlier notices about retries are ignored."""
        assert self.code == code, (self.code, self.out, self.err)
        lines = [line for line in self.err.splitlines() if not line.endswith("; retrying")]
        assert lines[0].startswith("p2pctl: ")
        assert len(lines) <= 2, self.err
        for word in words:
            assert word in self.err, (word, self.err)


def environment(via: NodeProcess | None = None, **more: str) -> dict[str, str]:
    """This process's environment without the project's variables, plus `more`, with `via` as P2P_URL."""
    env = {k: v for k, v in os.environ.items() if not k.startswith(("P2P_", "RINGRIFT_"))} | more
    return env | ({"P2P_URL": via.url} if via is not None else {})


def command(words: Sequence[object]) -> list[str]:
    return [sys.executable, "-m", "p2p", *map(str, words)]


def p2pctl(
    *words: object,
    via: NodeProcess | None = None,
    cwd: Path = ROOT,
    stdin: str | None = None,
    started: bool = False,
    patience: float | None = None,
    **more: str,
) -> Said:
    """Run a command to completion.

    `started` uses a fresh interpreter instead of a fork, as do variables that Python reads at startup. `patience`
    replaces the default of 30 seconds for retrying requests.
    """
    env = environment(via, PYTHONPATH=str(ROOT), **more)
    if not started and not any(name.startswith(READ_AT_START) for name in more):
        return Said(forked.run([*map(str, words)], env=env, cwd=cwd, stdin=stdin, seconds=SECONDS, patience=patience))
    assert patience is None
    return Said(
        subprocess.run(
            command(words), env=env, cwd=cwd, input=stdin or "", capture_output=True, text=True, timeout=SECONDS
        )
    )


def begin(
    *words: object, via: NodeProcess, cwd: Path = ROOT, more: Mapping[str, str] | None = None, **options: Any
) -> subprocess.Popen[bytes]:
    """Start a command in the background. Its stdout and stderr are unbuffered pipes, so that `readline` and
    `communicate` can be mixed."""
    pipes = {"bufsize": 0, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | options
    return subprocess.Popen(
        command(words), env=environment(via, PYTHONPATH=str(ROOT), **(more or {})), cwd=cwd, **pipes
    )
