"""Writes the file of each set. It keeps the versions that a file already has, unless ``--upgrade`` is given."""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import tempfile
from pathlib import Path

import uv

from tests.pins import SETS, file_of
from tests.support.repository import ROOT

HEADER = "# The versions that the lab installs, on Python 3.11 and Linux. Written by `python -m tests.pins`.\n"


def versions_in(text: str) -> dict[str, str]:
    """Return the pins by normalized name. A local suffix such as ``+cpu`` is dropped, since other indexes lack it."""
    pins = re.findall(r"^([\w.-]+)==([^+\s]+)", text, re.MULTILINE)
    return {re.sub(r"[_.]", "-", name).lower(): version for name, version in pins}


def lines(versions: dict[str, str]) -> str:
    return "".join(f"{name}=={version}\n" for name, version in versions.items())


def resolve(requirements: tuple[str, ...], preferred: dict[str, str]) -> dict[str, str]:
    """Return a version for each requirement and dependency: the preferred one if it fits, and otherwise the newest."""
    env = dict(os.environ)
    if mirror := env.get("PIP_INDEX_URL"):
        env.setdefault("UV_DEFAULT_INDEX", mirror)  # uv ignores pip's settings
    with tempfile.TemporaryDirectory() as folder:
        output = Path(folder, "pins.txt")
        output.write_text(lines(preferred))  # uv prefers the versions in its output file
        command = [uv.find_uv_bin(), "pip", "compile", "--quiet", "--python-version", "3.11", "--output-file", output]
        subprocess.run([*command, "-"], input="\n".join(requirements), text=True, env=env, check=True)
        return versions_in(output.read_text())


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.pins", description="Pin the packages that the lab installs.")
    parser.add_argument("--upgrade", action="store_true", help="newest versions, except for those in constraints.txt")
    upgrade = parser.parse_args().upgrade
    # The lab's machines see all downloaded wheels and choose the newest, so the sets agree wherever they can.
    shared = versions_in((ROOT / "constraints.txt").read_text())
    for name, requirements in SETS.items():
        file = file_of(name)
        current = {} if upgrade or not file.exists() else versions_in(file.read_text())
        versions = resolve(requirements, current | shared)
        file.write_text(HEADER + lines(versions))
        shared = versions | shared


if __name__ == "__main__":
    main()
