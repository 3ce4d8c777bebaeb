"""The rules of network file systems for real processes (tests/data/network_home.c)."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.support.platforms.programs import needs
from tests.support.repository import ROOT


def nfs_variables(folder: Path) -> dict[str, str]:
    """Builds the library in `folder`, and returns the variables that make a process and its children use it."""
    library = folder / "network_home.so"
    subprocess.run([needs("gcc"), "-shared", "-fPIC", "-o", library, ROOT / "tests/data/network_home.c"], check=True)
    return {"LD_PRELOAD": str(library)}
