"""A real Windows build of Python with the project's wheel installed, run by Wine."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import uv

from tests.support.nodes import ROOT
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs

PYTHON_VERSION = "3.11"


@dataclass
class Windows:
    folder: Path

    @property
    def drive_c(self) -> Path:
        return self.folder / "prefix/drive_c"

    def install(self) -> None:
        needs("wine")
        self._install_python()
        self._install_project()
        self._add_missing_library()
        (self.folder / "prefix").mkdir()
        # Without a persistent server, each command would start Wine's services and wait for their exit.
        for command in ("wineserver --persistent", "wine wineboot --init", "wine winecfg -v win10"):
            subprocess.run(command.split(), env=os.environ | self._variables(), check=True)

    def stop(self) -> None:
        """Ends the processes of this Wine prefix."""
        subprocess.run([needs("wineserver"), "--kill"], env=os.environ | self._variables(), check=False)

    def python(self, *words: str, cwd: Path, env: Mapping[str, str]) -> subprocess.CompletedProcess[bytes]:
        command = ["wine", str(self.folder / "python/python.exe"), *words]
        variables = {**env, **self._variables()}
        return subprocess.run(command, cwd=cwd, env=variables, input=b"", capture_output=True, timeout=10 * HUNG)

    def _variables(self) -> dict[str, str]:
        return {
            "WINEPREFIX": str(self.folder / "prefix"),
            "WINEPATH": f"Z:{self.folder}/python/Library/bin",
            "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe=",  # no downloads, and no desktop entries
            "WINEDEBUG": "-all",
            "LC_ALL": "C.UTF-8",  # Wine encodes file names by it. The Windows code page is still 1252.
        }

    def _install_python(self) -> None:
        create = [needs("micromamba"), "create", "--quiet", "--yes", "--prefix", self.folder / "python"]
        source = ["--platform", "win-64", "--override-channels", "--channel", "conda-forge"]
        subprocess.run([*create, *source, f"python={PYTHON_VERSION}"], check=True)
        shutil.rmtree(self.folder / "python/lib", ignore_errors=True)  # it would hide Lib

    def _install_project(self) -> None:
        install = [uv.find_uv_bin(), "pip", "install", "--quiet", "--target", self.folder / "python/Lib/site-packages"]
        platform = ["--python-platform", "x86_64-pc-windows-msvc", "--python-version", PYTHON_VERSION]
        subprocess.run([uv.find_uv_bin(), "build", "--quiet", "--wheel", "--out-dir", self.folder, ROOT], check=True)
        (wheel,) = self.folder.glob("*.whl")
        subprocess.run([*install, *platform, "--only-binary", ":all:", wheel], check=True)

    def _add_missing_library(self) -> None:
        """Wine 8 lacks the random number generator that extensions written in Rust import."""
        exports = self.folder / "bcryptprimitives.def"
        exports.write_text("EXPORTS\nProcessPrng = advapi32.SystemFunction036\n")
        library = self.folder / "python/bcryptprimitives.dll"
        subprocess.run([needs("ld"), "-m", "i386pep", "--shared", "-e", "0", "-o", library, exports], check=True)
