"""Copies the files of a listing into the node's store, exactly as they were listed, and builds a snapshot's trees.

Only changed files are read. They are staged first, so that a job that is paused for the copy does not wait for hashing.
Large files are lent instead (`lending`) if the program is seen to leave its saves alone, or if a copy does not fit.
"""

from __future__ import annotations

import errno
import os
import secrets
import stat
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from p2p.filestore.loans import LARGE_BYTES
from p2p.filestore.store import Missing, Store
from p2p.system.job_user import as_node
from p2p.system.syscalls import copy_range
from p2p.transfer import project_manifest
from p2p.transfer.content import CHUNK_BYTES, hash_file
from p2p.transfer.durable import delete, write_behind
from p2p.transfer.project_manifest import ABOVE, ProjectManifest
from p2p.transfer.sending.scan import THREADS, scan
from p2p.transfer.tree import BadTree, Entry, Tree, tree_of
from p2p.worker import job_folders
from p2p.worker.folder_scan import UNKNOWN, Stamp, open_quietly
from p2p.worker.snapshots import lending, manifest
from p2p.worker.snapshots.growth import ends_with
from p2p.worker.snapshots.manifest import Manifest
from p2p.worker.snapshots.names import parent_of
from p2p.worker.snapshots.places import CHECKPOINTS, DECLARED, HISTORY, OUTPUTS, Listing, Places, user_path
from p2p.worker.snapshots.project_manifest import describe
from p2p.worker.snapshots.saves import Saves

STAGING = "staging"  # in the store's folder
PINNED = 100  # this many of the newest files are opened first, so the job can replace them during the copy


class Changed(Exception):
    """A file has changed since it was listed."""


@dataclass
class Files:
    """The contents of a listing. `skipped` has a message for each path that a tree cannot hold. `earlier` has the last
    snapshot's version of the files that cannot be read now, because a snapshot loses only what the job has deleted."""

    listing: Listing
    staging: Path
    paths: Sequence[str] = ()  # of the attempt's folder, for the manifest
    entries: dict[bytes, Entry] = field(default_factory=dict)  # files and links
    outside_links: dict[bytes, bytes] = field(default_factory=dict)
    skipped: dict[bytes, str] = field(default_factory=dict)
    earlier: dict[bytes, tuple[Stamp, Entry]] = field(default_factory=dict)
    grown: set[bytes] = field(default_factory=set)  # logs that are longer by now
    staged: list[bytes] = field(default_factory=list)  # each is in `staging` under its index
    lent: dict[bytes, int] = field(default_factory=dict)  # descriptors, which `opened` closes
    opened: ExitStack = field(default_factory=ExitStack)
    sources: dict[str, Path] = field(default_factory=dict)  # by object id
    project: ProjectManifest | None = None

    def below(self, prefix: bytes, without: Collection[bytes] = ()) -> list[Entry]:
        """The entries of a tree for everything below a prefix, with relative paths."""
        start = prefix + b"/" if prefix else b""
        kept = [path for path in self.listing if path.startswith(start) and path not in without]
        kept = [path for path in kept if path in self.entries or self._is_readable_directory(path)]
        parents = {parent_of(path) for path in kept}
        entries = (self.entries.get(path) or self._directory(path) for path in kept if path not in parents)
        return [entry._replace(path=entry.path[len(start) :]) for entry in entries]

    def _is_readable_directory(self, path: bytes) -> bool:
        return self.listing[path].is_directory and path not in self.skipped

    def _directory(self, path: bytes) -> Entry:
        return Entry(path, stat.S_IFDIR | (self.listing[path].mode & 0o777), 0, b"")

    def outputs(self, without: Collection[bytes] = ()) -> Tree:
        """$P2P_OUTPUT_DIR at the top, and each declared output at its own path."""
        return merged(self.below(DECLARED, without), self.below(OUTPUTS, without), b"P2P_OUTPUT_DIR")

    def checkpoints(self, without: Collection[bytes] = ()) -> Tree:
        return tree_of(self.below(CHECKPOINTS, without))

    def whole(self, without: Collection[bytes] = (), history: bytes = b"") -> Tree:
        """All places under their prefixes, the manifest, and the history of the job's metrics."""
        times = {path: stamp.mtime_ns for path, stamp in self.listing.items() if path not in without}
        links = {path: target for path, target in self.outside_links.items() if path in times}
        times |= {path: stamp.mtime_ns for path, (stamp, _) in self.earlier.items()}
        lacking = {*without, *self.skipped} - links.keys() - self.earlier.keys()
        left_out = [path for path in lacking if parent_of(path) not in lacking]
        added = {manifest.PATH: Manifest(times, links, self.paths, left_out).packed(), HISTORY: history}
        added[project_manifest.PATH] = b"" if self.project is None else self.project.packed()
        entries = [entry for _, entry in self.earlier.values()]
        entries += self.below(b"", {*without, *map(parent_of, self.earlier)})
        return tree_of([*entries, *(self.entry(path, data) for path, data in added.items() if data)])

    def project_tree(self, uploaded: Collection[Entry], *, is_complete: bool) -> Tree:
        """The project's manifest, and its files above the job's start that are not as they were `uploaded`."""
        assert self.project is not None
        described = self.entry(project_manifest.PATH, self.project._replace(is_complete=is_complete).packed())
        changed = (entry for entry in self.below(ABOVE) if entry not in uploaded)
        return tree_of([described, *(entry._replace(path=ABOVE + b"/" + entry.path) for entry in changed)])

    def entry(self, path: bytes, data: bytes) -> Entry:
        written = self.staging / os.fsdecode(path)
        written.unlink(missing_ok=True)  # the store may have linked an earlier version
        written.write_bytes(data)
        scanned = scan(written)
        self.sources |= scanned.files
        return scanned.tree.entries[0]._replace(path=path)


