"""Runs the command of ``p2pctl jobs port-forward … -- COMMAND``, which gets the forwarded address."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Sequence

from p2p.system.errors import CliError

PLACEHOLDER = re.compile(r"(?<![$%])\{url\}")  # ${url} belongs to a shell, and %{url} to curl
VARIABLE = "P2P_FORWARD_URL"
PASSED_ON = ("SIGTERM", "SIGHUP", "SIGINT", "SIGQUIT", "SIGUSR1", "SIGUSR2")


class NotStarted(CliError):
    """The exit code is that of a shell."""

    code = 127


def run(command: Sequence[str], url: str) -> int:
    """Returns the command's exit code, or 128 + N after signal N. Raises NotStarted."""
    # A terminal sends the signals of its keys to the command too.
    from_keys = ("SIGINT", "SIGQUIT") if any(map(os.isatty, (0, 1, 2))) or sys.platform == "win32" else ()
    process: subprocess.Popen[bytes] | None = None
    early: list[int] = []  # signals that arrive while the command is being started

    def pass_on(number: int, _: object) -> None:
        if process is None:
            early.append(number)
        elif signal.Signals(number).name not in from_keys:
            process.send_signal(number)

    for name in PASSED_ON:
        if hasattr(signal, name):
            signal.signal(getattr(signal, name), pass_on)
    try:
        process = subprocess.Popen(filled(command, url), env={**os.environ, VARIABLE: url})
    except OSError as error:
        raise NotStarted(f"cannot start {command[0]}: {error.strerror}") from None
    for number in early:
        process.send_signal(number)
    code = process.wait()
    return code if code >= 0 else 128 - code


def filled(command: Sequence[str], url: str) -> list[str]:
    """Replaces `PLACEHOLDER`, up to a nested ``port-forward``, which replaces it with its own address."""
    end = command.index("port-forward") if "port-forward" in command else len(command)
    return [*(PLACEHOLDER.sub(url, word) for word in command[:end]), *command[end:]]
