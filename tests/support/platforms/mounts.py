"""Small temporary file systems. Each is unmounted when the requesting process exits, even if it is killed, because a
leftover mount would stop the next test run from clearing its folder."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

SCRIPT = '"$@" >&2 && echo made && { read -r _; umount --lazy "$0"; }'  # lazy: a failed test may leave it busy


@contextlib.contextmanager
def mounted(folder: Path, *what: str, program: str = "mount") -> Iterator[str]:
    """Mounts `what` (arguments of `program`) on the folder. Yields the error, or an empty string on success."""
    command = ["sh", "-c", SCRIPT, str(folder), program, *what, str(folder)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd="/", stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True) as keeper:
        assert keeper.stdin is not None and keeper.stdout is not None and keeper.stderr is not None
        made = keeper.stdout.readline()
        try:
            yield "" if made else keeper.stderr.read().decode().strip() or "there is no mount"
        finally:
            if made:
                keeper.stdin.write(b"\n")  # EOF is not enough: later forks may hold the pipe open
