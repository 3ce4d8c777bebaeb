"""The kinds of file that a job's `environment` may name, as far as the name shows. Pure.

`project_tools` also looks into the files."""

from __future__ import annotations

import re
from enum import StrEnum
from pathlib import PurePosixPath


class EnvironmentFormat(StrEnum):
    REQUIREMENTS = "requirements"  # or a list that conda wrote
    PROJECT = "project"  # of uv, unless its pyproject.toml belongs to pixi or Poetry
    CONDA = "conda"
    PIXI = "pixi"
    POETRY = "poetry"
    PYLOCK = "pylock"
    SETUPTOOLS = "setuptools"


_BY_NAME = {
    r"pyproject\.toml|uv\.lock": EnvironmentFormat.PROJECT,
    r"pixi\.(toml|lock)": EnvironmentFormat.PIXI,
    r".+\.(txt|in)": EnvironmentFormat.REQUIREMENTS,
    r".+\.ya?ml": EnvironmentFormat.CONDA,
    r"poetry\.lock": EnvironmentFormat.POETRY,
    r"pylock(\.[^.]+)?\.toml": EnvironmentFormat.PYLOCK,
    r"setup\.(py|cfg)": EnvironmentFormat.SETUPTOOLS,
    r"(requirements|conda).*\.lock": EnvironmentFormat.REQUIREMENTS,
}
LOCKS = {
    EnvironmentFormat.PROJECT: "uv.lock",
    EnvironmentFormat.POETRY: "poetry.lock",
    EnvironmentFormat.PIXI: "pixi.lock",
}
# The commands that convert the files of other tools.
EXPORTS = {
    "pdm.lock": "pdm export -o requirements.txt",
    "Pipfile.lock": "pipenv requirements > requirements.txt",
    "Pipfile": "pipenv lock && pipenv requirements > requirements.txt",
}


def format_of(path: str) -> EnvironmentFormat:
    """Raises ValueError if the name has no known format."""
    name = PurePosixPath(path.lower()).name
    for pattern, found in _BY_NAME.items():
        if re.fullmatch(pattern, name):
            return found
    if export := EXPORTS.get(PurePosixPath(path).name):
        raise ValueError(f"environment: {path[:80]!r} cannot be installed; run `{export}`, and name that file")
    raise ValueError(
        f"environment: {path[:80]!r} is not a requirements file (.txt, .in), a conda file (.yml, .yaml), "
        "pyproject.toml, setup.py, pixi.toml or a lock file of uv, Poetry, pip or pixi; for other tools use setup, "
        "and for variables use env"
    )
