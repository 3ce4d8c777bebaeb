"""Recognizes what tools leave in a working directory, and what is therefore no output unless a job declares it."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path

from p2p.job_folder.small_files import opened
from p2p.transfer.sending.choose import NEVER_SENT

CACHES = NEVER_SENT | {
    "node_modules", "__pypackages__", ".eggs", ".cache", ".npm", ".nv", ".triton", ".hypothesis", "dask-worker-space",
    "dask-scratch-space",
}  # fmt: skip
INSTALLED = b".dist-info"  # a directory with such an entry is a target of ``pip install``
_CACHES = frozenset(map(os.fsencode, CACHES))
_SUFFIXES = (b".egg-info", INSTALLED, b".pyc")
_CORE_NAME = re.compile(rb"core(\..+)?", re.DOTALL)
_ELF_CORE = re.compile(rb"\x7fELF.{12}(\x04\x00|\x00\x04)", re.DOTALL)  # e_type is ET_CORE, in either byte order


def is_cache(name: bytes) -> bool:
    return name in _CACHES or name.endswith(_SUFFIXES)


def has_name_of_core_dump(path: bytes) -> bool:
    return _CORE_NAME.fullmatch(path.rpartition(b"/")[2]) is not None


def is_core_dump(location: Path) -> bool:
    """Blocks."""
    with suppress(OSError), opened(location) as handle:
        return handle is not None and _ELF_CORE.match(os.read(handle, 18)) is not None
    return False
