"""Tests against the lowest versions that pyproject.toml allows: ``python -m tests.tools.lowest [pytest arguments]``.

uv installs them into a separate virtual environment, ``.venv/lowest``, which is rebuilt when pyproject.toml changes.
All other test runs use newer versions.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys

from tests.support.repository import ROOT

HOME = ROOT / ".venv/lowest"
MARK = HOME / "made-for"
PYTHON = HOME / "bin/python"
TOOLS = ("pytest", "pytest-asyncio", "pytest-xdist", "hypothesis")  # any version, since users do not need them
TESTS = (
    "tests/unit/test_packages.py",
    "tests/cluster/test_one_node.py::test_process_gets_its_exact_arguments_and_its_result_and_logs_are_kept",
    "tests/conformance",
    "tests/unit/p2p/cluster/transport/test_links.py",
    "tests/unit/p2p/test_tracing.py",
)


def make() -> None:
    """Create the environment unless it is up to date. Raises CalledProcessError."""
    wanted = (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    if MARK.exists() and MARK.read_text(encoding="utf-8") == wanted:
        return
    uv = shutil.which("uv") or str(ROOT / ".venv/bin/uv")
    if mirror := os.environ.get("PIP_INDEX_URL"):
        os.environ.setdefault("UV_DEFAULT_INDEX", mirror)  # uv ignores pip's settings
    subprocess.run([uv, "venv", "--quiet", "--clear", "--python", sys.executable, HOME], check=True)
    install = [uv, "pip", "install", "--quiet", "--python", PYTHON, "--only-binary", ":all:"]
    subprocess.run([*install, "--resolution", "lowest-direct", "-e", f"{ROOT}[traces]"], check=True)
    subprocess.run([*install, *TOOLS], check=True)  # keeps the installed versions
    MARK.write_text(wanted, encoding="utf-8")


def main(arguments: list[str]) -> int:
    make()
    calm = ("-W", "ignore::DeprecationWarning")  # old packages trigger these in each other
    run = [PYTHON, "-m", "pytest", "-q", "-p", "no:cacheprovider", *calm, *(arguments or TESTS)]
    return subprocess.run(run, cwd=ROOT, env=os.environ | {"PYTHONDONTWRITEBYTECODE": ""}, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
