"""Small file systems of their own. None outlives the process that asked for it, however that ends: the next run of the
tests could not clear its folder."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

SCRIPT = 'mount "$@" && echo made && { read -r _; umount --lazy "$0"; }'  # lazily: a failed test may have left it open


@contextlib.contextmanager
def mounted(folder: Path, *what: str) -> Iterator[str]:
    """Mounts `what` (arguments of mount) on the folder, and gives why it could not; nothing if it could."""
    command = ["sh", "-c", SCRIPT, str(folder), *what, str(folder)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd="/", stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True) as keeper:
        assert keeper.stdin is not None and keeper.stdout is not None and keeper.stderr is not None
        made = keeper.stdout.readline()
        try:
            yield "" if made else keeper.stderr.read().decode().strip() or "there is no mount"
        finally:
            if made:
                keeper.stdin.write(b"\n")  # processes forked meanwhile may hold the other end
