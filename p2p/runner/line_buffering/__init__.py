"""Has a job's Python programs write each line to the log immediately, as they would to a terminal.

``PYTHONUNBUFFERED`` would do that too, but it also applies to pipes between programs. An unbuffered ``print`` loses the
rest of its text whenever a signal interrupts it (python/cpython#85393). This folder is put on ``PYTHONPATH`` instead,
so that every Python imports its `sitecustomize`. A program that does not import it is buffered as in a shell.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress

from p2p.runner.line_buffering.sitecustomize import FOLDER, FOR_EMPTY_PATH, LOG_PIPE_MODE

__all__ = ["FOLDER", "mark_as_log", "variables"]


def variables(env: Mapping[str, str]) -> dict[str, str]:
    """What to change in a job's `env`. Nothing if the job or its image has decided with ``PYTHONUNBUFFERED``."""
    if "PYTHONUNBUFFERED" in env:
        return {}
    entries = env["PYTHONPATH"].split(os.pathsep) if env.get("PYTHONPATH") else []
    others = [entry for entry in entries if entry not in (FOLDER, FOR_EMPTY_PATH)]  # a job may have submitted this one
    return {"PYTHONPATH": os.pathsep.join([FOLDER, *others]) if others else FOR_EMPTY_PATH}


def mark_as_log(pipe: int) -> None:
    """Marks a pipe that leads to a log. The mode also lets a job of another Unix user open ``/dev/stdout``."""
    with suppress(OSError):
        os.fchmod(pipe, LOG_PIPE_MODE)
