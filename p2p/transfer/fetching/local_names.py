"""Adapts the paths of a tree to the file systems of macOS and Windows. Pure.

A Linux job may write names that differ only in case, or that Windows forbids. Written as they are, such files would
overwrite each other, and a name such as ``..\\x`` or ``C:x`` would lead out of the folder. So they are renamed:

- A forbidden character is percent-encoded: ``12:30`` becomes ``12%3A30``.
- A name that collides with an earlier one gets a number: ``a.txt`` beside ``A.txt`` becomes ``a~2.txt``.

Symbolic links are skipped on Windows, where creating one needs a privilege.
"""

from __future__ import annotations

import posixpath
import re
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain, count

from coordination.job_warnings import first_of
from p2p.system import portable
from p2p.transfer.fetching.layout import parents
from p2p.transfer.tree import Entry

_NOT_UTF8 = "[\udc80-\udcff]"
# Reserved characters, a trailing dot or space, and the first letter of a device's name.
_NOT_ON_WINDOWS = (
    r'[\x00-\x1f<>:"\\|?*]|[. ]\Z|\A(?=(?:CON|PRN|AUX|NUL|CONIN\$|CONOUT\$|(?:COM|LPT)[\d¹²³]) *(?:\.|\Z)).'
)


def adapt(members: Mapping[int, list[Entry]], fetched: Iterable[bytes]) -> tuple[Mapping[int, list[Entry]], list[str]]:
    """The entries of each rank with their local paths, and warnings about what has changed. `fetched` has the local
    paths of an earlier fetch, which keep their spelling."""
    if portable.LINUX:
        return members, []
    names = Names(fetched)
    skipped = dict.fromkeys(entry for entry in chain(*members.values()) if entry.is_link and portable.WINDOWS)
    adapted = {
        rank: [entry._replace(path=names.local(entry.path)) for entry in entries if entry not in skipped]
        for rank, entries in members.items()
    }
    return adapted, names.warnings(skipped)


def pairs(entries: Iterable[Entry], adapted: Iterable[Entry]) -> Iterator[tuple[Entry, Entry]]:
    """Each of a rank's entries that `adapt` has kept, with its result."""
    return zip((entry for entry in entries if not (entry.is_link and portable.WINDOWS)), adapted, strict=True)


class Names:
    """Chooses the local paths. On Linux they are the original ones."""

    def __init__(self, fetched: Iterable[bytes]) -> None:
        self.renamed: list[str] = []
        self._forbidden = re.compile(f"{_NOT_UTF8}|{_NOT_ON_WINDOWS}" if portable.WINDOWS else _NOT_UTF8, re.IGNORECASE)
        self._local = {b"": b""}
        self._taken: set[str] = set()
        self._earlier: dict[tuple[bytes, bytes], bytes] = {}  # by local folder and original name
        self._reserved: set[str] = set()
        self._fetched = {_folded(ancestor): ancestor for path in fetched for ancestor in (path, *parents(path))}

    def keep(self, uploaded: Iterable[bytes], deleted: Collection[bytes], originals: Mapping[bytes, bytes]) -> None:
        """Gives the `uploaded` files and folders the local paths that they came from. No other path gets one of these
        unless it is `deleted`. `originals` has the original name of each local path that was renamed before."""
        if portable.LINUX:
            return
        self._earlier = {(posixpath.dirname(local), name): local for local, name in originals.items()}
        self._reserved = set(map(_folded, originals))
        paths = set(uploaded) - {b""}
        for path in sorted(paths):
            folder, name = posixpath.split(path)
            local = self._earlier.get((self.local(folder), name))
            if local is None or posixpath.join(folder, posixpath.basename(local)) in paths:
                local = posixpath.join(self.local(folder), self._escaped(name).encode())
            self._local[path] = local
            if path not in deleted:
                self._taken.add(_folded(local))

    def warnings(self, skipped: Collection[Entry]) -> list[str]:
        warnings = []
        if self.renamed:
            warnings.append(f"names that this system cannot store were changed: {first_of(self.renamed)}")
        if skipped:
            named = first_of([f"{as_text(link.path)!r} -> {as_text(link.content)!r}" for link in skipped])
            warnings.append(f"symbolic links are not created on Windows: {named}")
        return warnings

    def local(self, path: bytes) -> bytes:
        if portable.LINUX:
            return path
        if path not in self._local:
            folder, _, name = path.rpartition(b"/")
            self._local[path] = local = self._claim(self.local(folder), name)
            if local.rpartition(b"/")[2] != name:
                self.renamed.append(f"{as_text(path)!r} as {as_text(local)!r}")
        return self._local[path]

    def _escaped(self, name: bytes) -> str:
        return self._forbidden.sub(_escape, as_text(name))

    def _claim(self, folder: bytes, original: bytes) -> bytes:
        name = self._escaped(original)
        stem, suffix = posixpath.splitext(name)
        paths = (posixpath.join(folder, (f"{stem}~{n}{suffix}" if n > 1 else name).encode()) for n in count(1))
        path = self._earlier.get((folder, original))
        if path is None or _folded(path) in self._taken:
            path = next(filter(self._is_free, paths))
        self._taken.add(_folded(path))
        return path

    def _is_free(self, path: bytes) -> bool:
        key = _folded(path)
        return key not in self._taken and key not in self._reserved and self._fetched.get(key, path) == path


def as_text(path: bytes) -> str:
    return path.decode(errors="surrogateescape")


def as_bytes(path: str) -> bytes:
    return path.encode(errors="surrogateescape")


def _folded(path: bytes) -> str:
    return unicodedata.normalize("NFD", as_text(path).upper().casefold())


def _escape(match: re.Match[str]) -> str:
    return f"%{ord(match[0]) & 0xFF:02X}"
