"""Gets the files of a listing into the node's store. Blocks.

**A file is read again only if its stamp has changed, or if that stamp is distrusted.** Most of a job's files are the
same in successive snapshots, and reading them all each time would slow the job down. `Capture.known` therefore has the
stamp and the entry of every file that the store has already.

A changed file reaches the store in one of three ways:

- It is copied to the `mirror` first, so that a job that is paused for the copy does not wait for hashing.
- A large one is lent (`lending`) if the program is seen to leave its saves alone, or if a copy does not fit.
- That of a finished job is hard-linked, or is read into memory if the files are few and small.

A caller opens `Capture.of` for a listing. For a running job, `p2p.snapshots.instant` then calls `reserve`, directs the
copying, and calls `collect`. For a finished job, `link` does all of that. Last, `keep` adds the trees to the store.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from itertools import filterfalse, zip_longest
from pathlib import Path
from typing import NamedTuple

from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.store import Missing, Store
from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.snapshots.listing.places import Listing, SnapshotPlace, SnapshotPlaces, user_path
from p2p.snapshots.listing.project_manifest import describe, in_project
from p2p.snapshots.listing.unwritten import UnwrittenFiles
from p2p.snapshots.listing.volume import AttemptVolume
from p2p.snapshots.storing import lending
from p2p.snapshots.storing.files import BeforeLinking, ChangedSinceListing, SnapshotContents, StagingFolder
from p2p.snapshots.storing.mirror import DAMAGE, Mirror, MirrorCopier, Sources, is_as_listed
from p2p.snapshots.storing.saves import Saves
from p2p.system import disk_space
from p2p.transfer.content import digests_of, read_chunks, read_fully
from p2p.transfer.durable import delete
from p2p.transfer.holes import data_bytes
from p2p.transfer.sending.scan import THREADS, scan
from p2p.transfer.tree import BadTree, Entry, Tree

STAGING = "staging"  # in the store's folder
DISTRUSTED = -1  # in place of a ctime, so that no listing matches the stamp
NO_ROOM_HERE = "did not fit on its host's disk"
NO_ROOM_ELSEWHERE = "did not fit on any other node's disk"

MEMORY_FILES = 16
MEMORY_BYTES = 128 << 10  # of these files together


class UncopiedFiles(NamedTuple):
    """The files that a capture does not copy, because they are `lent` or `left_out`.

    Each file that is left out has a phrase with the reason, for `SnapshotContents.flaws`.
    """

    lent: set[bytes]
    left_out: dict[bytes, str]


class Capture:
    """The captures of one attempt.

    `make_room` raises OSError if the store lacks the space. `protect_folder` is called if the files of a finished job
    are lent, because its folder then has their only copy on this node. The caller sets `other_nodes`, which is the
    number of nodes that could keep a copy of a snapshot.
    """

    def __init__(
        self,
        places: SnapshotPlaces,
        store: Store,
        make_room: Callable[[int], None],
        saves: Saves | None = None,
        *,
        protect_folder: Callable[[], None] = lambda: None,
    ) -> None:
        self._places, self.store, self.make_room = places, store, make_room
        self._protect_folder = protect_folder
        self.known: dict[bytes, tuple[Stamp, Entry]] = {}  # files whose content is in the store
        self.reusable: Iterable[Entry] = ()  # those of them that the next snapshot will have too
        self.saves = saves or Saves(places.job.protection.note_save)
        self.mirror = Mirror(f"{store.folder}/{STAGING}")
        self.sizes = DataSizes(places)
        self.rejected: frozenset[bytes] = frozenset()  # files for which those nodes have no room
        self._before_linking = BeforeLinking(places)
        self.given = UnwrittenFiles(places) if places.job.spec.keeps_written and places.is_whole_job else None
        self._knows_upload = False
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
    def of(self, listing: Listing) -> Iterator[SnapshotContents]:
        """Within it, call `collect` or `link`, and then `keep` for each tree."""
        places, staged = self._places, StagingFolder(f"{self.store.folder}/{STAGING}")
        files = SnapshotContents(
            listing, staged, places.job.seen_paths, places.omitted.changed, places.atimes, places.unreturned, self.given
        )
        try:
            yield files
        except OSError as error:
            if error.errno == errno.EDQUOT:
                disk_space.check_quota()
            raise
        finally:
            files.opened.close()
            if (folder := files.folder.created) is not None:
                self.store.loans.release([folder.name])
                delete(folder)

    def sources(self, files: SnapshotContents) -> Sources:
        return Sources(self._places, files, lambda: self.is_aborted)

    def recognize_upload(self, listing: Listing) -> None:
        """Spares reading the uploaded files that a job has not changed, unless something may have replaced them."""
        spec = self._places.job.spec
        if self._knows_upload or self.given is None or spec.setup or spec.in_place_sources or spec.image_start:
            return
        self._knows_upload, uploaded = True, {entry.path: entry for entry in self.uploaded()}
        for path in self.given.given(listing) - self.known.keys():
            entry, stamp = uploaded.get(in_project(path, self.given.start)), listing[path]
            if entry is not None and entry.is_file and stamp.is_file and entry.size == stamp.size:
                self.known[path] = stamp, entry._replace(path=path, mode=stat.S_IFREG | (stamp.mode & 0o777))

    def unknown(self, listing: Listing) -> list[bytes]:
        """The files that have to be read, the newest first."""
        unknown = [path for path, stamp in listing.items() if stamp.is_file and not self._is_known(path, stamp)]
        return sorted(unknown, key=lambda path: -listing[path].ctime_ns)

    def _is_known(self, path: bytes, stamp: Stamp) -> bool:
        return path in self.known and self.known[path][0] == stamp

    def reserve(self, listing: Listing, is_busy: Callable[[bytes], bool], *, may_leave_out: bool) -> UncopiedFiles:
        """Makes room for the changed files, except for those that are lent. A file `is_busy` if it is open or grows.
        Raises OSError if there is no room. May query the leader."""
        self._forget_recalled()
        self.sizes.keep_only(listing)
        left_out = dict.fromkeys(self.rejected & listing.keys(), NO_ROOM_ELSEWHERE)
        if left_out:
            self.known = {path: version for path, version in self.known.items() if path not in left_out}
        changed = {path: listing[path] for path in self.unknown(listing) if path not in left_out}
        changed = self.sizes.without_holes(changed)
        lendable = lending.lendable(self._places, changed, self.store.loans, is_busy)
        lasting = lendable - self.saves.rewritten
        has_holder = self.other_nodes >= self._places.job.nodes  # outside its gang
        lent = lending.on_local_disks(self._places, lasting) if has_holder and self.saves.is_repeated else set()
        lent_if_full = lendable if self.other_nodes else lasting
        self.reusable = [entry for path, (stamp, entry) in self.known.items() if listing.get(path) == stamp]
        while True:
            try:
                return UncopiedFiles(self._make_room_for(changed, lent, lent_if_full), left_out)
            except OSError:
                largest = max(changed.keys() - lent_if_full, key=lambda path: changed[path].size, default=None)
                if not may_leave_out or largest is None or changed[largest].size < LARGE_BYTES:
                    raise
                left_out[largest] = NO_ROOM_HERE
                del changed[largest]

    def _make_room_for(self, listing: Listing, lent: set[bytes], lent_if_full: set[bytes]) -> set[bytes]:
        """Returns the files to lend."""
        staged = {path: copy.data_bytes() for path, copy in self.mirror.copies.items()}
        missing = (max(stamp.size - staged.get(path, 0), 0) for path, stamp in listing.items() if path not in lent)
        try:
            self.make_room(sum(missing))
        except OSError:
            if lent == lent_if_full:
                raise
            return self._make_room_for(listing, lent_if_full, lent_if_full)
        return lent

    def reject_largest(self, objects: Collection[str]) -> None:
        """Leaves the largest file with one of these contents out of later snapshots, because other nodes lack the
        space."""
        large = {path: version for path, version in self.known.copy().items() if version[1].size >= LARGE_BYTES}
        files = {path: stamp for path, (stamp, entry) in large.items() if entry.object in objects}
        if files := self.sizes.without_holes(files):
            self.rejected |= {max(files, key=lambda path: files[path].size)}

    def _forget_recalled(self) -> None:
        large = ((path, entry) for path, (_, entry) in self.known.items() if entry.size >= LARGE_BYTES)
        if gone := {path for path, entry in large if not self.store.has_object(entry.object, entry.size)}:
            self.known = {path: known for path, known in self.known.items() if path not in gone}

    def distrust(self, paths: Iterable[bytes]) -> None:
        """Has these files read again, even if their stamps are unchanged."""
        for path in self.known.keys() & paths:
            stamp, entry = self.known[path]
            self.known[path] = stamp._replace(ctime_ns=DISTRUSTED), entry

    def differing(self, paths: Iterable[bytes]) -> list[bytes]:
        """Reads these files, and returns those that are not as in the last snapshot."""
        known = self.known.keys() & paths
        return self._places.job.act(list[bytes], filter(self._has_other_content, known)) if known else []

    def outdated(self, listing: Listing) -> list[bytes]:
        """The files that only seem unchanged, as after a write through a memory map. `link` reads lent ones anyway."""
        same = {path: entry for path, (stamp, entry) in self.known.items() if listing.get(path) == stamp}
        given = self.given.given(listing) if self.given else ()
        return self.differing(
            path for path, entry in same.items() if entry.object not in self.store.loans and path not in given
        )

    def _has_other_content(self, path: bytes) -> bool:
        stamp, entry = self.known[path]
        if stamp.ctime_ns == DISTRUSTED:
            return True
        with suppress(OSError), open_quietly(self._places.locate(path)) as handle:
            digests = (digest for _, digest in read_chunks(handle))
            return any(now != before for now, before in zip_longest(digests, digests_of(entry.content)))
        return True

    def lend_known(self, roots: Collection[str], *, by_path: bool) -> bool:
        """Lets these trees rely on the job's files, in place of the store's copies. Returns whether there were any."""
        store, rewritten = self.store, self.saves.rewritten
        large = [
            known for path, known in self.known.copy().items() if known[1].size >= LARGE_BYTES and path not in rewritten
        ]
        copied = [(stamp, entry) for stamp, entry in large if store.content.size(entry.object)]
        return bool(copied) and self._places.job.act(lending.lend, self._places, store, copied, roots, by_path)

    def link(self, files: SnapshotContents) -> None:
        """Reads the files of a finished job. Those in its own folder are hard-linked and become read-only, unless they
        are few and small. The others are copied, or lent if they do not fit. Raises Changed for concurrent writes other
        than appends, OSError, and BadTree if there is no space for files that stay on the host anyway."""
        self._forget_recalled()
        self.mirror.discard()
        files.opened.callback(self.mirror.discard)
        if loans := self.store.loans:
            self.known = {path: known for path, known in self.known.items() if known[1].object not in loans}
        job, unknown, sources = self._places.job, self.unknown(files.listing), self.sources(files)
        is_small = _fits_in_memory(files, unknown)
        files.before_linking = self._before_linking.stamps(files.listing, will_link=not is_small)
        _raise_if_any(job.act(sources.read_links))
        written = (place for place in self._places.all if any(map(place.holds, unknown)))
        shared = [place for place in written if not self._places.is_private(place)]
        if is_small:
            others = job.act(list[bytes], filterfalse(partial(_read_into_memory, files, sources), unknown))
        else:
            link = partial(_stage_as_link, self._places, files, sources)
            others = [path for path in unknown if any(place.holds(path) for place in shared) or not link(path)]
        if others:
            self._copy_finished(files, sources, others, shared)
        self.collect(files)

    def _copy_finished(
        self, files: SnapshotContents, sources: Sources, others: list[bytes], shared: list[SnapshotPlace]
    ) -> None:
        job, copied = self._places.job, self.sizes.without_holes({path: files.listing[path] for path in others})
        try:
            lendable = lending.lendable(self._places, copied, self.store.loans, lambda path: not self.other_nodes)
            lent = self._make_room_for(copied, set(), lending.on_local_disks(self._places, lendable))
        except OSError as error:
            if shared:
                raise BadTree(f"they stay in {shared[0].path}, because {error}") from None
            raise
        if lent:
            self._protect_folder()
            _raise_if_any(job.act(sources.open_lent, lent))
        copier = MirrorCopier(self.mirror, sources)
        job.act(copier.copy_unpaused, [path for path in others if path not in lent], writes=self.mirror.folder.path())
        _raise_if_any(copier.changed)
        files.grown |= copier.grown

    def collect(self, files: SnapshotContents) -> None:
        """Finds the entries of the files that are known, staged, in the mirror or lent. Raises BadTree and Changed."""
        known = ((path, stamp) for path, stamp in files.listing.items() if self._is_known(path, stamp))
        files.entries |= {path: self.known[path][1] for path, _ in known}
        if files.lent:
            with ThreadPoolExecutor(THREADS, thread_name_prefix="hash") as pool:
                files.entries |= zip(files.lent, pool.map(partial(self._lend, files), files.lent), strict=True)
        if files.staged:
            self._hash(files, files.staging, {b"%d" % number: path for number, path in enumerate(files.staged)})
        copies = ((path, copy) for path, copy in self.mirror.copies.items() if path not in files.skipped)
        if mirrored := {os.fsencode(copy.location.name): path for path, copy in copies}:
            self._hash(files, self.mirror.folder.path(), mirrored)
        if absent := self.known.keys() - files.entries.keys():
            unreadable = self._places.job.act(
                list[bytes], (path for path in absent if self._is_unreadable(files, path))
            )
            files.earlier = {path: self.known[path] for path in unreadable}
        if self._places.job.spec.project:
            self._places.job.act(self._describe, files)

    def _hash(self, files: SnapshotContents, folder: Path, paths: Mapping[bytes, bytes]) -> None:
        """`paths` has those of the listing, by the names of their copies in the folder."""
        scanned = scan(folder, paths)
        files.sources |= scanned.files
        for entry in scanned.tree.entries:
            path = paths[entry.path]
            files.entries[path] = entry._replace(path=path, mode=stat.S_IFREG | (files.listing[path].mode & 0o777))
            if entry.size >= LARGE_BYTES and entry.object in self.store.loans:
                self.store.own(entry, scanned.files[entry.object])

    @cached_property
    def _volume(self) -> AttemptVolume:
        return AttemptVolume(self._places.job)

    def _describe(self, files: SnapshotContents) -> None:
        files.corrected = self._volume.corrections(self._places, files.listing)
        for path, stamp in files.corrected.items():
            if stamp.is_file and path in files.entries:
                files.entries[path] = files.entries[path]._replace(mode=stat.S_IFREG | (stamp.mode & 0o777))
        if self._places.is_whole_job:
            files.project = describe(self._places, files.listing | files.corrected, files.outside_links, self._volume)

    def _lend(self, files: SnapshotContents, path: bytes) -> Entry:
        stamp, handle = files.listing[path], files.lent[path]
        try:
            size, digests = lending.hash_lent(handle, lambda: self.is_aborted)
        except OSError as error:
            if error.errno not in DAMAGE or self._places.job.ended:
                raise
            # The next try copies it, or skips it.
            raise ChangedSinceListing(f"{user_path(path)} cannot be read", [path]) from None
        entry = Entry(path, stat.S_IFREG | (stamp.mode & 0o777), size, digests)
        if entry.size != stamp.size or not is_as_listed(handle, stamp, self._places.locate(path)):
            if os.fstat(handle).st_ino == stamp.inode:
                self.saves.note_rewritten(path)
            raise ChangedSinceListing(f"{user_path(path)} changed while it was read", [path])
        loan = lending.loan_of(self._places, entry, stamp, handle)
        if not (self.store.content.size(entry.object) or self.store.loans.add(loan, files.staging.name)):
            self.make_room(data_bytes(handle, entry.size))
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

    def _is_unreadable(self, files: SnapshotContents, path: bytes) -> bool:
        """Whether a file that was not read may still exist."""
        if path in files.listing:
            return files.listing[path].is_file
        try:
            os.lstat(self._places.locate(path))
        except OSError as error:
            return error.errno in (errno.EACCES, errno.EIO, errno.ESTALE)
        return False

    def keep(self, files: SnapshotContents, trees: Iterable[Tree]) -> None:
        """Raises Changed, BadPart and OSError."""
        contents = files.contents | files.sources
        try:
            self.store.add_whole([(tree, contents) for tree in trees], link=True)
        except Missing:
            self.known = {}
            raise ChangedSinceListing("an earlier snapshot is not on this node any more") from None
        stored = {path: entry for path, entry in files.entries.items() if entry.is_file and path in files.listing}
        self.known = {path: (files.listing[path], entry) for path, entry in stored.items()} | files.earlier


def _raise_if_any(changed: Collection[bytes]) -> None:
    if changed:
        raise ChangedSinceListing(f"{user_path(min(changed))} changed while it was read", changed)


# -- the files of a finished job, which need no copy -------------------------------------------------------------------


def _fits_in_memory(files: SnapshotContents, paths: Collection[bytes]) -> bool:
    """Reading a few small files costs less than creating a staging folder for their links."""
    return len(paths) <= MEMORY_FILES and sum(files.listing[path].size for path in paths) <= MEMORY_BYTES


def _read_into_memory(files: SnapshotContents, sources: Sources, path: bytes) -> bool:
    """Returns False if the file has changed since it was listed. Call it on the job's behalf."""
    listed = files.listing[path]
    with suppress(ChangedSinceListing), sources.opened(path) as source:
        if source is None:
            return True
        data = read_fully(source, listed.size, 0) if listed.size else b""
        if len(data) == listed.size and sources.is_as_listed(path, source):
            files.entries[path] = files.entry(path, data, listed.mode)
            return True
    return False


