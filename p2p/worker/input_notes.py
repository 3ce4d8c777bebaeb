"""Notes about the inputs of an attempt, in a file in its folder so that they survive a node restart. Blocks."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

from coordination import job_warnings
from coordination.jobs.limits import INPUT_MODE
from p2p.worker import overlays

FILE = "inputs.json"


class InputNotes(NamedTuple):
    warnings: list[str]
    mounted: dict[str, str]  # the roots of the inputs that are overlays, by path


def write(folder: Path, notes: InputNotes) -> None:
    if any(notes):
        (folder / FILE).write_text(json.dumps(notes._asdict()), encoding="utf-8")


def read(folder: Path) -> InputNotes:
    try:
        return InputNotes(**json.loads((folder / FILE).read_bytes()))
    except (OSError, ValueError, TypeError):
        return InputNotes([], {})


def warnings(folder: Path, error: str | None) -> list[str]:
    """The warnings for the result of an attempt. `error` is why the attempt failed, if it did."""
    found, mounted = read(folder)
    if mounted and error and overlays.may_have_caused(error):
        paths = job_warnings.first_of([repr(path) for path in mounted])
        found.append(f"the overlay mount of {paths} may have caused this error; try --env {INPUT_MODE}=copy")
    return [job_warnings.INPUTS + warning for warning in found]
