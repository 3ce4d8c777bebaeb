"""Reads a project's ``p2p.yaml``, a job file with one job, for ``p2pctl run``.

This module is separate from the `reader`, which imports pydantic, so that a project without the file starts quickly.
"""

from __future__ import annotations

import shlex
from pathlib import Path

from config.documents import Unreadable
from p2p.jobfile.job_settings import JobSettings, about_array, key_of
from p2p.jobfile.job_start import Note
from p2p.system.errors import Usage

NAME = "p2p.yaml"
NO_UPLOAD = "none"  # as `working_dir`


def read(folder: Path, note: Note, grid_note: Note) -> list[JobSettings]:
    """The settings of the job in the folder's ``p2p.yaml``, or those of each of its components. `working_dir` is
    absolute. Raises Usage naming file and line.

    The result is empty if there is no file. It is also empty for a pipeline, whose settings belong to no single
    command, and a `note` then says how to submit it. `grid_note` gets the notes about the job's ``grid-file``.
    """
    path = folder / NAME
    if not path.exists():
        if path.with_suffix(".yml").exists():
            note(f"p2p.yml is not read; rename it to {NAME}")
        return []
    try:
        return _read(path, note, grid_note)
    except Unreadable as error:
        raise Usage(error.at(path)) from None
    except OSError as error:
        raise Usage(f"{path}: {error.strerror}") from None


def _read(path: Path, note: Note, grid_note: Note) -> list[JobSettings]:
    from p2p.jobfile import reader

    jobs = reader.as_written(path, note)
    if len(jobs) > 1:
        submit = f"p2pctl submit --wait --file {shlex.quote(str(path))}"
        note(f"{NAME} is not used, because it has {len(jobs)} jobs; to run them: {submit}")
    if len(jobs) != 1:
        return []
    found = reader.settings_of(jobs[0], 0, 1, path.parent, grid_note, normalize=True)
    if text := about_array(jobs[0].body.get("array")):
        note(text)
    for settings in found:
        settings.spelled = {field: f"{NAME}: {key_of(field, settings.spelled)}" for field in settings.paths()}
        if (given := settings.fields.get("working_dir", NO_UPLOAD)) != NO_UPLOAD:
            settings.fields["working_dir"] = str(path.parent.absolute() / Path(given).expanduser())
    return found
