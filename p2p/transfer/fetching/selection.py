"""Selects the files of a tree with ``--include`` and ``--exclude`` patterns in the syntax of ``.gitignore``.

A pattern that matches a folder applies to everything below it. The deepest match decides, and among patterns that match
the same path the last one does, so ``!`` makes an exception at any depth.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from p2p.transfer.ignore_files import IgnoreFile


class _Patterns:
    def __init__(self, patterns: Iterable[str]) -> None:
        self.given = {pattern: IgnoreFile(pattern, is_lenient=True) for pattern in patterns}
        self.used: set[str] = set()
        self._folders = {"": False}

    def match(self, path: str, *, is_folder: bool) -> bool:
        if is_folder and path in self._folders:
            return self._folders[path]
        parent, _, name = path.rpartition("/")
        found = self.match(parent, is_folder=True)
        for pattern, lines in self.given.items():
            if (verdict := lines.says(path, name, is_folder=is_folder)) is not None:
                self.used.add(pattern)
                found = verdict
        if is_folder:
            self._folders[path] = found
        return found


class PathSelection:
    """Selects the paths that match `include` (all, if it is empty) and do not match `exclude`. Threads may share it."""

    def __init__(self, include: Iterable[str] = (), exclude: Iterable[str] = ()) -> None:
        self._include, self._exclude = _Patterns(include), _Patterns(exclude)
        self.is_everything = not self._include.given and not self._exclude.given

    def has(self, path: bytes, *, is_folder: bool = False) -> bool:
        if self.is_everything:
            return True
        text = os.fsdecode(path)
        included = self._include.match(text, is_folder=is_folder) or not self._include.given
        return not self._exclude.match(text, is_folder=is_folder) and included

    def unmatched(self) -> list[tuple[str, str]]:
        """("include" or "exclude", pattern) for each pattern that has matched no path so far."""
        kinds = (("include", self._include), ("exclude", self._exclude))
        return [
            (kind, pattern) for kind, patterns in kinds for pattern in patterns.given if pattern not in patterns.used
        ]
