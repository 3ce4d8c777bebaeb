"""Finds the paths that the user has chosen to leave out of uploads, with a rule in a ``.p2pignore`` file. Blocks."""

from __future__ import annotations

import posixpath
from contextlib import suppress
from functools import cache
from pathlib import Path

from p2p.transfer import ignore_files
from p2p.transfer.ignore_files import IgnoreLevel
from p2p.transfer.sending.choose import OWN
from p2p.transfer.tree import BadTree


class OwnRules:
    """Paths are relative to `top`, with slashes. The rules mean what they mean to an upload."""

    def __init__(self, top: Path) -> None:
        self._top = top
        self._level = cache(self._read_level)
        self._leaves_out_folder = cache(lambda folder: self.leave_out(folder, is_folder=True))

    def leave_out(self, path: str, *, is_folder: bool = False) -> bool:
        folder, name = posixpath.split(path)
        level = self._level(folder)
        verdict = None if level is None else level.says(path, name, is_folder=is_folder)
        return bool(folder and self._leaves_out_folder(folder)) if verdict is None else verdict

    def include(self, path: str) -> bool:
        """Whether a ``!`` line matches the file itself."""
        folder, name = posixpath.split(path)
        level = self._level(folder)
        return level is not None and level.says(path, name, is_folder=False) is False

    def _read_level(self, folder: str) -> IgnoreLevel | None:
        above = self._level(posixpath.dirname(folder)) if folder else None
        prefix = f"{folder}/" if folder else ""
        with suppress(BadTree, OSError):  # an upload reports an unreadable file
            if (file := self._top / folder / OWN).is_file():
                return IgnoreLevel(ignore_files.read(file, prefix + OWN, is_lenient=True), len(prefix), above)
        return above
