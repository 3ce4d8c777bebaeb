"""Folders and trees that the tests of the file plane share."""

from __future__ import annotations

import stat
import tempfile
from pathlib import Path

from p2p.filestore.storing.store import IncomingTree, Store
from p2p.transfer.content import CHUNK_BYTES, digest_of, hash_file
from p2p.transfer.sending.scan import Scanned, scan
from p2p.transfer.tree import Entry, Tree, tree_of

LARGE = bytes(range(256)) * (CHUNK_BYTES // 128) + b"the third chunk"  # three chunks


def file(path: bytes, data: bytes = b"x", mode: int = 0o644) -> Entry:
    with tempfile.TemporaryFile(buffering=0) as content:
        content.write(data)
        size, chunks = hash_file(content.fileno())
    return Entry(path, stat.S_IFREG | mode, size, chunks)


def link(path: bytes, target: bytes) -> Entry:
    return Entry(path, stat.S_IFLNK | 0o777, 0, target)


def folder(path: bytes, mode: int = 0o755) -> Entry:
    return Entry(path, stat.S_IFDIR | mode, 0, b"")


def written(at: Path, files: dict[str, bytes]) -> Scanned:
    """Write `files` into the folder `at` and scan it."""
    for name, data in files.items():
        path = at / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
    return scan(at)


def kept(store: Store, at: Path, files: dict[str, bytes]) -> str:
    """Add a folder with these files to the store and return its root."""
    scanned = written(at, files)
    store.add(scanned.tree, scanned.files, link=False)
    return scanned.tree.root


def in_memory(*contents: bytes) -> tuple[Tree, dict[str, bytes]]:
    """A tree with one small file for each of the contents, as `Store.add_whole` takes it."""
    entries = [Entry(b"%d" % at, 0o100644, len(data), data and digest_of(data)) for at, data in enumerate(contents)]
    return tree_of(entries), {digest_of(data).hex(): data for data in contents}


def bring(arrival: IncomingTree, source: Scanned, numbers: list[int] | None = None) -> None:
    """Write parts as if they were received from another node."""
    for number in arrival.missing() if numbers is None else numbers:
        part = arrival.parts[number]
        arrival.write(number, source.files[part.object].read_bytes()[part.offset :][: part.length])


def look(at: Path) -> dict[str, object]:
    """Map each path in a folder to (content, mode) for a file, the target for a link, or None for a folder."""
    found: dict[str, object] = {}
    for path in sorted(at.rglob("*")):
        name = str(path.relative_to(at))
        if path.is_symlink():
            found[name] = str(path.readlink())
        elif path.is_dir():
            found[name] = None
        else:
            found[name] = path.read_bytes(), oct(path.stat().st_mode & 0o777)
    return found
