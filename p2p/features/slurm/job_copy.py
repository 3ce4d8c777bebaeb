"""The paths of a batch job in its own copy of an uploaded directory.

A script finds its files with ``scontrol show job`` and ``SLURM_SUBMIT_DIR``. The submitter's paths would lead it out
of the copy, where its outputs are not kept.
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Mapping
from pathlib import Path
from typing import Any

# Ends the uploaded directory in the stored path of a script. It does not change which file the path names.
MARK = "/./"


def marked(script: str, top: Path) -> str | None:
    """The path of a script with `MARK` in it, or None if it is outside the uploaded directory."""
    inside = _inside(Path(script).parent, top)
    return None if inside is None else f"{top.resolve().as_posix()}{MARK}{(inside / Path(script).name).as_posix()}"


def submit_dir(top: Path, start: str | None) -> str | None:
    """The current directory relative to `start`, the job's ``cwd``. None if it is outside the uploaded directory, or if
    the job starts in it."""
    inside = _inside(Path.cwd(), top)
    relative = "." if inside is None else posixpath.relpath(f"/{inside.as_posix()}", f"/{start or ''}")
    return None if relative == "." else relative


def _inside(folder: Path, top: Path) -> Path | None:
    real = folder.resolve()
    return real.relative_to(top.resolve()) if real.is_relative_to(top.resolve()) else None


def in_copy(job: Mapping[str, Any], path: str) -> str | None:
    """Where this process finds a path of the job's upload. None unless it is part of that job or of its array."""
    own, folder = os.environ.get("P2P_JOB_ID", "").partition(".")[0], os.environ.get("P2P_JOB_DIR")
    is_inside = folder and job.get("working_dir") and job["id"].partition(".")[0] == own
    return posixpath.normpath(f"{folder}/work/{path}") if is_inside else None


def script_of(job: Mapping[str, Any], stored: str) -> str:
    _, is_marked, inside = stored.partition(MARK)
    return (in_copy(job, inside) if is_marked else None) or stored.replace(MARK, "/")
