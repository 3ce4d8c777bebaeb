"""Notes on what means one thing in a job file and another on the command line."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

_BRINGS_FILES = ("cwd", "working_dir", "image", "from", "inputs", "setup", "kind")


def about_array(value: object) -> str:
    """`value` is that of ``--array``, or of the key as it is written. Empty unless it is a single number."""
    if not (str(value).isascii() and str(value).isdigit()) or str(value).lstrip("0") in ("", "1"):
        return ""
    if isinstance(value, int):
        return f"`array: {value}` is {value} runs, with the indexes 1-{value} (--array {value} would be one run)"
    return f'--array {value} (or `array: "{value}"`) is one run, with the index {value}; {value} runs are 1-{value}'


def about_empty_folder(jobs: Iterable[Mapping[str, Any]], beside: Path) -> str:
    """Checks the first job of a file that starts in an empty folder, for a command that names a file in `beside`."""
    word = missing_file(jobs, beside)
    return word and f"a job from a file starts in an empty folder, without {word}; to upload it, add `working_dir: .`"


def missing_file(jobs: Iterable[Mapping[str, Any]], beside: Path) -> str:
    """The program or script in `beside` that the first job without files would run, or ""."""
    job = next((job for job in jobs if not any(map(job.get, _BRINGS_FILES))), {})
    for word in job.get("command", ())[:2]:
        if not word.startswith("/") and os.path.isfile(beside / word):  # noqa: PTH113 - never raises
            return str(word)
    return ""
