"""Gives a job the bytecode that Python wrote during an earlier job, as a second run in a shell would find it. Blocks.

This bridges the time until `late_bytecode` has compiled the whole environment. Both jobs have the same result, and
therefore the same owner. The copies are private, and never enter the store.

The folder of a finished job has only those sources of its environment that the job changed. The others were in an
overlay's lower layer, or have passed to the next job. Their bytecode records their size and time, which Python checks.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from p2p.features.environments.result import Result
from p2p.transfer.content import read_fully
from p2p.worker.reports.small_files import opened

MOST_BYTES = 64 << 20  # of one module
_CACHE = b"/__pycache__"
_OWN_NAME = re.compile(rb"(.+)\.[a-z]+-?\d+(\.opt-\d)?\.pyc")  # pytest and others add a tag to code that they rewrite


def copy(result: Result, earlier: Path, work: Path) -> None:
    """Copies from the working directory `earlier` to `work`. Python compiles whatever cannot be copied."""
    source, target = os.fsencode(earlier) + b"/", os.fsencode(work) + b"/"
    modules = {entry.path for _, entries in result.uncompiled.values() for entry in entries}
    for folder in {module.rpartition(b"/")[0] for module in modules}:
        with suppress(OSError):
            if paths := list(_of_unchanged_modules(source, folder, modules)):
                os.makedirs(target + folder + _CACHE, exist_ok=True)  # noqa: PTH103 - bytes
            for path in paths:
                _copy_file(source + path, target + path)


def _of_unchanged_modules(top: bytes, folder: bytes, modules: set[bytes]) -> Iterator[bytes]:
    changed = set(os.listdir(top + folder))  # noqa: PTH208 - bytes
    for name in os.listdir(top + folder + _CACHE):  # noqa: PTH208
        found = _OWN_NAME.fullmatch(name)
        if found and (module := found[1] + b".py") not in changed and folder + b"/" + module in modules:
            yield folder + _CACHE + b"/" + name


def _copy_file(source: bytes, target: bytes) -> None:
    with opened(os.fsdecode(source)) as handle:
        if handle is None or (size := os.fstat(handle).st_size) > MOST_BYTES:
            return
        content = read_fully(handle, size, 0)
    try:
        with open(target, "xb") as file:  # noqa: PTH123 - bytes
            file.write(content)
    except OSError:
        os.unlink(target)  # noqa: PTH108 - Python fails to import a truncated file
        raise
