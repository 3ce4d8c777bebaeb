"""Asks the init system whether this machine is shutting down."""

from __future__ import annotations

import subprocess
from contextlib import suppress

QUERY_SECONDS = 2.0
# Each command, with the last words of its output during a shutdown. The second is for machines without systemd.
_QUERIES = ((("systemctl", "is-system-running"), (b"stopping",)), (("runlevel",), (b"0", b"6")))


def is_shutting_down() -> bool:
    """False if that is unknown, as in a container. Blocks."""
    for command, words in _QUERIES:
        with suppress(OSError, subprocess.TimeoutExpired, IndexError):
            done = subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, timeout=QUERY_SECONDS, check=False
            )
            if done.stdout.split()[-1] in words:
                return True
    return False
