"""A ``p2pctl`` for shells and terminals that is a fork (`tests.runbook.interpreter`), at a third of the CPU time."""

from __future__ import annotations

import atexit
import functools
import shutil
import tempfile
from pathlib import Path

from tests.runbook import interpreter
from tests.support.sources.documents import activated


@functools.cache
def programs() -> Path:
    """A folder with the forked ``python`` and ``p2pctl``."""
    folder = Path(tempfile.mkdtemp(prefix="p2p-forked-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    interpreter.install(folder)
    (folder / "bin").mkdir()
    (folder / "bin/p2pctl").symlink_to(folder / "p2pctl")
    return folder


def search_path() -> str:
    """The PATH of an activated shell in which only ``p2pctl`` is forked."""
    return f"{programs()}/bin:{activated()['PATH']}"
