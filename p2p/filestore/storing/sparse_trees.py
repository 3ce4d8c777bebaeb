"""Remembers how many bytes of a stored tree are holes, so that a starting node need not open every file. Blocks.

Each tree with holes has an empty file ``ROOT.BYTES``. These are not flushed: a tree without one counts as dense.
"""

from __future__ import annotations

from collections.abc import Container
from contextlib import suppress
from pathlib import Path


class SparseTrees:
    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def load(self, roots: Container[str]) -> dict[str, int]:
        """The bytes of holes, by root. The records of other trees are deleted."""
        found = {}
        for path in self._folder.glob("*.*"):
            root, _, size = path.name.partition(".")
            if root in roots and size.isdigit():
                found[root] = int(size)
            else:
                path.unlink()
        return found

    def add(self, root: str, hole_bytes: int) -> None:
        if hole_bytes:
            with suppress(OSError):
                self._folder.mkdir(mode=0o700, exist_ok=True)
                (self._folder / f"{root}.{hole_bytes}").touch()

    def remove(self, root: str, hole_bytes: int) -> None:
        if hole_bytes:
            with suppress(OSError):
                (self._folder / f"{root}.{hole_bytes}").unlink()
