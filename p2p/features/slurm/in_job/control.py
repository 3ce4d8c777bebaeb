"""The socket at which the processes of a batch job, and its node, reach ``p2p-batch``.

It is an abstract Unix socket, which works however long the job's path is and whatever file system it is on. Such a
socket has no permissions, so ``p2p-batch`` checks the user of each peer.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Literal

from p2p.worker.task_hosting import wire

VARIABLE = "P2P_STEP_SOCKET"  # the socket's name, which starts with `PREFIX`
PREFIX = "p2p-steps-"
FILE = "slurm/socket"  # in the job's folder: the name again
REPLY_SECONDS = 10.0
Target = Literal["steps", "script", "all"]


def connect(name: str, timeout: float | None = None) -> socket.socket:
    """Raises OSError."""
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(timeout)
    try:
        connection.connect(f"\0{name}")
    except OSError:
        connection.close()
        raise
    return connection


def send_signal(job_folder: Path, number: int, target: Target, is_own: Callable[[socket.socket], bool]) -> None:
    """Signals the tasks of a job's steps, only its script's shell, or all its processes. `is_own` checks that the
    connection is not to another job. Raises OSError. Blocks."""
    # The job can replace the file, so it must not be able to block the node or direct it to another socket.
    with os.fdopen(os.open(job_folder / FILE, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW), "rb", buffering=0) as file:
        name = (file.read(64) or b"").decode(errors="replace")
    if not name.startswith(PREFIX):
        raise ConnectionError(f"{FILE} was changed")
    with connect(name, REPLY_SECONDS) as connection, connection.makefile("rb") as replies:
        if not is_own(connection):
            raise ConnectionError(f"{FILE} was changed")
        connection.sendall(wire.encode({"op": "signal_job", "number": number, "target": target}))
        if wire.receive(replies) is None:
            raise ConnectionError("the job did not confirm the signal")
