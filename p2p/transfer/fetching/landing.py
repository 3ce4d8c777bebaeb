"""Brings files from the cluster into a local folder, which may have files already.

Only missing and changed files are downloaded. Files that an earlier fetch of the same job has written follow the job:
they are replaced atomically, extended in place if they have only grown, or deleted. Any other file that differs is left
alone and reported. A folder that does not exist yet appears complete.

Two results are never mixed: if a file differs and the folder has nothing of this job yet, nothing is changed. A version
of a name replaces another (`p2p.transfer.fetching.earlier_versions`) completely or not at all.

`p2p.transfer.fetching.layout` decides where each file goes, and `p2p.transfer.fetching.folder_changes` what has to be
done for that.

Files get the permissions that the umask allows, and executable files stay executable. ``files get`` never adds a
permission for other users, so a private file stays private.

Files get the modification times that they had when they were stored. Without those, they get the time of their storage.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from coordination.http.link import Address, Links
from p2p.transfer.content import CHUNK_BYTES, read_sparse
from p2p.transfer.download import Unavailable, fetch_listing, fetch_tree
from p2p.transfer.fetching import earlier_versions, local_names, stored_times
from p2p.transfer.fetching.fetch_log import FetchedEntry, FetchLog
from p2p.transfer.fetching.folder_changes import FolderChanges
from p2p.transfer.fetching.layout import (
    FetchLayout,
    PlacedEntry,
    RankConflict,
    lay_out,
    local_path,
    parents,
    without_rank,
)
from p2p.transfer.fetching.selection import PathSelection
from p2p.transfer.fetching.staging import Begin, Staging, locked
from p2p.transfer.holes import copy_data, pieces_with_data
from p2p.transfer.listing import TreeListing
from p2p.transfer.times import of_folders
from p2p.transfer.tree import Entry

STAGING = ".p2p-fetch"


class WantedTrees(NamedTuple):
    """Trees to be fetched to the local path `into`."""

    roots: Mapping[int, str]  # by rank
    into: Path
    made_at: float | None = None  # unix seconds
    name: str = ""  # for a tree that is a single file, if `into` is a folder
    owner: str = ""  # files that were fetched for the same owner are replaced and deleted
    rank_folders: bool = False
    selection: PathSelection = PathSelection()
    overwrite: bool = False
    keeps_modes: bool = False  # a private file stays private; frameworks make theirs private by accident
    times: Mapping[int, str] = {}  # by rank; see `coordination.jobs.values.file_times`
    is_first: bool = False  # the owner had no earlier files with times of their own
    versions: Callable[[], Iterable[str]] | None = None  # for a name: returns the roots of its versions


class Landed(NamedTuple):
    """What a fetch has done at `path`. `files` and `size` count the files that it has written."""

    path: Path
    files: int
    size: int
    is_new: bool  # something was written or deleted, if only an empty folder
    differing: tuple[str, ...] = ()  # paths that were left alone
    deleted: int = 0
    files_by_rank: Mapping[int, int] = {}
    conflicts: tuple[RankConflict, ...] = ()
    selected: bool = True  # false if the selection has excluded every file
    warnings: tuple[str, ...] = ()  # about paths that this operating system cannot store, and about missing times
    is_refused: bool = False  # nothing was changed, because of the `differing` paths


def _no_progress(size: int) -> Callable[[int], None]:
    return lambda done: None


def land(address: Address, wanted: WantedTrees, begin: Begin = _no_progress) -> Landed:
    """Raises Unavailable and OSError."""
    needs_all = wanted.selection.is_everything and not os.path.lexists(wanted.into)
    roots = set(wanted.roots.values())
    by_root = {root: fetch_listing(root, [address], Links(), with_content=needs_all) for root in roots}
    listings = {rank: by_root[root] for rank, root in wanted.roots.items()}
    is_single_file = any(listing.tree.is_single_file for listing in listings.values())
    landing = partial(_Landing, address, wanted, listings, begin)
    if not os.path.lexists(wanted.into):
        return landing().create()
    if wanted.into.is_dir() and (wanted.name or not is_single_file):
        with locked(wanted.into, waits=wanted.versions is not None):
            landed = landing().update(wanted.into / STAGING)
        return landed._replace(path=wanted.into / wanted.name) if is_single_file and not landed.differing else landed
    if not is_single_file:
        raise NotADirectoryError(errno.ENOTDIR, "exists and is not a folder", str(wanted.into))
    with locked(scratch := _scratch_beside(wanted.into)):
        return landing().update(scratch)


class _Landing:
    def __init__(
        self, address: Address, wanted: WantedTrees, listings: Mapping[int, TreeListing], begin: Begin
    ) -> None:
        self._address, self._wanted, self._listings, self._begin = address, wanted, listings, begin
        members = {rank: [*filter(self._is_selected, listing.tree.entries)] for rank, listing in listings.items()}
        self._log = FetchLog(wanted.into, wanted.owner)
        local, self._warnings = self._with_local_paths(members)
        self._layout: FetchLayout = lay_out(local, rank_folders=wanted.rank_folders)
        self._selected = any(members.values()) or wanted.selection.is_everything
        self._made_ns = round((time.time() if wanted.made_at is None else wanted.made_at) * 1000) * 1_000_000
        self._times = self._stored_times(members, local) if wanted.times else {}

    def _with_local_paths(self, members: Mapping[int, list[Entry]]) -> tuple[Mapping[int, list[Entry]], list[str]]:
        """In a folder, a tree that is a single file has its name as its path."""
        name = os.fsencode(self._wanted.name) if self._wanted.into.is_dir() else b""
        named = {
            rank: [entry if entry.path else entry._replace(path=name) for entry in entries]
            for rank, entries in members.items()
        }
        return local_names.adapt(named, self._log.written)

    def _stored_times(self, members: Mapping[int, list[Entry]], local: Mapping[int, list[Entry]]) -> dict[bytes, int]:
        """By the paths of the layout. `local` has the entries of the `members` with their local paths."""
        found: dict[tuple[int, bytes], int] = {}
        for rank, text in self._wanted.times.items():
            if not members[rank]:
                continue
            if times := stored_times.fetch(self._listings[rank].tree, text, self._address):
                pairs = local_names.pairs(members[rank], local[rank])
                found |= {(rank, adapted.path): times[entry.path] for entry, adapted in pairs}
            elif stored_times.WARNING not in self._warnings:
                self._warnings.append(stored_times.WARNING)
        keys = ((path, (placed.rank, placed.entry.path)) for path, placed in self._layout.placed.items())
        return {path: found[key] for path, key in keys if key in found}

    def _mtime_ns(self, entry: Entry) -> int:
        return self._log.mtime_ns(entry, self._times.get(entry.path, self._made_ns))

    def _proving_time(self, entry: Entry) -> int | None:
        """A file's own time proves nothing if an earlier file at its path may have had the same time and size."""
        is_unique = self._wanted.is_first if entry.path in self._times else self._wanted.made_at is not None
        return self._mtime_ns(entry) if is_unique else None

    def _is_selected(self, entry: Entry) -> bool:
        return self._wanted.selection.has(entry.path, is_folder=stat.S_ISDIR(entry.mode))

    def _was_looked_for(self, entry: Entry) -> bool:
        has_ranks = self._wanted.rank_folders or len(self._listings) > 1
        return self._is_selected(entry._replace(path=without_rank(entry.path)) if has_ranks else entry)

    def create(self) -> Landed:
        into = self._wanted.into
        if not self._selected:
            return Landed(into, 0, 0, is_new=False, selected=False)
        scratch = _scratch_beside(into)
        self._log.written.clear()
        with locked(scratch):
            paths, draft = list(self._layout.placed), scratch / "new"
            staging = self._download(scratch, paths, {})
            if b"" not in self._layout.placed:
                draft.mkdir()
            self._write(draft, paths, staging, {})
            self._date_folders(draft, paths)
            if os.path.lexists(into):
                raise FileExistsError(errno.EEXIST, "was created during the download", str(into))
            draft.rename(into)
            self._log.save()
            shutil.rmtree(scratch, ignore_errors=True)
        return self._landed(paths)._replace(is_new=True)

    def update(self, scratch: Path) -> Landed:
        is_known, remains = bool(self._log.written), self._recognize_versions()
        changes, staging = self._changes(), None
        changes.differing += remains
        is_known = is_known or bool(self._log.written or changes.replaced)
        is_indivisible = self._wanted.versions is not None or not (is_known or self._wanted.overwrite)
        if changes.write and not (is_indivisible and changes.differing):
            staging = self._download(scratch, changes.write, changes.local_chunks())
            self._keep_edits_made_meanwhile(changes)
        is_refused = is_indivisible and bool(changes.differing)
        landed = self._landed([]) if is_refused else self._apply(changes, staging)
        shutil.rmtree(scratch, ignore_errors=True)
        return landed._replace(differing=tuple(map(os.fsdecode, sorted(set(changes.differing)))), is_refused=is_refused)

    def _recognize_versions(self) -> set[bytes]:
        """See `earlier_versions.recognize`."""
        if (roots := self._wanted.versions) is None:
            return set()

        def versions() -> Iterator[list[Entry]]:
            for root in roots():
                with suppress(Unavailable):  # a lost version must not keep the user from the others
                    yield self._with_local_paths({0: list(fetch_tree(root, [self._address]).entries)})[0][0]

        return earlier_versions.recognize(self._wanted.into, self._layout, self._log, versions(), self._mtime_ns)

    def _apply(self, changes: FolderChanges, staging: Staging | None) -> Landed:
        into, written = self._wanted.into, self._log.written
        deleted = sum(written[path].entry.is_file for path in changes.delete)
        in_the_way = set(filter(self._is_in_the_way, changes.delete))
        if self._wanted.versions is not None:  # its files have no marks, so the list must be there if this is killed
            new = (self._layout.placed[path].entry for path in changes.write if path not in written)
            written |= {entry.path: FetchedEntry(entry, self._mtime_ns(entry)) for entry in new}
            self._log.save()
        try:
            self._delete(in_the_way)
            if staging is not None:
                self._write(into, changes.write, staging, changes.replaced)
            self._delete(changes.delete - in_the_way)  # last, so that an old checkpoint stays until the new one is in
            self._date_folders(into, [*changes.write, *changes.delete, *self._date_fetched_files()])
        finally:
            self._log.save()
        return self._landed(changes.write, deleted)

    def _changes(self) -> FolderChanges:
        wanted = self._wanted
        return FolderChanges(
            wanted.into,
            self._layout,
            self._log,
            proving_time=self._proving_time,
            is_selected=self._was_looked_for,
            overwrite=wanted.overwrite,
        )

    def _keep_edits_made_meanwhile(self, changes: FolderChanges) -> None:
        """A download may take long, so the folder is compared again before anything in it is changed."""
        now, downloaded = self._changes(), set(changes.write)
        changes.write = [path for path in now.write if path in downloaded]
        changes.delete, changes.replaced = now.delete, now.replaced
        changes.differing += now.differing

    def _download(self, scratch: Path, paths: list[bytes], local: Mapping[bytes, tuple[Path, int]]) -> Staging:
        needed = self._originals(paths)
        staging = Staging(scratch, (placed.entry for placed in needed), keeps_modes=self._wanted.keeps_modes)
        for rank in sorted({placed.rank for placed in needed}):
            tree, content, hole_bytes = self._listings[rank]
            staging.download(tree, self._address, local, self._begin, content, hole_bytes)
        return staging

    def _originals(self, paths: list[bytes]) -> list[PlacedEntry]:
        """Those of the paths that do not become hard links to others of them."""
        among = set(paths)
        return [placed for path in paths if (placed := self._layout.placed[path]).twin not in among]

    def _write(
        self, folder: Path, paths: list[bytes], staging: Staging, replaced: Mapping[bytes, os.stat_result]
    ) -> None:
        among, made, appendable = set(paths), {b""}, self._appendable(replaced)
        for path in paths:  # a twin comes before the path that links to it
            entry, _, twin = self._layout.placed[path]
            entry, local = entry._replace(path=path), local_path(folder, path)
            if (above := path.rpartition(b"/")[0]) not in made:
                local.parent.mkdir(parents=True, exist_ok=True)
                made.add(above)
            if stat.S_ISDIR(entry.mode):
                local.mkdir(exist_ok=True)
            elif twin is not None and twin in among:
                staging.link_to(local_path(folder, twin)).replace(local)
            else:
                self._put(entry, staging.take(entry), local, may_append=path in appendable)
            self._log.written[path] = FetchedEntry(entry, local.lstat().st_mtime_ns)

    def _put(self, entry: Entry, new: Path, local: Path, *, may_append: bool) -> None:
        if not entry.is_file:
            new.replace(local)
            if entry.path in self._times:
                with suppress(OSError, NotImplementedError):
                    os.utime(local, ns=(self._times[entry.path],) * 2, follow_symlinks=False)
            return
        times = (self._mtime_ns(entry),) * 2
        if may_append and _append(new, local):
            os.utime(local, ns=times)
        else:
            os.utime(new, ns=times)
            new.replace(local)

    def _date_fetched_files(self) -> list[bytes]:
        """Corrects the times of files that came from a snapshot or another attempt. Returns their paths."""
        dated = []
        for path, (entry, mtime_ns) in list(self._log.written.items()):
            if entry.is_file and path in self._times and mtime_ns != (wanted := self._mtime_ns(entry)):
                local = local_path(self._wanted.into, path)
                with suppress(OSError):
                    status = local.lstat()
                    is_twin = status.st_mtime_ns == wanted  # of a path that has just been corrected
                    if entry.content == self._layout.placed[path].entry.content and (
                        is_twin or self._log.unchanged(path, local, status)
                    ):
                        os.utime(local, ns=(wanted, wanted))
                        self._log.written[path] = FetchedEntry(entry, local.lstat().st_mtime_ns)
                        dated.append(path)
        return dated

    def _date_folders(self, top: Path, changed: list[bytes]) -> None:
        """Gives each folder that has changed, except `top`, the time of its newest entry."""
        if not self._times or not changed:
            return
        times = self._times | of_folders(self._times)
        affected = {above for path in changed for above in (path, *parents(path))}
        for path in affected & self._layout.folders & times.keys():
            with suppress(OSError):
                os.utime(local_path(top, path), ns=(times[path], times[path]))

    def _appendable(self, replaced: Mapping[bytes, os.stat_result]) -> set[bytes]:
        """The files that may be extended in place: they have grown, and no hard link to them must stay as it is. An
        empty file may be the start of a checkpoint, which must appear atomically. So must a file of a name."""
        if self._wanted.versions is not None:
            return set()
        links = Counter((status.st_ino, self._layout.placed[path].entry.content) for path, status in replaced.items())
        return {
            path
            for path, status in replaced.items()
            if stat.S_ISREG(status.st_mode)
            and status.st_size < (entry := self._layout.placed[path].entry).size
            and (status.st_size or b"tfevents" in path)
            and links[status.st_ino, entry.content] == status.st_nlink
        }

    def _is_in_the_way(self, path: bytes) -> bool:
        placed, folders = self._layout.placed, self._layout.folders
        return path in folders or any(
            ancestor in placed and ancestor not in folders for ancestor in (path, *parents(path))
        )

    def _delete(self, paths: set[bytes]) -> None:
        """Also removes the folders that become empty."""
        for path in paths:
            if not stat.S_ISDIR(self._log.written.pop(path).entry.mode):
                local_path(self._wanted.into, path).unlink(missing_ok=True)
        emptied = {ancestor for path in paths for ancestor in (path, *parents(path))} - self._layout.folders
        for path in sorted(emptied, reverse=True):
            with suppress(OSError):
                local_path(self._wanted.into, path).rmdir()

    def _landed(self, paths: list[bytes], deleted: int = 0) -> Landed:
        files = [placed for placed in self._originals(paths) if placed.entry.is_file]
        return Landed(
            self._wanted.into,
            len(files),
            sum(placed.entry.size for placed in files),
            bool(paths or deleted),
            deleted=deleted,
            files_by_rank=Counter(placed.rank for placed in files),
            conflicts=tuple(self._layout.conflicts),
            selected=self._selected,
            warnings=tuple(self._warnings),
        )


