"""Finds what a build has changed in its directory, and lists it. Blocks."""

from __future__ import annotations

import mmap
import os
import shutil
import stat
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from p2p.features.environments import locks
from p2p.features.environments.result import MANIFEST, WARNINGS, BuildManifest, BuildResult
from p2p.job_folder.small_files import last_bytes, write_new
from p2p.system.portable import READ_NO_FOLLOW
from p2p.transfer.content import DIGEST_BYTES, count_chunks
from p2p.transfer.sending.scan import all_files, leads_out, scan
from p2p.transfer.tree import Entry, Tree, tree_of

_MARKS = (b"/pyvenv.cfg", b"/conda-meta/history")
_SMALL_BYTES = 1 << 20
_ARCHIVES = (b".pyc", b".zip", b".whl", b".egg", b".jar", b".tar", b".npz", b".pt")  # not to be edited
Stamps = Mapping[bytes, tuple[int, int]]


class BuildChanges(NamedTuple):
    written: dict[bytes, os.stat_result]
    deleted: list[bytes]

    @property
    def environments(self) -> list[bytes]:
        """The outermost directories that are Python or conda environments."""
        tops = {path.removesuffix(mark) for path in self.written for mark in _MARKS if path.endswith(mark)}
        return sorted(top for top in tops if not any(top.startswith(other + b"/") for other in tops))


def _look(work: Path) -> dict[bytes, os.stat_result]:
    top = os.fsencode(work) + b"/"
    return {path: os.lstat(top + path) for path in all_files(work)}


def stamps(work: Path) -> Stamps:
    """Call before the build. A write, a rename, a new link or a change of permissions alters a file's ctime."""
    return {path: (status.st_ino, status.st_ctime_ns) for path, status in _look(work).items()}


def changes(work: Path, before: Stamps) -> BuildChanges:
    """Sockets, pipes and the devices with which an overlay marks deleted files are left out."""
    now = _look(work)
    written = {
        path: status
        for path, status in now.items()
        if before.get(path) != (status.st_ino, status.st_ctime_ns)
        and stat.S_IFMT(status.st_mode) in (stat.S_IFREG, stat.S_IFLNK, stat.S_IFDIR)
    }
    deleted = [path for path in before if path not in now and not (work / os.fsdecode(path)).is_dir()]
    return BuildChanges(written, sorted(deleted))


def unlink_from_others(work: Path, changed: BuildChanges) -> None:
    """Replaces hard links with copies, so that the store shares no file with anything else."""
    for path, status in changed.written.items():
        if stat.S_ISREG(status.st_mode) and status.st_nlink > 1:
            file = work / os.fsdecode(path)
            shutil.copy(file, draft := work.parent / "copy")
            draft.replace(file)
            changed.written[path] = file.lstat()


def describe(work: Path, changed: BuildChanges, variables: Mapping[str, str]) -> BuildResult:
    """Writes the manifest, and lists it with the changed files. Updates `changed`. Raises BadTree."""
    top = os.fsencode(work)
    links = {
        path: os.readlink(top + b"/" + path)  # noqa: PTH115 - bytes
        for path, status in changed.written.items()
        if stat.S_ISLNK(status.st_mode) and leads_out(work, path)
    }
    files = (path for path, status in changed.written.items() if stat.S_ISREG(status.st_mode) and status.st_size)
    relocated = [path for path in files if path.endswith(_MARKS[0]) or _mentions(top + b"/" + path, top)]
    deleted = _with_deleted_folders(work, changed.deleted)
    manifest = BuildManifest(top, changed.environments, deleted, links, sorted(relocated), dict(variables))
    write_new(work / os.fsdecode(MANIFEST), manifest.packed())
    changed.written[MANIFEST] = (work / os.fsdecode(MANIFEST)).lstat()
    tree = _listing(work, {path: status for path, status in changed.written.items() if path not in links})
    _make_links_relative(work, tree, changed)
    warnings = last_bytes(work / os.fsdecode(WARNINGS), _SMALL_BYTES) if WARNINGS in changed.written else b""
    return BuildResult.of(tree, manifest, warnings)


def _listing(work: Path, written: Mapping[bytes, os.stat_result]) -> Tree:
    """A tree in which only lock files are hashed. The digests of all other files are zeros."""
    unhashed = {
        path: Entry(
            path,
            stat.S_IFREG | status.st_mode & 0o777,
            status.st_size,
            bytes(count_chunks(status.st_size) * DIGEST_BYTES),
        )
        for path, status in written.items()
        if stat.S_ISREG(status.st_mode) and not locks.is_lock(path)
    }
    return tree_of([*unhashed.values(), *scan(work, written.keys() - unhashed.keys()).tree.entries])


def _make_links_relative(work: Path, tree: Tree, changed: BuildChanges) -> None:
    """Gives links the targets that they have in the tree, so that they work at any path of the directory."""
    for entry in tree.entries:
        if not entry.is_link:
            continue
        link = work / os.fsdecode(entry.path)
        if os.readlink(bytes(link)) != entry.content:  # noqa: PTH115 - bytes
            link.unlink()
            link.symlink_to(os.fsdecode(entry.content))
            changed.written[entry.path] = link.lstat()


def _with_deleted_folders(work: Path, deleted: Iterable[bytes]) -> list[bytes]:
    """Replaces each path with its highest parent that is no longer a directory."""
    found = set()
    for path in deleted:
        parents = reversed(Path(os.fsdecode(path)).parents[:-1])
        gone = next(
            (parent for parent in parents if (work / parent).is_symlink() or not (work / parent).is_dir()), None
        )
        found.add(path if gone is None else os.fsencode(gone))
    return sorted(found)


def _mentions(path: bytes, text: bytes) -> bool:
    if path.endswith(_ARCHIVES):
        return False
    with os.fdopen(os.open(path, READ_NO_FOLLOW), "rb", buffering=0) as file:
        if len(start := file.read(_SMALL_BYTES)) < _SMALL_BYTES:
            return text in start
        with mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as content:
            return content.find(text) >= 0
