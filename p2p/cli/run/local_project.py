"""Looks at the files of the project on this machine. No link is followed, because it may lead anywhere. Blocks."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from p2p.cli.run.job_changes import is_same
from p2p.transfer.content import hash_file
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

    def is_folder(self, path: str) -> bool:
        return (status := self.status(path)) is not None and stat.S_ISDIR(status.st_mode)

    def files_in(self, folder: str) -> Iterator[str]:
        """Everything below a folder, other than folders."""
        below = (f"{folder}/{os.fsdecode(path)}" for path in all_files(self.top / folder))
        return (path for path in below if not self.is_folder(path))

    def has(self, path: str, entry: Entry | None) -> bool:
        """Whether the path has the kind and the content of the entry."""
        status = self.status(path)
        if entry is None or status is None or stat.S_IFMT(status.st_mode) != stat.S_IFMT(entry.mode):
            return False
        if entry.is_link:  # as in an upload, which makes an absolute link into the project relative
            found = scan(self.top, [os.fsencode(path)], lenient=True).tree.entries
            return os.fsencode((self.top / path).readlink()) == entry.content or any(is_same(entry, e) for e in found)
        return not entry.is_file or (status.st_size == entry.size and self._digest(path, status) == entry.content)

    def _digest(self, path: str, status: os.stat_result) -> bytes | None:
        version = path, status.st_ino, status.st_mtime_ns, status.st_ctime_ns
        if version not in self._digests:
            with suppress(OSError), (self.top / path).open("rb") as file:
                self._digests[version] = hash_file(file.fileno())[1]
        return self._digests.get(version)
