"""The messages between a client and `command`, or the main process of an interactive job.
`p2p.worker.task_hosting.wire` frames them.

The client's first message is one of these:

- ``start``: runs ``argv``, or the user's shell if that is empty. ``terminal`` is a `Terminal` as an object, or null for
  pipes. The command gets SIGHUP if the connection closes before it exits.
- ``attach``: joins the terminal of an interactive job. It has ``terminal`` too, and ``offset``: the position in the
  terminal's output from which to continue, or null for all the scrollback. `command` does not answer it. It connects to
  `terminal_address`, sends one byte with the client's socket, and then sends the ``attach`` message again.

After ``started``, to the job:

- ``input``: bytes for the standard input. No bytes close it. At most `INPUT_WINDOW` bytes may await their ``taken``.
- ``resize``: ``rows`` and ``columns``.
- ``signal``: ``name``, such as ``SIGINT``, for the command's process group.

To the client:

- ``started``: the first response. After ``attach`` it has the ``offset`` of the first byte of output that follows.
- ``output``: bytes that the command wrote to ``stream`` (1 or 2).
- ``taken``: ``size`` bytes of input were written or discarded.
- ``notice``: a ``message`` for the person. It does not count towards the offset.
- ``alive``: sent every `ALIVE_SECONDS`, so that the client notices a dead connection.
- ``exit``: the last message, with the ``code`` as a shell reports it, and perhaps a ``message``. It may come without a
  ``started``. The client then closes the connection.

The two ends can be of different releases, so unknown messages are ignored and new keys are optional.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping
from typing import Any, NamedTuple

COMMAND, SSH = "command", "ssh"
PROGRAMS = {COMMAND: "p2p.features.interactive.in_job.command", SSH: "p2p.features.interactive.in_job.ssh_server"}
INPUT_WINDOW = 2 << 20
ALIVE_SECONDS = 2.0
CONNECTION_FAILED = 255  # the exit code for a failure that is not the command's, as with ssh


class Terminal(NamedTuple):
    rows: int = 24
    columns: int = 80
    name: str = "xterm"  # the value of TERM

    @classmethod
    def of(cls, fields: Mapping[str, Any]) -> Terminal:
        return cls(**{name: fields[name] for name in cls._fields if name in fields})


def terminal_address(job_folder: str) -> str:
    """The abstract Unix socket of an interactive job's main process. Any local user can connect to it or take it, so
    both ends must check their peer."""
    return f"\0p2p-terminal-{hashlib.sha256(os.fsencode(job_folder)).hexdigest()[:32]}"
