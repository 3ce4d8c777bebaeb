"""Examines and changes the project's files on this machine. No link is followed, as it may lead anywhere. Blocks."""

from __future__ import annotations

import errno
import os
import shutil
import stat
from collections.abc import Container, Iterator
from contextlib import suppress
from pathlib import Path

from p2p.merge.job_changes import is_same
from p2p.transfer.content import hash_file
from p2p.transfer.fetching.landing import STAGING
from p2p.transfer.holes import copy_file
from p2p.transfer.sending.choose import NEVER_SENT
from p2p.transfer.sending.scan import all_files, scan
from p2p.transfer.tree import Entry


class LocalProject:
    """Paths are relative to `top`, with slashes."""

    def __init__(self, top: Path) -> None:
        self.top = top
        self._digests: dict[tuple[str, int, int, int], bytes] = {}

    def status(self, path: str) -> os.stat_result | None:
        """None if the path does not exist, or is below something other than a folder."""
        return None if self.obstacle_above(path) else self._lstat(path)

    def _lstat(self, path: str) -> os.stat_result | None:
        try:
            return os.lstat(f"{self.top}/{path}")
        except (FileNotFoundError, NotADirectoryError):
            return None

    def obstacle_above(self, path: str) -> str | None:
        """The file or link that is where a folder above the path should be."""
        at = path.find("/")
        while at > 0 and (status := self._lstat(path[:at])) is not None:
            if not stat.S_ISDIR(status.st_mode):
                return path[:at]
            at = path.find("/", at + 1)
        return None

    def is_free(self, path: str) -> bool:
        return self.obstacle_above(path) is None and self._lstat(path) is None

    def is_folder(self, path: str) -> bool:
        return (status := self.status(path)) is not None and stat.S_ISDIR(status.st_mode)

    def files_in(self, folder: str) -> Iterator[str]:
        """Everything below a folder, other than folders."""
        below = (f"{folder}/{os.fsdecode(path)}" for path in all_files(self.top / folder))
        return (path for path in below if not self.is_folder(path))

    def others_in(self, folder: str, files: Container[str], folders: Container[str]) -> Iterator[str]:
        """What a folder has beside these files and folders, without caches. Only the `folders` are entered."""
        with suppress(OSError), os.scandir(self.top / folder) as entries:
            for entry in entries:
                path, is_folder = f"{folder}/{entry.name}", entry.is_dir(follow_symlinks=False)
                if is_folder and path in folders:
                    yield from self.others_in(path, files, folders)
                elif path not in files and entry.name not in NEVER_SENT:
                    yield f"{path}/" if is_folder else path

    def has(self, path: str, entry: Entry | None) -> bool:
        """Whether the path has the kind and the content of the entry."""
        status = self.status(path)
        if entry is None or status is None or stat.S_IFMT(status.st_mode) != stat.S_IFMT(entry.mode):
            return False
        if entry.is_link:  # as in an upload, which makes an absolute link into the project relative
            found = scan(self.top, [os.fsencode(path)], lenient=True).tree.entries
            return os.fsencode((self.top / path).readlink()) == entry.content or any(is_same(entry, e) for e in found)
        return not entry.is_file or (status.st_size == entry.size and self._digest(path, status) == entry.content)

    def content(self, path: str) -> bytes | None:
        """As in an `Entry`. None unless it is a readable file."""
        status = self.status(path)
        return self._digest(path, status) if status is not None and stat.S_ISREG(status.st_mode) else None

    def _digest(self, path: str, status: os.stat_result) -> bytes | None:
        version = path, status.st_ino, status.st_mtime_ns, status.st_ctime_ns
        if version not in self._digests:
            with suppress(OSError), (self.top / path).open("rb") as file:
                self._digests[version] = hash_file(file.fileno())[1]
        return self._digests.get(version)


def move(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    try:
        source.replace(target)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        copy(source, target)  # the project spans file systems
        source.unlink()


def copy(source: Path, target: Path) -> None:
    """The target appears only when it is complete."""
    target.parent.mkdir(parents=True, exist_ok=True)
    draft = target.with_name(STAGING)
    try:
        if source.is_symlink():
            shutil.copyfile(source, draft, follow_symlinks=False)
        else:
            copy_file(source, draft)
        shutil.copystat(source, draft, follow_symlinks=False)
        draft.replace(target)
    finally:
        draft.unlink(missing_ok=True)


def set_status(path: Path, mode: int | None, mtime_ns: int | None) -> None:
    """Some file systems store neither, and only a file's owner may set them."""
    with suppress(OSError):
        if mode is not None and not path.is_symlink():
            path.chmod(mode & 0o777)
    with suppress(OSError, OverflowError):
        if mtime_ns is not None and os.utime in os.supports_follow_symlinks:
            os.utime(path, ns=(mtime_ns, mtime_ns), follow_symlinks=False)
        elif mtime_ns is not None and not path.is_symlink():
            os.utime(path, ns=(mtime_ns, mtime_ns))
