"""scripts/setup: how it calls uv, and when it does nothing. A fake uv records its arguments."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.nodes import ROOT

pytestmark = pytest.mark.system


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A project with only the files that setup reads."""
    for name in ("p2p/main.py", "p2p/cli/main.py", "pyproject.toml"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "scripts").mkdir()
    shutil.copy(ROOT / "scripts/setup", tmp_path / "scripts")
    uv = tmp_path / "bin/uv"
    uv.parent.mkdir()
    uv.write_text(f'#!/bin/sh\n[ "$UV_DEFAULT_INDEX" = https://mirror.invalid ] && echo "$@" >> {tmp_path}/asked\n')
    uv.chmod(0o755)
    return tmp_path


def setup(project: Path, *extras: str) -> str:
    """Run setup and return the last argument that it passed to uv, or an empty string."""
    path = f"{project}/bin:{os.environ['PATH']}"
    env = {"PATH": path, "P2P_PYTHON": sys.executable, "HOME": str(project), "PIP_INDEX_URL": "https://mirror.invalid"}
    subprocess.run([project / "scripts/setup", *extras], env=env, check=True, capture_output=True)
    asked = project / "asked"
    told = asked.read_text().split()[-1] if asked.exists() else ""
    asked.unlink(missing_ok=True)
    return told


def test_setup_installs_each_extra_once(project: Path) -> None:
    assert setup(project) == "."
    assert setup(project) == ""
    assert setup(project, "test", "examples") == ".[test,examples]"
    assert (setup(project, "examples"), setup(project, "test"), setup(project)) == ("", "", "")


def test_setup_reinstalls_when_pyproject_changes(project: Path) -> None:
    setup(project, "examples")
    (project / "pyproject.toml").write_text("[project]\n")
    assert setup(project) == "."
    assert setup(project, "examples") == ".[examples]", "it was installed for other versions"


def test_failed_installation_is_not_recorded_as_installed(project: Path) -> None:
    setup(project)
    (project / "bin/uv").write_text("#!/bin/sh\nexit 1\n")
    (project / "pip.py").write_text("import sys\nsys.exit('install' in sys.argv)\n")  # shadows the real pip
    with pytest.raises(subprocess.CalledProcessError):
        setup(project, "examples")
    assert "examples" not in (project / ".venv/.made-for").read_text()


def test_optimised_build_of_the_same_python_version_is_preferred(project: Path) -> None:
    version = f"python3.{sys.version_info.minor}"
    for name, optimised in ("bin/python3", False), (f"more/{version}", True):
        build = project / name
        build.parent.mkdir(exist_ok=True)
        answer = f'case "$2" in *--enable-optimizations*) exit {0 if optimised else 1} ;; esac'
        build.write_text(f'#!/bin/sh\n{answer}\nexec {sys.executable} "$@"\n')
        build.chmod(0o755)
    env = {
        "PATH": f"{project}/bin:{project}/more:/usr/bin:/bin",
        "HOME": str(project),
        "PIP_INDEX_URL": "https://mirror.invalid",
    }
    done = subprocess.run([project / "scripts/setup"], env=env, check=True, capture_output=True, text=True)
    assert f"({project}/more/{version})" in done.stderr
