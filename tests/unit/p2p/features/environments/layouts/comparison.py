"""Installs a project with its own tool and as a job, and compares the packages' names, versions and sources.

Two indexes run on loopback. In a layout's texts, ``@PUBLIC@`` and ``@PRIVATE@`` stand for their URLs, and ``@LOGIN@``
for the URL of the private one with its login. pip and uv use the public one by default. `conftest` lists the packages.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import uv

from tests.support.patience import HUNG, patient

USER, PASSWORD = "reader", "made-up"
BUILD_SYSTEM = '[build-system]\nrequires = ["tiny-build"]\nbuild-backend = "tiny_build"\n'
_INSTALLED = Path(__file__).with_name("installed.py")


@dataclass(frozen=True, kw_only=True)
class Layout:
    name: str
    files: Mapping[str, str | bytes]
    prepare: str = ""  # a shell script that adds generated files, such as a lock file
    reference: str  # the shell script with which the project's author installs it, into the project's folder
    python: str = ".venv/bin/python"  # how the author then starts Python
    job: Mapping[str, object] = field(default_factory=dict)  # its fields, such as `environment`
    job_python: str = "python"  # how the job starts Python
    env: Mapping[str, str] = field(default_factory=dict)  # for both
    expected: Mapping[str, str]  # some of the packages, so that two empty environments do not pass; see `installed`
    is_campaign: bool = False


def each(*layouts: Layout):
    """Parametrizes a test by `layout`."""
    campaign = [pytest.mark.campaign("libraries")]
    return pytest.mark.parametrize(
        "layout",
        [pytest.param(layout, id=layout.name, marks=campaign if layout.is_campaign else []) for layout in layouts],
    )


@dataclass
class Comparison:
    node: object
    folder: Path
    places: dict[str, str]  # by placeholder
    of_author: dict[str, str] = field(default_factory=dict)  # variables
    of_job: dict[str, str] = field(default_factory=dict)

    async def check(self, layout: Layout):
        """Returns the job."""
        self.write(layout)
        show = f"{layout.python} {_INSTALLED} {self.folder}"
        reference = json.loads(self.shell(f"{{\n{layout.reference}\n}} >&2\n{show}", layout))
        assert reference.items() >= {name: self.filled(text) for name, text in layout.expected.items()}.items()
        shutil.rmtree(self.folder)  # the job must not depend on it
        job = self.node.job(shlex.split(layout.job_python), env=self.of_job | self._env(layout), **layout.job)
        job.spec.command.extend([str(_INSTALLED), str(job.work)])
        done = await self.node.start(job)
        assert done.returncode == 0, done.stderr
        assert json.loads(done.stdout) == reference
        return job

    def write(self, layout: Layout) -> None:
        """Creates the project, and makes it the working directory of the node's jobs."""
        for path, text in layout.files.items():
            (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / path).write_bytes(text if isinstance(text, bytes) else self.filled(text).encode())
        self.shell(layout.prepare, layout)
        for made in (".venv", ".pixi"):
            shutil.rmtree(self.folder / made, ignore_errors=True)
        files = (path for path in self.folder.rglob("*") if path.is_file())
        self.node.project = {str(path.relative_to(self.folder)): path.read_bytes() for path in files}

    def shell(self, script: str, layout: Layout) -> str:
        """Runs a script as the project's author. ``$PYTHON`` is the Python of the tests."""
        path = os.pathsep.join([os.environ["PATH"], str(Path(uv.find_uv_bin()).parent)])
        own = {"PATH": path, "PYTHON": sys.executable, "UV_CACHE_DIR": str(self.folder.with_name("uv-cache"))}
        env = {name: value for name, value in os.environ.items() if name != "VIRTUAL_ENV"} | own
        env |= self.of_author | self._env(layout)
        command = ["bash", "-ec", self.filled(script)]
        done = subprocess.run(command, cwd=self.folder, env=env, capture_output=True, text=True, timeout=patient(HUNG))
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def filled(self, text: str) -> str:
        for placeholder, value in self.places.items():
            text = text.replace(placeholder, value)
        return text

    def _env(self, layout: Layout) -> dict[str, str]:
        return {name: self.filled(value) for name, value in layout.env.items()}
