"""Finds the project that the current folder belongs to, and the file that defines its packages."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from p2p.system.errors import Usage
from p2p.transfer.sending import git

_OTHERS = ("requirements.txt", "environment.yml", "environment.yaml", "pixi.toml")


def current_folder() -> Path:
    """Raises Usage."""
    try:
        return Path.cwd().resolve()
    except FileNotFoundError:
        raise Usage("the current folder is gone", "change to another directory") from None


def top_of(here: Path) -> Path:
    """The top of the git checkout, or else `here`. A checkout that ignores `here` does not count, nor does a home
    folder that is under version control."""
    checkout = git.checkout_of(here)
    if checkout is None or checkout == here or is_too_wide(checkout):
        return here
    with suppress(git.GitFails):
        if git.rules(checkout, [here.relative_to(checkout).as_posix()], checkout)[0]:
            return here
    return checkout


def is_too_wide(folder: Path) -> bool:
    """Whether this is the home folder, a folder above it, or the top of a disk."""
    return folder == folder.parent or Path.home().resolve().is_relative_to(folder)


def folders_up(top: Path, start: Path) -> list[Path]:
    """From `start` to `top`. Empty if `start` is outside `top`."""
    return [folder for folder in (start, *start.parents) if folder.is_relative_to(top)]


def environment_file(top: Path, start: Path) -> str | None:
    """The nearest environment file from `start` up to `top`, relative to `top`."""
    found = (folder / name for folder in folders_up(top, start) for name in _candidates(folder))
    return next((file.relative_to(top).as_posix() for file in found if file.is_file()), None)


def _candidates(folder: Path) -> Iterator[str]:
    """Many a pyproject.toml only configures tools, or leaves the dependencies to another file."""
    try:
        document = tomllib.loads((folder / "pyproject.toml").read_text(encoding="utf-8"))
    except OSError:
        document = {}
    except ValueError:
        yield "pyproject.toml"  # the installer reports the mistake
        return
    project = document.get("project", {})
    has_dependencies = project.get("dependencies") or "dependencies" in project.get("dynamic", ())
    if (folder / "uv.lock").is_file() or "pixi" in document.get("tool", {}):
        yield "pyproject.toml"
    if (folder / "pixi.lock").is_file():
        yield "pixi.toml"
    if has_dependencies:
        yield "pyproject.toml"
    yield from _OTHERS
    if project:
        yield "pyproject.toml"
