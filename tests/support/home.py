"""Keeps what nodes and ``p2pctl`` store in a user's home folder out of the real one."""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from config import contexts


@pytest.fixture(scope="session", autouse=True)
def temporary_state_and_cache(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """The existing caches of other programs, such as pip and uv, stay in use: they save downloads."""
    real, cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"), tmp_path_factory.mktemp("cache")
    for entry in real.glob("*"):
        if entry.name != "p2pctl":
            (cache / entry.name).symlink_to(entry)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        patch.setenv("XDG_CACHE_HOME", str(cache))
        patch.setenv("DOCKER_HOST", f"unix://{cache}/no-daemon.sock")  # a test that needs Docker starts its own
        yield


@pytest.fixture(scope="session", autouse=True)
def temporary_config(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Yields the folder of the contexts. The settings of pip and uv are copied, because they name the package index."""
    real, config = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config"), tmp_path_factory.mktemp("config")
    for program in ("pip", "uv"):
        if (real / program).is_dir():
            shutil.copytree(real / program, config / program)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(config))
        for variable in (contexts.VARIABLE, "P2P_TOKEN"):
            patch.delenv(variable, raising=False)
        yield contexts.folder()


@pytest.fixture(autouse=True)
def forget_contexts(temporary_config: Path) -> Iterator[None]:
    """A login in one test would otherwise redirect the clients of the following tests."""
    yield
    shutil.rmtree(temporary_config, ignore_errors=True)


def bypass_pyenv_shims() -> None:
    """Puts this Python's own folder in the place of pyenv's shims on PATH. Each shim is a shell script that takes
    longer than the interpreter, and uv runs all of them whenever a new node looks for Pythons."""
    real = str(Path(sys.base_prefix, "bin"))
    folders = (
        real if re.search(r"pyenv.*/shims$", folder) else folder for folder in os.environ["PATH"].split(os.pathsep)
    )
    os.environ["PATH"] = os.pathsep.join(dict.fromkeys(folders))