class Capture:
    """The captures of one attempt. `make_room` raises OSError if the store lacks the space. The caller sets
    `other_nodes`: how many there are that could keep a snapshot."""

    def __init__(self, places: Places, store: Store, make_room: Callable[[int], None]) -> None:
        self._places, self.store, self._make_room = places, store, make_room
        self.known: dict[bytes, tuple[Stamp, Entry]] = {}  # files whose content is in the store
        self.reusable: Iterable[Entry] = ()  # those of them that the next snapshot will have too
        self.saves = Saves(places.job.protection.note_save)
        self.other_nodes = 0
        self.is_aborted = False

    @property
    def shares_disk(self) -> bool:
        """Whether the job saves to the disk of the store."""
        with suppress(OSError):
            if (place := self._places.of(self.saves.largest)) is not None and not self._places.is_private(place):
                return place.path.stat().st_dev == self.store.folder.stat().st_dev
        return True

    @contextmanager
    def of(self, listing: Listing) -> Iterator[Files]:
        """Within it, call `copy` or `link`, then `read`, then `keep` for each tree."""
        staging = self.store.folder / STAGING / secrets.token_hex(8)
        staging.mkdir(mode=0o700, parents=True)
        files = Files(listing, staging, self._places.job.seen_paths())
        try:
            yield files
        finally:
            files.opened.close()
            self.store.loans.release([staging.name])
            delete(staging)

    def _unknown(self, files: Files) -> list[bytes]:
        """The files that have to be read, the newest first."""
        unknown = []
        for path, stamp in files.listing.items():
            if (known := self.known.get(path)) is not None and known[0] == stamp:
                files.entries[path] = known[1]
            elif stamp.is_file:
                unknown.append(path)
        return sorted(unknown, key=lambda path: -files.listing[path].ctime_ns)

    def reserve(self, listing: Listing, is_busy: Callable[[bytes], bool]) -> set[bytes]:
        """Returns the files to lend. Raises OSError if there is no space for the other changed ones. A file `is_busy`
        if it is open or grows. May query the leader."""
        self._forget_recalled()
        unchanged = {path: entry for path, (stamp, entry) in self.known.items() if listing.get(path) == stamp}
        changed = {path: stamp for path, stamp in listing.items() if stamp.is_file and path not in unchanged}
        lendable = lending.lendable(self._places, changed, self.store.loans, is_busy)
        lasting = lendable - self.saves.rewritten
        has_keeper = self.other_nodes >= self._places.job.nodes  # outside its gang
        lent = lasting if has_keeper and self.saves.is_repeated else set()
        self.reusable = unchanged.values()
        return self._make_room_for(changed, lent, lendable if self.other_nodes else lasting)

    def _make_room_for(self, listing: Listing, lent: set[bytes], lent_if_full: set[bytes]) -> set[bytes]:
        """Returns the files to lend."""
        try:
            self._make_room(sum(stamp.size for path, stamp in listing.items() if path not in lent))
        except OSError:
            if lent == lent_if_full:
                raise
            return self._make_room_for(listing, lent_if_full, lent_if_full)
        return lent

    def _forget_recalled(self) -> None:
        large = ((path, entry) for path, (_, entry) in self.known.items() if entry.size >= LARGE_BYTES)
        if gone := {path for path, entry in large if not self.store.has_object(entry.object, entry.size)}:
            self.known = {path: one for path, one in self.known.items() if path not in gone}

    def forget_outdated(self, listing: Listing) -> None:
        """Reads the files that seem unchanged, because a write through a memory map may change no timestamp."""
        reusable = (
            (path, stamp) for path, (stamp, entry) in self.known.items() if entry.object not in self.store.loans
        )
        unchanged = [path for path, stamp in reusable if listing.get(path) == stamp]
        if unchanged:
            for path in self._places.job.act(list[bytes], filter(self._has_other_content, unchanged)):
                self.known[path] = UNKNOWN._replace(mtime_ns=listing[path].mtime_ns), self.known[path][1]

    def _has_other_content(self, path: bytes) -> bool:
        _, entry = self.known[path]
        with suppress(OSError), open_quietly(self._places.locate(path)) as handle:
            return hash_file(handle) != (entry.size, entry.content)
        return True

    def lend_known(self, roots: Collection[str]) -> bool:
        """Lets these trees rely on the job's files, in place of the store's copies. Returns whether there were any."""
        store, rewritten = self.store, self.saves.rewritten
        large = [one for path, one in self.known.copy().items() if one[1].size >= LARGE_BYTES and path not in rewritten]
        copied = [(stamp, entry) for stamp, entry in large if store.content.size(entry.object)]
        return bool(copied) and self._places.job.act(lending.lend, self._places, store, copied, roots)

    def copy(self, files: Files, log_tail: Callable[[bytes], bytes | None], lent: Collection[bytes] = ()) -> None:
        """Stages copies while the job runs, and opens the files that are `lent`. `log_tail` gives the last listed bytes
        of a file that only grows, and None for others. Raises Changed and OSError."""
        self._places.job.act(self._copy_all, files, log_tail, lent, writes=files.staging)

    def _open_lent(self, files: Files, paths: Iterable[bytes]) -> set[bytes]:
        large = {path for path in paths if files.listing.get(path, UNKNOWN).size >= LARGE_BYTES}
        for path in large:
            if (handle := self._open(files, path, files.opened)) is not None:
                files.lent[path] = handle
        return large

    def _copy_all(self, files: Files, log_tail: Callable[[bytes], bytes | None], lent: Collection[bytes]) -> None:
        lent = self._open_lent(files, lent)
        unknown = [path for path in self._unknown(files) if path not in lent]
        with ExitStack() as stack:
            pinned = {path: self._open(files, path, stack) for path in unknown[:PINNED]}
            self._read_links(files)
            for path in unknown:
                with ExitStack() as own:
                    handle = pinned[path] if path in pinned else self._open(files, path, own)
                    if handle is not None:
                        self._copy(files, path, handle, log_tail(path))

    def link(self, files: Files, is_log: Callable[[bytes], bool]) -> None:
        """Stages the files of a finished job. Those in its own folder are hard-linked and become read-only. The
        others are copied, or lent if they do not fit. Raises Changed for a concurrent write other than an append to a
        log, OSError, and BadTree if there is no space for files that stay on the host anyway."""
        shared = [place for place in self._places.all if not self._places.is_private(place)]
        self._places.job.act(self._read_links, files)
        self._forget_recalled()
        if loans := self.store.loans:
            self.known = {path: one for path, one in self.known.items() if one[1].object not in loans}
        unknown = self._unknown(files)
        others = [path for path in unknown if any(place.holds(path) for place in shared) or not self._link(files, path)]
        copied = {path: files.listing[path] for path in others}
        try:
            lendable = lending.lendable(self._places, copied, loans, lambda path: not self.other_nodes)
            lent = self._make_room_for(copied, set(), lendable)
        except OSError as error:
            if shared:
                raise BadTree(f"they stay in {shared[0].path}, because {error}") from None
            raise
        if lent:
            job_folders.protect(self._places.folder)
            self._places.job.act(self._open_lent, files, lent)
        others = [path for path in others if path not in lent]
        self._places.job.act(self._copy_each, files, others, is_log, writes=files.staging)

    def _copy_each(self, files: Files, paths: Iterable[bytes], is_log: Callable[[bytes], bool]) -> None:
        for path in paths:
            with ExitStack() as stack:
                if (handle := self._open(files, path, stack)) is not None:
                    self._copy(files, path, handle, b"" if is_log(path) else None)

    def _link(self, files: Files, path: bytes) -> bool:
        """A file that has other hard links may be the user's own, which must stay writable. A restricted job could
        keep a file open, and change it in the store."""
        if self._places.job.is_restricted:
            return False
        location = self._places.locate(path)
        try:
            if os.lstat(location).st_nlink > 1 or not os.access(location, os.R_OK):
                return False
            os.link(location, f"{files.staging}/{len(files.staged)}")
        except OSError:
            return False
        files.staged.append(path)
        return True

    def _open(self, files: Files, path: bytes, stack: ExitStack) -> int | None:
        try:
            return stack.enter_context(open_quietly(self._places.locate(path)))
        except PermissionError as error:
            files.skipped[path] = f"{_relative(path)} cannot be read: {error.strerror}"
            return None
        except (FileNotFoundError, NotADirectoryError):
            raise Changed(f"{user_path(path)} was deleted while it was read") from None

    def _copy(self, files: Files, path: bytes, source: int, log_tail: bytes | None) -> None:
        stamp = files.listing[path]
        with as_node():
            target = os.open(files.staging / str(len(files.staged)), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            offset = 0
            while offset < stamp.size and not self.is_aborted and _is_as_listed(source, stamp, log_tail):
                if not (length := copy_range(source, target, offset, min(CHUNK_BYTES, stamp.size - offset))):
                    break
                write_behind(target, offset, length)
                offset += length
        finally:
            os.close(target)
        files.grown.update([path] if log_tail is not None and os.fstat(source).st_size > stamp.size else ())
        if offset < stamp.size or not _is_as_listed(source, stamp, log_tail):
            raise Changed(f"{user_path(path)} changed while it was read")
        files.staged.append(path)

    def _read_links(self, files: Files) -> None:
        """Reads links, and finds what cannot be kept: sockets, pipes and unreadable directories."""
        parents = {parent_of(path) for path in files.listing}
        for path, stamp in files.listing.items():
            place = self._places.of(path) if not stamp.is_file and path not in parents else None
            if place is None or (stamp.is_directory and path == place.prefix):
                continue
            scanned = scan(place.path, [path[len(place.prefix) + 1 :]], lenient=True) if path != place.prefix else None
            if scanned is None or scanned.skipped:
                files.skipped[path] = scanned.skipped[0] if scanned else f"{_relative(path)} is not a regular file"
            if stat.S_ISLNK(stamp.mode):
                location = self._places.locate(path)
                try:
                    target, now = os.readlink(location), Stamp.of(os.lstat(location))  # noqa: PTH115 - bytes
                except OSError:
                    now = None
                if now != stamp:
                    raise Changed(f"{user_path(path)} changed while it was read")
                if scanned is not None and scanned.tree.entries:
                    files.entries[path] = scanned.tree.entries[0]._replace(path=path)
                else:
                    files.outside_links[path] = target

    def read(self, files: Files) -> None:
        """Hashes what is staged or lent. Raises BadTree and Changed."""
        if files.lent:
            with ThreadPoolExecutor(THREADS, thread_name_prefix="hash") as pool:
                files.entries |= zip(files.lent, pool.map(partial(self._lend, files), files.lent), strict=True)
        scanned = scan(files.staging)
        files.sources |= scanned.files
        for entry in scanned.tree.entries:
            path = files.staged[int(entry.path)]
            files.entries[path] = entry._replace(path=path, mode=stat.S_IFREG | (files.listing[path].mode & 0o777))
            if entry.size >= LARGE_BYTES and entry.object in self.store.loans:
                self.store.own(entry, scanned.files[entry.object])
        if absent := self.known.keys() - files.entries.keys():
            unreadable = self._places.job.act(
                list[bytes], (path for path in absent if self._is_unreadable(files, path))
            )
            files.earlier = {path: self.known[path] for path in unreadable}
        if self._places.job.spec.project:
            files.project = self._places.job.act(describe, self._places, files.listing, files.outside_links)

    def _lend(self, files: Files, path: bytes) -> Entry:
        stamp, handle = files.listing[path], files.lent[path]
        size, digests = lending.hash_lent(handle, lambda: self.is_aborted)
        entry = Entry(path, stat.S_IFREG | (stamp.mode & 0o777), size, digests)
        if entry.size != stamp.size or not _is_as_listed(handle, stamp, None):
            if os.fstat(handle).st_ino == stamp.inode:
                self.saves.note_rewritten(path)
            raise Changed(f"{user_path(path)} changed while it was read")
        loan = lending.loan_of(self._places, entry, stamp, handle)
        if not (self.store.content.size(entry.object) or self.store.loans.add(loan, files.staging.name)):
            self._make_room(entry.size)
            with suppress(Missing):  # the next try lends this job's file
                self.store.own(entry)
        return entry

    def uploaded(self) -> set[Entry]:
        """The entries of the job's working directory, if this node still has its tree."""
        with suppress(Missing):
            if root := self._places.job.spec.working_dir:
                with self.store.using(root) as tree:
                    return set(tree.entries)
        return set()

    def _is_unreadable(self, files: Files, path: bytes) -> bool:
        """Whether a file that was not read may still exist."""
        if path in files.listing:
            return files.listing[path].is_file
        try:
            os.lstat(self._places.locate(path))
        except OSError as error:
            return error.errno in (errno.EACCES, errno.EIO, errno.ESTALE)
        return False

    def keep(self, files: Files, trees: Iterable[Tree], without: Collection[bytes] = ()) -> None:
        """`without` are the paths that the trees may lack. Raises Changed, BadPart and OSError."""
        try:
            for tree in trees:
                self.store.add(tree, files.sources, link=True)
        except KeyError:
            self.known = {}
            raise Changed("an earlier snapshot is not on this node any more") from None
        stored = {path: entry for path, entry in files.entries.items() if entry.is_file and path not in without}
        self.known = {path: (files.listing[path], entry) for path, entry in stored.items()} | files.earlier


def merged(first: Collection[Entry], second: Collection[Entry], name: bytes) -> Tree:
    """One tree of two. If they have a path in common, all of the second goes into the directory `name`."""
    with suppress(BadTree):
        return tree_of([*first, *second])
    return tree_of([*first, *(entry._replace(path=name + b"/" + entry.path) for entry in second)])


def _is_as_listed(handle: int, stamp: Stamp, log_tail: bytes | None) -> bool:
    now = os.fstat(handle)
    if now.st_ino != stamp.inode:
        return False
    if log_tail or (log_tail is not None and now.st_size > stamp.size):  # without a tail, only growth shows an append
        return now.st_size >= stamp.size and ends_with(handle, stamp.size, log_tail)
    return (now.st_size, now.st_mtime_ns) == (stamp.size, stamp.mtime_ns)


def _relative(path: bytes) -> str:
    return repr(os.fsdecode(path.partition(b"/")[2][:200]))
