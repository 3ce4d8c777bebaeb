"""What a confined job's mounts must preserve of this machine's files, so that its programs notice nothing. Blocks."""

from __future__ import annotations

import glob
import os
import pwd
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

import psutil

MOST_LISTED, MOST_LINKS = 1_000, 100  # in one folder. More would be data, and would not fit in a command line
SSH_CONFIG = Path("/etc/ssh/ssh_config")
_LOCAL = frozenset(("ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "tmpfs", "ramfs", "overlay"))
_INCLUDE = re.compile(r"^\s*include[\s=]+([^#\n]+)", re.IGNORECASE | re.MULTILINE)


def links(given: Iterable[str | Path], opened: Collection[str]) -> dict[str, str]:
    """The targets of the links on the way to the `given` paths, and of those in the folders above the `opened` ones."""
    found: dict[str, str] = {}
    waiting = [Path(path) for path in given]
    for folder in {parent for path in opened for parent in Path(path).parents}:
        with suppress(OSError), os.scandir(folder) as listing:
            entries = [entry for entry in islice(listing, MOST_LISTED) if entry.is_symlink()]
            found |= {entry.path: str(Path(entry).readlink()) for entry in entries if len(entries) <= MOST_LINKS}
    followed: set[Path] = set()
    while waiting:
        path = waiting.pop()
        for step in (path, *path.parents):
            link = Path(os.path.realpath(step.parent), step.name)
            with suppress(OSError):
                if link not in followed:
                    followed.add(link)
                    found[str(link)] = str(target := link.readlink())
                    waiting.append(link.parent / target)
    return found


def passes_through(given: str | Path, folders: Collection[Path]) -> bool:
    """Whether an entry in one of these folders decides where a path leads."""
    targets = (Path(link).parent / target for link, target in links([given], ()).items()) if folders else ()
    steps = {parent for path in (Path(given), *targets) for parent in path.parents}
    return any(Path(os.path.realpath(step)).is_relative_to(folder) for step in steps for folder in folders)


def remote_mounts() -> list[str]:
    """Covering one would wait for its server, or have an automounter mount it."""
    return [point for point, kind in dict(_mounts()).items() if kind not in _LOCAL and not point.startswith("/run/")]


def disks() -> list[str]:
    with suppress(OSError):
        return [partition.mountpoint for partition in psutil.disk_partitions() if os.path.isdir(partition.mountpoint)]  # noqa: PTH112
    return []


def automounts() -> list[str]:
    return [point for point, kind in _mounts() if kind == "autofs"]


def _mounts() -> list[tuple[str, str]]:
    with suppress(OSError):
        return [(partition.mountpoint, partition.fstype) for partition in psutil.disk_partitions(all=True)]
    return []


def account(uid: int) -> list[str]:
    """The fields of a user in ``/etc/passwd``. Empty if there is no such user."""
    with suppress(KeyError):
        return [*map(str, pwd.getpwuid(uid))]
    return []


def ssh_includes() -> list[str]:
    """ssh rejects these files if they seem to belong to ``nobody``, as root's do in a user namespace."""
    found = [SSH_CONFIG]
    for file in found:
        found += [included for included in dict.fromkeys(_included_by(file)) if included not in found]
    return [str(file) for file in found[1:]]


def _included_by(file: Path) -> Iterator[Path]:
    with suppress(OSError):
        for words in _INCLUDE.findall(file.read_text(errors="replace")):
            for pattern in (SSH_CONFIG.parent / word.strip('"') for word in words.split()):
                yield from (Path(match).resolve() for match in glob.glob(str(pattern)) if Path(match).is_file())  # noqa: PTH207
