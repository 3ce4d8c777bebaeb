"""What some tests need beside this project: programs that pip cannot install (a browser, an ssh server, promtool), and
packages that only they use."""

from __future__ import annotations

import os
import shutil
import subprocess
from typing import NoReturn

import pytest
import uv

PACKAGES = {
    "promtool": "prometheus",
    "sshd": "openssh-server",
    "ssh-keygen": "openssh-client",
}  # where it is not the name


def needs(program: str) -> str:
    """The path of a program. Without it the test is skipped, saying what to install; under CI it fails: there a
    promise that nobody looked at must not pass for one that held."""
    found = shutil.which(program, path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")
    if found is not None:
        return found
    lack(f"{program} is not installed (Debian: apt install {PACKAGES.get(program, program)})")


def needs_packages(*names: str) -> None:
    """Has uv download them, so that the test finds them in its cache. Without them: as without a program."""
    wanted = [word for name in names for word in ("--with", name)]
    command = [uv.find_uv_bin(), "run", "--quiet", "--no-project", *wanted, "python", "-c", ""]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        lack(f"uv cannot install {', '.join(names)}, for which it needs PyPI:\n{done.stderr}")


def lack(why: str) -> NoReturn:
    """Skip the test because this machine lacks something. Under CI, fail it."""
    if os.environ.get("CI"):
        pytest.fail(why)
    pytest.skip(why)
