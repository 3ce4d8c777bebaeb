"""Copies the files of a listing into the node's store, exactly as they were listed.

Only changed files are read. They are staged first, so that a job that is paused for the copy does not wait for hashing.
Large files are lent instead (`lending`) if the program is seen to leave its saves alone, or if a copy does not fit.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from itertools import zip_longest

from p2p.filestore.loans import LARGE_BYTES
from p2p.filestore.store import Missing, Store
from p2p.system import disk_space
from p2p.transfer.content import digests_of, read_chunks
from p2p.transfer.durable import delete
from p2p.transfer.sending.scan import THREADS, scan
from p2p.transfer.tree import BadTree, Entry, Tree
from p2p.worker.folders import job_folders
from p2p.worker.folders.folder_scan import Stamp, open_quietly
from p2p.worker.snapshots.growth import Mark
from p2p.worker.snapshots.places import Listing, Place, Places, user_path
from p2p.worker.snapshots.project_manifest import describe
from p2p.worker.snapshots.storing import lending
from p2p.worker.snapshots.storing.files import Changed, Files, StagingFolder
from p2p.worker.snapshots.storing.saves import Saves
from p2p.worker.snapshots.storing.staging import Plan, Staging, is_as_listed
from p2p.worker.snapshots.volume import Volume

STAGING = "staging"  # in the store's folder
DISTRUSTED = -1  # in place of a ctime, so that no listing matches the stamp


class Capture:
    """The captures of one attempt. `make_room` raises OSError if the store lacks the space. The caller sets
    `other_nodes`: how many there are that could keep a snapshot."""

    def __init__(
        self, places: Places, store: Store, make_room: Callable[[int], None], saves: Saves | None = None
    ) -> None:
        self._places, self.store, self.make_room = places, store, make_room
        self.known: dict[bytes, tuple[Stamp, Entry]] = {}  # files whose content is in the store
        self.reusable: Iterable[Entry] = ()  # those of them that the next snapshot will have too
        self.saves = saves or Saves(places.job.protection.note_save)
        self._in_place: set[bytes] = set()  # files whose old part has changed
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
        """Within it, call `copy` or `link`, and then `keep` for each tree."""
        files = Files(listing, StagingFolder(f"{self.store.folder}/{STAGING}"), self._places.job.seen_paths)
        try:
            yield files
        except OSError as error:
            if error.errno == errno.EDQUOT:
                disk_space.check_quota()
            raise
        finally:
            files.opened.close()
            if (staging := files.folder.created) is not None:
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
        lent = lending.on_local_disks(self._places, lasting) if has_keeper and self.saves.is_repeated else set()
        self.reusable = unchanged.values()
        return self._make_room_for(changed, lent, lendable if self.other_nodes else lasting)

    def _make_room_for(self, listing: Listing, lent: set[bytes], lent_if_full: set[bytes]) -> set[bytes]:
        """Returns the files to lend."""
        try:
            self.make_room(sum(stamp.size for path, stamp in listing.items() if path not in lent))
        except OSError:
            if lent == lent_if_full:
                raise
            return self._make_room_for(listing, lent_if_full, lent_if_full)
        return lent

    def _forget_recalled(self) -> None:
        large = ((path, entry) for path, (_, entry) in self.known.items() if entry.size >= LARGE_BYTES)
        if gone := {path for path, entry in large if not self.store.has_object(entry.object, entry.size)}:
            self.known = {path: one for path, one in self.known.items() if path not in gone}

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
        return self.differing(path for path, entry in same.items() if entry.object not in self.store.loans)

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
        large = [one for path, one in self.known.copy().items() if one[1].size >= LARGE_BYTES and path not in rewritten]
        copied = [(stamp, entry) for stamp, entry in large if store.content.size(entry.object)]
        return bool(copied) and self._places.job.act(lending.lend, self._places, store, copied, roots, by_path)

    def copy(self, files: Files, plan: Plan, resume: Callable[[], None] = lambda: None) -> None:
        """Reads the files of a running job. Calls `resume` as soon as a paused job can continue. Raises Changed,
        BadTree and OSError."""
        job, unknown = self._places.job, self._unknown(files)
        staging = Staging(self._places, files, unknown, plan.growing, lambda: self.is_aborted)
        lent = {path for path in unknown if path in plan.lent and files.listing[path].size >= LARGE_BYTES}
        previous = {path: self.known[path][1] for path in plan.extended if self._may_extend(path, files.listing[path])}
        if lent:
            job.act(staging.open_lent, lent)
        copied = [path for path in unknown if path not in lent]
        job.act(staging.copy_urgent, copied, plan.urgent, previous, writes=staging.folder)
        resume()
        job.act(staging.copy_rest, writes=staging.folder)
        self._read(files)
        if changed := staging.changed_in_place():
            self._in_place.update(changed)
            raise Changed(f"{user_path(changed[0])} changed while it was read")

    def _may_extend(self, path: bytes, now: Stamp) -> bool:
        if path not in self.known or path in self._in_place:
            return False
        stamp, entry = self.known[path]
        return stamp.inode == now.inode and entry.size < now.size

    def link(self, files: Files, logs: Mapping[bytes, Mark]) -> None:
        """Reads the files of a finished job. Those in its own folder are hard-linked and become read-only, unless they
        are few and small. The others are copied, or lent if they do not fit. Raises Changed for a concurrent write
        other than an append to a log, OSError, and BadTree if there is no space for files that stay on the host
        anyway."""
        self._forget_recalled()
        if loans := self.store.loans:
            self.known = {path: one for path, one in self.known.items() if one[1].object not in loans}
        unknown = self._unknown(files)
        staging = Staging(self._places, files, unknown, logs, lambda: self.is_aborted)
        self._places.job.act(staging.read_links)
        written = (place for place in self._places.all if any(map(place.holds, unknown)))
        shared = [place for place in written if not self._places.is_private(place)]
        others = [path for path in unknown if any(place.holds(path) for place in shared) or not staging.link(path)]
        if others:
            self._copy_finished(files, staging, others, shared)
        self._read(files)

    def _copy_finished(self, files: Files, staging: Staging, others: list[bytes], shared: list[Place]) -> None:
        copied = {path: files.listing[path] for path in others}
        try:
            lendable = lending.lendable(self._places, copied, self.store.loans, lambda path: not self.other_nodes)
            lent = self._make_room_for(copied, set(), lending.on_local_disks(self._places, lendable))
        except OSError as error:
            if shared:
                raise BadTree(f"they stay in {shared[0].path}, because {error}") from None
            raise
        if lent:
            job_folders.protect(self._places.folder)
            self._places.job.act(staging.open_lent, lent)
        self._places.job.act(staging.copy_all, [path for path in others if path not in lent], writes=staging.folder)

    def _read(self, files: Files) -> None:
        """Hashes what is staged or lent. Raises BadTree and Changed."""
        if files.lent:
            with ThreadPoolExecutor(THREADS, thread_name_prefix="hash") as pool:
                files.entries |= zip(files.lent, pool.map(partial(self._lend, files), files.lent), strict=True)
        if files.staged:
            self._hash_staged(files)
        if absent := self.known.keys() - files.entries.keys():
            unreadable = self._places.job.act(
                list[bytes], (path for path in absent if self._is_unreadable(files, path))
            )
            files.earlier = {path: self.known[path] for path in unreadable}
        if self._places.job.spec.project:
            self._places.job.act(self._describe, files)

    def _hash_staged(self, files: Files) -> None:
        scanned = scan(files.staging)
        files.sources |= scanned.files
        for entry in scanned.tree.entries:
            path = files.staged[int(entry.path)]
            files.entries[path] = entry._replace(path=path, mode=stat.S_IFREG | (files.listing[path].mode & 0o777))
            if entry.size >= LARGE_BYTES and entry.object in self.store.loans:
                self.store.own(entry, scanned.files[entry.object])

    @cached_property
    def _volume(self) -> Volume:
        return Volume(self._places.job)

    def _describe(self, files: Files) -> None:
        files.corrected = self._volume.corrections(self._places, files.listing)
        for path, stamp in files.corrected.items():
            if stamp.is_file and path in files.entries:
                files.entries[path] = files.entries[path]._replace(mode=stat.S_IFREG | (stamp.mode & 0o777))
        if self._places.is_whole_job:
            files.project = describe(self._places, files.listing | files.corrected, files.outside_links, self._volume)

    def _lend(self, files: Files, path: bytes) -> Entry:
        stamp, handle = files.listing[path], files.lent[path]
        size, digests = lending.hash_lent(handle, lambda: self.is_aborted)
        entry = Entry(path, stat.S_IFREG | (stamp.mode & 0o777), size, digests)
        if entry.size != stamp.size or not is_as_listed(handle, stamp, self._places.locate(path)):
            if os.fstat(handle).st_ino == stamp.inode:
                self.saves.note_rewritten(path)
            raise Changed(f"{user_path(path)} changed while it was read")
        loan = lending.loan_of(self._places, entry, stamp, handle)
        if not (self.store.content.size(entry.object) or self.store.loans.add(loan, files.staging.name)):
            self.make_room(entry.size)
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

    def keep(self, files: Files, trees: Iterable[Tree]) -> None:
        """Raises Changed, BadPart and OSError."""
        contents = files.contents | files.sources
        try:
            self.store.add_whole([(tree, contents) for tree in trees], link=True)
        except Missing:
            self.known = {}
            raise Changed("an earlier snapshot is not on this node any more") from None
        stored = {path: entry for path, entry in files.entries.items() if entry.is_file and path in files.listing}
        self.known = {path: (files.listing[path], entry) for path, entry in stored.items()} | files.earlier
