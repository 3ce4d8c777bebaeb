"""The signals with which a job can be cancelled. Pure."""

from __future__ import annotations

from typing import Literal

StopSignal = Literal["HUP", "INT", "QUIT", "KILL", "USR1", "USR2", "TERM"]
NUMBERS = {"HUP": 1, "INT": 2, "QUIT": 3, "KILL": 9, "USR1": 10, "USR2": 12, "TERM": 15}  # on Linux


def named(text: str) -> str | None:
    """``INT`` for ``INT``, ``sigint`` or ``2``."""
    word = text.strip().upper().removeprefix("SIG")
    return next((name for name, number in NUMBERS.items() if word in (name, str(number))), None)
