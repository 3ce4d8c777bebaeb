"""Virtual environments with third-party libraries from PyPI, for the tests of our integrations."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import uv

from p2p.deploy import package
from tests.support import garbage
from tests.support.programs import needs_packages


def python_with(folder: Path, *libraries: str) -> Path:
    """Creates an environment with the libraries and our wheel, and returns its Python.

    Our dependencies and pytest come from the environment that runs the tests."""
    needs_packages(*libraries)
    python, program = folder / "bin/python", uv.find_uv_bin()
    subprocess.run([program, "venv", "--quiet", "--python", sys.executable, folder], check=True)
    for arguments in (libraries, ("--no-deps", package.find(None).wheel())):
        subprocess.run([program, "pip", "install", "--quiet", "--python", python, *arguments], check=True)
    (site,) = folder.glob("lib/python*/site-packages")
    (ours,) = Path(sys.prefix).glob("lib/python*/site-packages")
    (site / "dependencies.pth").write_text(f"{ours}\n")
    (site / garbage.PTH_NAME).write_text(garbage.PTH_LINE)
    return python
