"""Notes about the inputs of an attempt, in a file in its folder so that they survive a node restart. Blocks."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.limits import INPUT_MODE
from coordination.jobs.spelling import FLAGS, Spelling
from p2p.job_folder.small_files import last_bytes
from p2p.worker.folders import overlays

FILE = "inputs.json"
MOST_BYTES = 16 << 20


class InputNotes(NamedTuple):
    warnings: list[str]
    mounted: dict[str, str]  # the roots of the inputs that are overlays, by path


def write(folder: Path, notes: InputNotes) -> None:
    if any(notes):
        (folder / FILE).write_text(json.dumps(notes._asdict()), encoding="utf-8")


def read(folder: Path) -> InputNotes:
    """The job may have put anything in the file's place."""
    try:
        notes = InputNotes(**json.loads(last_bytes(folder / FILE, MOST_BYTES)))
        return InputNotes([*map(str, notes.warnings)], {path: str(root) for path, root in notes.mounted.items()})
    except (ValueError, TypeError, AttributeError, RecursionError):
        return InputNotes([], {})


def warnings(folder: Path, error: str | None, spelling: Spelling = FLAGS) -> list[JobWarning]:
    """The warnings for the result of an attempt. `error` is why the attempt failed, if it did."""
    found, mounted = read(folder)
    if mounted and error and overlays.may_have_caused(error):
        paths = job_warnings.first_of([repr(path) for path in mounted])
        option = spelling.option("--env", f"{INPUT_MODE}=copy")
        found.append(f"the overlay mount of {paths} may have caused this error; try {option}")
    return [job_warnings.INPUTS(warning) for warning in found]