def _stage_as_link(places: SnapshotPlaces, files: SnapshotContents, sources: Sources, path: bytes) -> bool:
    """Hard-links a file into the staging folder, and returns whether that is possible.

    A file that has other hard links may be the user's own, which must stay writable. A restricted job could keep a file
    open, and change it in the store.
    """
    if places.job.is_restricted or len(sources.ctimes_of(files.listing[path].inode)) > 1:
        return False
    location = places.locate(path)
    try:
        if os.lstat(location).st_nlink > 1 or not os.access(location, os.R_OK):
            return False
        os.link(location, f"{files.staging}/{len(files.staged)}")
    except OSError:
        return False
    files.staged.append(path)
    return True


# -- the space that files take -----------------------------------------------------------------------------------------


class DataSizes:
    """Measures the space that files take, which is less than their lengths if they have holes. Each large file is
    measured once for each of its stamps."""

    def __init__(self, places: SnapshotPlaces) -> None:
        self._places = places
        self._measured: dict[bytes, tuple[Stamp, int]] = {}

    def without_holes(self, listing: Listing) -> Listing:
        """The listing, with the bytes of each file's data as its size."""
        large = {path: stamp for path, stamp in listing.items() if stamp.size >= LARGE_BYTES and stamp.is_file}
        if not large:
            return listing
        measured = self._measured
        if new := {path: stamp for path, stamp in large.items() if path not in measured or measured[path][0] != stamp}:
            measured = self._measured = measured | self._places.job.act(self._measure, new)
        return listing | {path: stamp._replace(size=measured[path][1]) for path, stamp in large.items()}

    def total(self, listing: Listing) -> int:
        return sum(stamp.size for stamp in self.without_holes(listing).values())

    def keep_only(self, listing: Listing) -> None:
        self._measured = {path: measured for path, measured in self._measured.items() if path in listing}

    def _measure(self, listing: Listing) -> dict[bytes, tuple[Stamp, int]]:
        """A file that cannot be opened will not be copied either."""
        measured = {path: (stamp, 0) for path, stamp in listing.items()}
        for path, stamp in listing.items():
            with suppress(OSError), open_quietly(self._places.locate(path)) as handle:
                measured[path] = stamp, data_bytes(handle, stamp.size)
        return measured
