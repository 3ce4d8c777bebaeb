"""Keeps a node's temporary folder usable. A logout or a cleaner may remove the ``TMPDIR`` that the node started with.

A folder of the node's user is created again with its mode, because running jobs know it by name. Any other is replaced
with the system's default until the node restarts.
"""

from __future__ import annotations

import logging
import os
import stat
import tempfile
import threading
from contextlib import suppress
from pathlib import Path

log = logging.getLogger(__name__)

VARIABLE = "TMPDIR"

_own_modes: dict[Path, int] = {}  # of the folder in `VARIABLE`, if it has existed and belonged to this user
_repairing = threading.Lock()


def is_named() -> bool:
    """Whether jobs inherit a ``TMPDIR``. Does not block."""
    return VARIABLE in os.environ


def folder() -> str:
    """Returns the temporary folder. Afterwards `tempfile` and ``TMPDIR`` both name a folder that exists. Blocks."""
    with _repairing:
        named = os.environ.get(VARIABLE)
        is_gone = bool(named) and not _exists(Path(str(named))) and not _create_again(Path(str(named)))
        if is_gone or not _exists(Path(tempfile.gettempdir())):
            tempfile.tempdir = None  # makes `tempfile` search again
        if is_gone:
            os.environ[VARIABLE] = tempfile.gettempdir()
            log.warning("TMPDIR %s does not exist; this node and its new jobs use %s", named, tempfile.gettempdir())
        return tempfile.gettempdir()


def repair() -> None:
    """Like `folder`, but tolerates a machine on which no temporary folder is writable, as on a full disk."""
    with suppress(OSError):
        folder()


def _exists(path: Path) -> bool:
    try:
        status = path.stat()
    except OSError:
        return False
    if status.st_uid == os.geteuid():
        _own_modes[path] = stat.S_IMODE(status.st_mode)
    return stat.S_ISDIR(status.st_mode)


def _create_again(path: Path) -> bool:
    """Creates no parent, which may be a mount point or belong to a login session."""
    if path not in _own_modes:
        return False
    try:
        path.mkdir(mode=0o700)
        path.chmod(_own_modes[path])
    except OSError:
        return _exists(path)  # another node may have been quicker
    log.warning("TMPDIR %s was removed, and has been created again", path)
    return True
