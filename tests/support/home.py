"""Keeps what nodes and ``p2pctl`` store in a user's home folder out of the real one."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest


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
        yield
