"""A real runner in which a test has changed something first, to bring about what otherwise takes luck or minutes."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PROGRAM = """
import os, signal, sys
from pathlib import Path
from p2p.runner import daemon, posix_spawn, serve
{change}
sys.exit(serve.run(Path(sys.argv[1]), lambda: print("ready", flush=True)))
"""


@contextmanager
def altered(folder: Path, change: str) -> Iterator[subprocess.Popen[bytes]]:
    """The runner of this folder, once it is ready. `change`: Python, which may use what `PROGRAM` imports."""
    folder.mkdir(mode=0o700)
    command = [sys.executable, "-c", PROGRAM.format(change=change), str(folder)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as runner:
        try:
            assert runner.stdout is not None and runner.stdout.readline() == b"ready\n"
            yield runner
        finally:
            runner.kill()  # one that does not end is waited for without end
