"""Measures and deletes the folders in which uv, conda and pixi keep packages. Blocks.

Jobs share one uv cache, which also holds an environment for every script with inline dependencies. Builds of
environments have caches of their own (`p2p.features.environments.installers`).
"""

from __future__ import annotations

import logging
import os
import shutil
import stat
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from coordination.space.amounts import Space
from p2p.system import locks
from p2p.transfer.durable import delete

log = logging.getLogger(__name__)

UV_LOCK, SCRIPT_ENVIRONMENTS = ".lock", "environments-v*/*"  # in a uv cache
_MARKERS = ("CACHEDIR.TAG", ".gitignore")  # an emptied uv cache keeps these
STARTING_SECONDS = 600.0  # uv may still be installing into an environment of this age


class Deletable(NamedTuple):
    """A part of the caches. `delete` returns False if it is in use."""

    used_at: float  # unix seconds
    size: Space  # what its deletion frees
    delete: Callable[[], bool]


class PackageCaches:
    """`of_jobs` are uv caches. Each folder in `of_builds` is a cache, and builds hold a shared lock on `build_lock`."""

    def __init__(
        self,
        of_jobs: Collection[Path],
        of_builds: Path,
        build_lock: Path,
        of_users: Callable[[], list[Deletable]] = list,
    ) -> None:
        self._of_jobs, self._of_builds, self._build_lock = of_jobs, of_builds, build_lock
        self._of_users = of_users  # in confined users' homes, and for jobs in images

    def measure(self) -> list[Deletable]:
        found = [Deletable(*measure_folder(cache), partial(_empty_uv_cache, cache)) for cache in self._of_jobs]
        for cache in self._of_builds.glob("*"):
            found.append(Deletable(*measure_folder(cache), partial(self._delete_build_cache, cache)))
        return [cache for cache in (*found, *self._of_users()) if cache.size.bytes]

    def _delete_build_cache(self, cache: Path) -> bool:
        with _locked(self._build_lock) as is_idle:
            if is_idle:
                _delete_whole(cache)
            return is_idle

    def delete_script_environments(self, idle_seconds: float) -> bool:
        """Returns whether there were any. uv names such an environment after the script's path, so no later job can
        use that of an uploaded script."""
        deleted = False
        for cache in self._of_jobs:
            old = [environment for environment in cache.glob(SCRIPT_ENVIRONMENTS) if _age(environment) >= idle_seconds]
            if not old or any(environment.parent.is_symlink() for environment in old):
                continue
            with _locked(cache / UV_LOCK) as is_idle:
                mentioned = _mentions(f"{cache.name}/environments-v")
                for environment in old:
                    if environment.name.encode() not in mentioned and (
                        is_idle or _age(environment) >= STARTING_SECONDS
                    ):
                        shutil.rmtree(environment, ignore_errors=True)
                        deleted = True
        return deleted


def _empty_uv_cache(cache: Path) -> bool:
    """uv holds the lock while it runs, but a program that it has started from the cache may outlive it."""
    with _locked(cache / UV_LOCK) as is_idle:
        if not is_idle or _mentions(f"{cache}/", f"{cache.resolve()}/"):
            return False
        for part in list(cache.iterdir()):
            if part.is_dir() and not part.is_symlink():
                _delete_whole(part)
        return True


def _delete_whole(folder: Path) -> None:
    """An installer would take a partly deleted package for a complete one, so the folder first loses its name."""
    delete(
        folder if folder.name.startswith(".deleted-") else folder.rename(folder.with_name(f".deleted-{time.time()}"))
    )


@contextmanager
def _locked(path: Path) -> Iterator[bool]:
    """Holds the file's exclusive lock if it is free, and yields whether it is. A missing file was never locked."""
    try:
        file = locks.take(path, create=False)
        is_free = file is not None
    except OSError as error:
        file, is_free = None, isinstance(error, FileNotFoundError)
        if not is_free:
            log.warning("a package cache is kept, because it may be in use: %s", error)
    with file or nullcontext():
        yield is_free


def _mentions(*texts: str) -> bytes:
    """The arguments and variables of all visible processes that contain one of these texts."""
    wanted, found = [os.fsencode(text) for text in texts], []
    for process in Path("/proc").glob("[0-9]*"):
        for name in ("cmdline", "environ"):
            with suppress(OSError):
                found += [word for word in (process / name).read_bytes().split(b"\0") if any(map(word.count, wanted))]
    return b"\0".join(found)


def _age(path: Path) -> float:
    try:
        return time.time() - path.lstat().st_mtime
    except OSError:
        return 0.0


def measure_folder(folder: Path) -> tuple[float, Space]:
    """When something was last added to a folder, and the space of the files that have no hard link outside it."""
    changed_at, size, links, waiting = 0.0, 0, Counter[int](), [str(folder)]
    inodes = 0
    while waiting:
        with suppress(OSError), os.scandir(waiting.pop()) as entries:  # an installer may be moving it
            for entry in entries:
                status = entry.stat(follow_symlinks=False)
                if stat.S_ISDIR(status.st_mode):
                    changed_at = max(changed_at, status.st_mtime)
                    waiting.append(entry.path)
                    inodes += 1
                    continue
                if entry.name in _MARKERS or entry.is_symlink():
                    continue
                links[status.st_ino] += 1
                if links[status.st_ino] == status.st_nlink:
                    size += status.st_size
                    inodes += 1
    return changed_at, Space(size, inodes)
