"""Finds the project that the current folder belongs to."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from p2p.system.errors import Usage
from p2p.transfer.sending import git


def current_folder() -> Path:
    """Raises Usage."""
    try:
        return Path.cwd().resolve()
    except FileNotFoundError:
        raise Usage("the current folder is gone", "change to another directory") from None


def around_here() -> Path:
    """The top of the current folder's project. Raises Usage."""
    top = top_of(current_folder())
    if is_too_wide(top):
        raise Usage(
            f"{top} is too much to be a project",
            "change to the project's folder, or name it with --working-dir DIR; --working-dir none uploads nothing",
        )
    return top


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
