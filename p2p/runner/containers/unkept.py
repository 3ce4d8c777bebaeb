"""Saves the files that a command wrote in the container itself, where they are about to be deleted. Runs in the init.

They may be a model that the user has not declared as an output. They are copied into the attempt's folder, where they
stay like those of a job without an image (`p2p.worker.outputs.outside_files`).

The search skips software, caches and mounts, and is bounded by the number of files that have not changed.
"""

from __future__ import annotations

import json
import os
import re
import shutil
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

FILE = ".image-files.json"  # in the job's folder: the sizes of the "lost" and the "rescued" files, by path
COPIES = ".image-files"  # likewise: a folder that stands for ``/``
MOST_UNCHANGED, MOST_IN_FOLDER, MOST_LISTED = 20_000, 2_000, 100
MOST_COPIES = 10_000  # the largest files; an unpacked data set must not delay the job's end for long
SEARCHED = frozenset({"home", "media", "mnt", "opt", "root", "srv"})
# The names in / that are not part of the program of an image without a WORKDIR.
SYSTEM = SEARCHED | {
    "bin", "boot", "dev", "etc", "lib", "lib32", "lib64", "libx32", "proc", "run", "sbin", "sys", "tmp", "usr", "var",
    "environment", "singularity", "lost+found",
}  # fmt: skip
ENVIRONMENT_MARKS = frozenset({"pyvenv.cfg", "conda-meta"})
_CACHES = frozenset({"__pycache__", "node_modules", "site-packages", "dist-packages"})
_ESCAPE = re.compile(rb"\\([0-7]{3})")


def report(
    tops: Collection[str], kept: Collection[str], since_ns: int, *, rescue: str, folder: str, makes_copies: bool
) -> None:
    """Searches `tops`, except the paths in `kept`, and writes `FILE` and `COPIES` into `folder`. `rescue` is a working
    directory that stands for ``/``, and gets the files that belong to the program."""
    found: dict[str, dict[str, int]] = {"lost": {}, "rescued": {}}
    with suppress(OSError):
        written = sorted(_written(tops, {*kept, *mount_points()}, since_ns), key=lambda pair: -pair[1])
        reserve = shutil.disk_usage(folder).free * 2 // 3  # for the declared outputs
        for place, (path, size) in enumerate(written):
            if rescue and path.split("/")[1] not in SYSTEM and _rescue(path, Path(rescue)):
                sizes = found["rescued"]
                reserve = max(reserve - size, 0)  # it is one of them
            elif makes_copies and place < MOST_COPIES and _copy(path, Path(folder), needs=size + reserve):
                continue
            else:
                sizes = found["lost"]
            if len(sizes) < MOST_LISTED:
                sizes[path] = size
        if any(found.values()):
            Path(folder, FILE).write_text(json.dumps(found), encoding="utf-8")


def _written(tops: Collection[str], skipped: Collection[str], since_ns: int) -> Iterator[tuple[str, int]]:
    waiting, left = deque(tops), MOST_UNCHANGED
    while waiting:
        folder, unchanged = waiting.popleft(), 0
        with suppress(OSError), os.scandir(folder) as entries:
            has_new_names = Path(folder).stat().st_mtime_ns >= since_ns
            for entry in entries:
                if entry.path in skipped or _is_software(entry):
                    continue
                status = entry.stat(follow_symlinks=False)
                # `cp -p` and `mv` keep the mtime. A new ctime alone may also come from a chmod of the image's files.
                is_new = status.st_mtime_ns >= since_ns or (has_new_names and status.st_ctime_ns >= since_ns)
                if entry.is_dir(follow_symlinks=False) and (is_new or left > 0):
                    waiting.append(entry.path)
                elif is_new and entry.is_file(follow_symlinks=False):
                    yield entry.path, status.st_size
                unchanged, left = unchanged + (not is_new), left - (not is_new)
                if not is_new and (unchanged > MOST_IN_FOLDER or left < 0):
                    break


def _is_software(entry: os.DirEntry[str]) -> bool:
    if entry.name.startswith(".") or entry.name in _CACHES or entry.path[1:] in SYSTEM - SEARCHED:
        return True
    return entry.is_dir() and any(os.path.lexists(f"{entry.path}/{mark}") for mark in ENVIRONMENT_MARKS)


def mount_points() -> Iterator[str]:
    for line in Path("/proc/self/mountinfo").read_bytes().splitlines():
        yield os.fsdecode(_ESCAPE.sub(lambda found: bytes([int(found[1], 8)]), line.split()[4]))


def _copy(path: str, folder: Path, *, needs: int) -> bool:
    """Returns False if that fails, or if fewer bytes are free than it `needs`. Other jobs may be copying too."""
    if shutil.disk_usage(folder).free < needs:
        return False
    target = folder / COPIES / path[1:]
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(path, target)
    except OSError:
        with suppress(OSError):
            target.unlink()
        return False
    return True


def _rescue(path: str, work: Path) -> bool:
    """Returns False if that fails, or if the program has written the same relative path later."""
    top, target = work / path.split("/")[1], work / path[1:]
    with suppress(OSError):
        if top.is_symlink() and top.readlink() == Path("/", top.name):  # in place of a large directory
            top.unlink()
        if not target.exists() or target.stat().st_mtime_ns < Path(path).stat().st_mtime_ns:
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(path, target)
            return True
    return False
