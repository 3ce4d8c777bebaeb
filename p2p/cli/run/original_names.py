"""The original names and the skipped links of a project's results. Blocks."""

from __future__ import annotations

import json
import posixpath
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from config.atomic_files import write_atomically
from p2p.cli.ledger import memory_of
from p2p.transfer.fetching.local_names import Names, as_bytes, as_text


class SkippedLink(NamedTuple):
    target: str
    mtime_ns: int
    command: list[str]  # of the job that created it


class Originals:
    """`names` has the original last component of each local path that was renamed. `links` are by original path."""

    def __init__(self, top: Path) -> None:
        self._file = memory_of(top) / "originals.json"
        self.names: dict[str, str] = {}
        self.links: dict[str, SkippedLink] = {}
        with suppress(FileNotFoundError, ValueError):
            stored = json.loads(self._file.read_bytes())
            self.names = stored["names"]
            self.links = {path: SkippedLink(*row) for path, row in stored["links"].items()}

    def original(self, path: str, unchanged: Collection[str] = ()) -> str:
        """A local path as a job sees it. The `unchanged` files and folders keep their local names."""
        folder, name = posixpath.split(path)
        if path not in unchanged:
            name = self.names.get(path, name)
        return posixpath.join(self.original(folder, unchanged), name) if folder else name

    def names_for(self, uploaded: Iterable[bytes], deleted: Collection[bytes]) -> Names:
        """The local names for the result of a job. `uploaded` includes the folders."""
        names = Names(())
        names.keep(uploaded, deleted, {as_bytes(path): as_bytes(name) for path, name in self.names.items()})
        return names

    def note(self, local: bytes, original: bytes) -> None:
        """Records the components in which the two paths differ."""
        while local != original:
            path = as_text(local)
            local, local_name = posixpath.split(local)
            original, name = posixpath.split(original)
            if name != local_name:
                self.names[path] = as_text(name)

    def save(self) -> None:
        """Call it within `ProjectLedger.updated`."""
        if self.names or self.links:
            write_atomically(self._file, json.dumps({"names": self.names, "links": self.links}).encode())
        else:
            self._file.unlink(missing_ok=True)
