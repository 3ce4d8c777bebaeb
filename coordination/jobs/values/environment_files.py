"""The kinds of file that a job's `environment` may name. Pure."""

from __future__ import annotations

from enum import StrEnum
from pathlib import PurePosixPath


class Format(StrEnum):
    REQUIREMENTS = "requirements"
    PROJECT = "project"  # a uv project, unless its pyproject.toml has a pixi workspace
    CONDA = "conda"
    PIXI = "pixi"


_BY_NAME = {
    "pyproject.toml": Format.PROJECT,
    "uv.lock": Format.PROJECT,
    "pixi.toml": Format.PIXI,
    "pixi.lock": Format.PIXI,
}
_BY_SUFFIX = {".txt": Format.REQUIREMENTS, ".in": Format.REQUIREMENTS, ".yml": Format.CONDA, ".yaml": Format.CONDA}


def format_of(path: str) -> Format:
    """Raises ValueError if the name has no known format."""
    file = PurePosixPath(path.lower())
    if found := _BY_NAME.get(file.name) or _BY_SUFFIX.get(file.suffix):
        return found
    raise ValueError(
        f"environment: {path[:80]!r} is not a requirements file (.txt, .in), a conda file (.yml, .yaml), "
        "pyproject.toml, uv.lock, pixi.toml or pixi.lock; for other tools use setup, and for variables use env"
    )
