"""Runs a real runner with patched code, to force conditions that are otherwise rare or slow."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PROGRAM = """
import os, signal, sys
from pathlib import Path
from p2p.runner import daemon, serve
from p2p.runner.linux import posix_spawn
{change}
sys.exit(serve.run(Path(sys.argv[1]), lambda: print("ready", flush=True)))
"""


@contextmanager
def altered(folder: Path, change: str) -> Iterator[subprocess.Popen[bytes]]:
    """Starts a runner in `folder` and yields it once ready. `change` is Python code that may use `PROGRAM`'s
    imports."""
    folder.mkdir(mode=0o700)
    command = [sys.executable, "-c", PROGRAM.format(change=change), str(folder)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as runner:
        try:
            assert runner.stdout is not None and runner.stdout.readline() == b"ready\n"
            yield runner
        finally:
            runner.kill()  # otherwise Popen would wait indefinitely for a hung runner