def _scratch_beside(path: Path) -> Path:
    scratch = path.with_name(f".{path.name}.fetch")
    scratch.mkdir(mode=0o700, parents=True, exist_ok=True)
    return scratch


def _append(new: Path, local: Path) -> bool:
    """Extends `local` to the content of `new`, if that starts with it. Programs such as TensorBoard and ``tail -f``
    keep a file open, and would never see a replacement."""
    before = local.stat()
    try:
        with new.open("rb") as source, local.open("r+b") as target:
            old_size, new_size = (os.fstat(file.fileno()).st_size for file in (target, source))
            if old_size > new_size or not _start_alike(source.fileno(), target.fileno(), old_size):
                return False
            copy_data(source.fileno(), target.fileno(), old_size, new_size)
    except PermissionError:
        return False
    except OSError:  # a partly extended file would count as changed by the user
        os.truncate(local, before.st_size)
        os.utime(local, ns=(before.st_atime_ns, before.st_mtime_ns))
        raise
    return True


def _start_alike(first: int, second: int, size: int) -> bool:
    """Whether two files have the same first `size` bytes. Chunks that are holes in both are not read."""
    offsets = [number * CHUNK_BYTES for number in pieces_with_data((first, second), 0, size, CHUNK_BYTES)]
    chunks = ((min(CHUNK_BYTES, size - offset), offset) for offset in sorted(offsets))
    return all(read_sparse(first, *chunk) == read_sparse(second, *chunk) for chunk in chunks)
