"""Gives a job the bytecode that Python wrote during an earlier job, as a second run in a shell would find it. Blocks.

This bridges the time until `late_bytecode` has compiled the whole environment. Both jobs have the same result, and
therefore the same owner. The files are moved, so they belong to one job at a time, and they never enter the store.

The folder of a finished job has only those sources of its environment that the job changed. The others were in an
overlay's lower layer, or have passed to the next job. Their bytecode records their size and time, which Python checks.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

from p2p.features.environments.result import BuildResult
from p2p.job_folder import job_moves

_CACHE = b"__pycache__/"
_OWN_NAME = re.compile(rb"(.+)\.[a-z]+-?\d+(\.opt-\d)?\.pyc")  # pytest and others add a tag to code that they rewrite


def move(result: BuildResult, earlier: Path, work: Path) -> None:
    """Moves it from the working directory `earlier` to `work`. Python compiles whatever cannot be moved."""
    modules: dict[bytes, set[bytes]] = {}  # by directory
    for _, entries in result.uncompiled.values():
        for entry in entries:
            folder, _, name = entry.path.rpartition(b"/")
            modules.setdefault(folder, set()).add(name)
    for folder, names in modules.items():
        with suppress(OSError):
            _move_folder(names, *(b"%s/%s/" % (os.fsencode(top), folder) for top in (earlier, work)))


def _move_folder(modules: set[bytes], source: bytes, target: bytes) -> None:
    """Paths are bytes, because making a Path for each file takes longer than moving it."""
    unchanged = modules.difference(os.listdir(source))  # noqa: PTH208
    with os.scandir(source + _CACHE) as entries:
        files = [entry.name for entry in entries if entry.is_file(follow_symlinks=False)]
    os.makedirs(target + _CACHE, exist_ok=True)  # noqa: PTH103
    for name in files:
        if (found := _OWN_NAME.fullmatch(name)) and found[1] + b".py" in unchanged:
            job_moves.rename(source + _CACHE + name, target + _CACHE + name)
