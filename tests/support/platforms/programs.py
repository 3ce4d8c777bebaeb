"""Optional test dependencies: programs that pip cannot install (a browser, an ssh server, promtool), and packages that
only some tests use."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import NoReturn

import pytest
import uv

PACKAGES = {
    "mkfs.exfat": "exfatprogs",
    "mount.exfat-fuse": "exfat-fuse",
    "promtool": "prometheus",
    "sshd": "openssh-server",
    **dict.fromkeys(("ssh", "scp", "sftp", "ssh-agent", "ssh-keygen"), "openssh-client"),
}  # Debian packages whose names differ from the program's


def needs(program: str) -> str:
    """The path of a program. If it is missing, the test is skipped with an installation hint. In CI it fails instead,
    so that an untested feature cannot pass unnoticed."""
    found = shutil.which(program, path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")
    if found is not None:
        return found
    source = (
        "conda-forge has it" if program == "micromamba" else f"Debian: apt install {PACKAGES.get(program, program)}"
    )
    lack(f"{program} is not installed ({source})")


def needs_packages(*names: str) -> None:
    """Downloads packages into uv's cache for the test. A failure is treated like a missing program."""
    wanted = [word for name in names for word in ("--with", name)]
    command = [uv.find_uv_bin(), "run", "--quiet", "--no-project", *wanted, "python", "-c", ""]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        lack(f"uv cannot install {', '.join(names)}, for which it needs PyPI:\n{done.stderr}")


def from_conda(folder: Path, package: str) -> Path:
    """Installs a package of conda-forge into a new environment, and returns the folder with its programs."""
    channel = ("--override-channels", "--channel", "conda-forge")
    subprocess.run(
        [needs("micromamba"), "create", "--quiet", "--yes", "--prefix", folder, *channel, package], check=True
    )
    return folder / "bin"


def lack(why: str) -> NoReturn:
    """Skip the test because this machine lacks something. Under CI, fail it."""
    if os.environ.get("CI"):
        pytest.fail(why)
    pytest.skip(why)
