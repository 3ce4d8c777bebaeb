"""Virtual environments with third-party libraries from PyPI, for the tests of our integrations."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import uv

from p2p.deploy import package
from tests import pins
from tests.support import garbage
from tests.support.platforms.programs import lack

SMALL = ("dask[distributed]", "hydra-core", "joblib", "submitit")


def shared_python(folders: pytest.TempPathFactory) -> Path:
    """The Python of an environment with the `SMALL` libraries, which all workers of a test run share."""
    base = folders.getbasetemp()
    folder = (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / "libraries"
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            python_with(folder, *SMALL, constraints=pins.constraints_for(*SMALL))
            (folder / "complete").touch()
    return folder / "bin/python"


def python_with(folder: Path, *libraries: str, constraints: Path | None = None) -> Path:
    """Creates an environment with the libraries and our wheel, and returns its Python.

    Our dependencies and pytest come from the environment that runs the tests. Without `constraints`, the libraries
    have their newest versions, with which the campaigns find out that an integration has broken."""
    python, program = folder / "bin/python", uv.find_uv_bin()
    subprocess.run([program, "venv", "--quiet", "--python", sys.executable, folder], check=True)
    install = [program, "pip", "install", "--quiet", "--python", python]
    pinned = ("--constraint", constraints) if constraints else ()
    done = subprocess.run([*install, *pinned, *libraries], capture_output=True, text=True)
    if done.returncode != 0:
        lack(f"uv cannot install {', '.join(libraries)}, for which it needs PyPI:\n{done.stderr}")
    subprocess.run([*install, "--no-deps", package.find(None).wheel()], check=True)
    (site,) = folder.glob("lib/python*/site-packages")
    (ours,) = Path(sys.prefix).glob("lib/python*/site-packages")
    (site / "dependencies.pth").write_text(f"{ours}\n")
    (site / garbage.PTH_NAME).write_text(garbage.PTH_LINE)
    return python


def unpacked(folder: Path, package: str) -> Path:
    """Installs a package without its dependencies into `folder`, and returns that."""
    options = ["--quiet", "--no-deps", "--python", sys.executable, "--target", folder]
    done = subprocess.run([uv.find_uv_bin(), "pip", "install", *options, package], capture_output=True, text=True)
    if done.returncode != 0:
        lack(f"uv cannot install {package}, for which it needs PyPI:\n{done.stderr}")
    return folder
