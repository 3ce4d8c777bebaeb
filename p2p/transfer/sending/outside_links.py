"""Symbolic links that lead out of a working directory, such as ``datasets -> /mnt/datasets``. Blocks.

A tree cannot contain such a link, so that unpacking or fetching a tree never writes outside its directory. They are
sent in the job's ``links`` field instead, and the worker creates them after it has written everything else.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from p2p.system import portable
from p2p.transfer.sending.scan import leads_out
from p2p.transfer.tree import BadTree

MAX_LINKS = 100  # the limit of the job's field


def find(top: Path, links: Iterable[str]) -> dict[str, str]:
    """The absolute targets of those `links` that lead out of `top`, by path. A link that a job cannot carry is not
    returned, so the scan of the directory reports it. Raises BadTree if there are too many."""
    found = {}
    for path in () if portable.WINDOWS else sorted(links):  # a Windows path means nothing on a node
        with suppress(OSError):  # it has just been replaced
            if leads_out(top, os.fsencode(path)):
                target = _absolute_target(top / path)
                if (path + target).isprintable() and not Path(target).is_relative_to(top.resolve()):
                    found[path] = target
    check_number(found)
    return found


def check_number(found: Mapping[str, str]) -> None:
    """Raises BadTree if a job cannot have so many links."""
    if len(found) > MAX_LINKS:
        raise BadTree(
            f"has {len(found):,} links that lead out of the folder, such as {next(iter(found))!r}, and a job can keep "
            f"{MAX_LINKS}; replace them with one link to a directory, or list them in .p2pignore"
        )


def _absolute_target(link: Path) -> str:
    """Links in the target itself are not resolved where that can be avoided, because they may differ between hosts."""
    target = link.readlink()
    if target.is_absolute() and ".." not in target.parts:
        return str(target)
    last_up = max((at for at, step in enumerate(target.parts, 1) if step == ".."), default=0)
    return str(Path(os.path.realpath(link.parent.joinpath(*target.parts[:last_up])), *target.parts[last_up:]))


def create(work: Path, links: Mapping[str, str], *, may_exist: bool = False) -> None:
    """Creates the links in `work`, never by way of another link. With `may_exist`, a path that exists is left as it is.
    Raises OSError."""
    for path, target in links.items():
        link = work / path
        if (obstacle := _non_directory_above(work, path)) is not None:
            raise NotADirectoryError(f"the link {path!r} cannot be created, because {obstacle!r} is not a directory")
        if not os.path.lexists(link):
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(target)
        elif not may_exist:
            raise FileExistsError(f"the link {path!r} cannot be created, because that path exists")


def remove(work: Path, links: Mapping[str, str]) -> None:
    """Deletes those of the links that are still as `create` made them."""
    for path, target in links.items():
        with suppress(OSError):
            if _non_directory_above(work, path) is None and (work / path).readlink() == Path(target):
                (work / path).unlink()


def _non_directory_above(work: Path, path: str) -> str | None:
    """The first parent of `path` that is a file or a link."""
    for parent in reversed(Path(path).parents[:-1]):
        if (work / parent).is_symlink() or ((work / parent).exists() and not (work / parent).is_dir()):
            return str(parent)
    return None
