"""Decides which changes to a working directory reach a client's later jobs.

The program's own changes do, and so do the modules that it has reloaded. Someone else's edits of source files do not.
The writer is known only if it was the program's Python code (`own_writes`). Otherwise the kind of the file decides.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from p2p.client.folder_watch import changed_at
from p2p.client.own_writes import Writes
from p2p.transfer.content import hash_bytes
from p2p.transfer.sending.choose import folders_above
from p2p.transfer.sending.scan import Scanned
from p2p.transfer.tree import Entry, tree_of

CODE = (
    ".py", ".pyi", ".pyx", ".pxd", ".ipynb", ".sh", ".bash", ".sbatch", ".slurm", ".r", ".jl", ".m", ".lua", ".pl",
    ".c", ".cc", ".cpp", ".cu", ".cuh", ".h", ".hpp", ".f", ".f90", ".rs", ".go", ".java", ".scala", ".js",
    ".ts", ".rb", ".sql", ".so", "makefile", "dockerfile", ".md", ".rst",
)  # fmt: skip
SETTINGS = (".yaml", ".yml", ".toml", ".json", ".ini", ".cfg", ".gin", ".lock", "requirements.txt")
LOGS = (".log", ".out", ".err")
Entries = Mapping[bytes, Entry]


class Revision:
    """The next version of the folder `top`. `sent` is the version that jobs get so far, and `seen` is what the folder
    contained when it was last read. `generated` are the files that the program has written earlier. `loaded`
    has the source of each module that it has loaded since `sent`, in a temporary file. With `pins_all`, no change is
    taken."""

    def __init__(
        self,
        top: Path,
        sent: Entries,
        seen: Entries,
        writes: Writes,
        generated: set[bytes],
        *,
        loaded: Mapping[bytes, Path] | None = None,
        pins_all: bool = False,
    ) -> None:
        self._top, self._writes, self._generated, self._pins_all = top, writes, generated, pins_all
        self._before, self._seen_before = sent, seen
        self._loaded = {} if pins_all else loaded or {}
        self.sent, self.seen = sent, seen
        self.own: list[bytes] = []  # changes that the program has made
        self.guessed: list[bytes] = []  # changes by an unknown writer that are sent
        self.withheld: list[bytes] = []  # and those that are not

    def apply(self, found: Scanned) -> Scanned:
        """Returns what to upload of the folder as it is now."""
        self.seen = {entry.path: entry for entry in found.tree.entries}
        self.own, self.guessed, self.withheld = [], [], []
        loaded = {path: self._as_loaded(path) for path in self._loaded if self._is_loaded_module(path)}
        kept = dict(loaded)
        for path, entry in self._before.items():
            if path not in loaded and entry != self.seen.get(path) and not self._is_taken(path, entry):
                kept[path] = entry
        for path in () if self._pins_all else self.seen.keys() - self._before.keys() - loaded.keys():
            self._note_taken(path, self.seen[path])
        self.sent = self._before if self._pins_all else _with_kept(self.seen, kept)
        if self.sent is self.seen:
            return found
        # The node has the earlier contents. If it has lost one, the upload fails on the digest.
        places = {entry.object: self._top / os.fsdecode(path) for path, entry in kept.items() if entry.is_file}
        places |= {entry.object: self._loaded[path] for path, entry in loaded.items()}
        return Scanned(tree_of(self.sent.values()), {**places, **found.files}, found.skipped)

    def _is_loaded_module(self, path: bytes) -> bool:
        """False for an ignored file, and for one that the program may have written after it loaded it."""
        return (path in self.seen or path in self._before) and path not in self._writes

    def _as_loaded(self, path: bytes) -> Entry:
        source, mode = self._loaded[path].read_bytes(), (self.seen.get(path) or self._before[path]).mode
        return Entry(path, stat.S_IFREG | stat.S_IMODE(mode), len(source), hash_bytes(source))

    @property
    def pinned(self) -> set[bytes]:
        """The files whose uploaded version differs from the one in the folder."""
        return {path for path, entry in self.sent.items() if entry != self.seen.get(path)}

    def _is_taken(self, path: bytes, sent: Entry) -> bool:
        if self._pins_all:
            self.withheld.append(path)
            return False
        if path not in self._writes:
            if self.seen.get(path) == self._seen_before.get(path):  # it was withheld earlier
                return False
            if self.is_log(path) or _is_code(sent) or os.fsdecode(path).lower().endswith(SETTINGS):
                # Libraries start child processes unnoticed, so that alone must not release an edit of the code.
                is_ours = path in self._generated or (self._follows_child(path) and not _is_code(sent))
                if not is_ours or self._is_output(path):
                    self.withheld.append(path)
                    return False
        self._note_taken(path, sent)
        return True

    def _note_taken(self, path: bytes, entry: Entry) -> None:
        if not stat.S_ISDIR(entry.mode):
            (self.own if path in self._writes else self.guessed).append(path)

    def is_log(self, path: bytes) -> bool:
        return os.fsdecode(path).endswith(LOGS) or self._is_output(path)

    def _is_output(self, path: bytes) -> bool:
        """Whether the program's stdout or stderr is redirected to this file."""
        with suppress(OSError):
            status = (self._top / os.fsdecode(path)).lstat()
            return any(os.path.samestat(status, os.fstat(number)) for number in (1, 2))
        return False

    def _follows_child(self, path: bytes) -> bool:
        """Whether the file changed after the program had started a child process."""
        if self._writes.child_at_ns is None:
            return False
        with suppress(OSError):
            return sum(changed_at((self._top / os.fsdecode(path)).lstat())) >= self._writes.child_at_ns
        return True


def _is_code(entry: Entry) -> bool:
    name = os.fsdecode(entry.path).lower()
    return name.endswith(CODE) or (entry.is_file and bool(entry.mode & stat.S_IXUSR) and not Path(name).suffix)


def _with_kept(entries: Entries, kept: Entries) -> Entries:
    """`entries` with those that are `kept`, and without those that are now in the place of a kept one's path."""
    if not kept:
        return entries
    names = set(map(os.fsdecode, kept))
    folders = folders_above(names)

    def fits(name: str) -> bool:
        return name not in folders and names.isdisjoint(folders_above([name]))

    return {**{path: entry for path, entry in entries.items() if fits(os.fsdecode(path))}, **kept}
