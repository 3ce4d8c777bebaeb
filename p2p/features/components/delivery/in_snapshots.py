"""Makes the folders that an attempt follows a part of its snapshots, so that they match its checkpoint. Blocks.

A snapshot has each folder's ledger and files. It only refers to the pieces of delivered files, which the store has
already. Large closed files, uploaded ones and the oldest of very many are left out, and are delivered again.

The entry ``index`` is the msgpack array ``[1, {folder: [serials, rows, files, left_out]}]``. Every other is a piece.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator, Mapping, Set
from contextlib import ExitStack, contextmanager, suppress
from heapq import nlargest
from typing import Any

import msgpack

from p2p.features.components.delivery import cutting
from p2p.features.components.delivery.cutting import Cutter, LastCut
from p2p.features.components.delivery.editions import EditionFile, FileChangeKind, FilePiece, VersionContent
from p2p.features.components.delivery.followed_folder import FollowedFolder
from p2p.features.components.delivery.ledger import (
    CORRUPT,
    HALF_PATCHED,
    DeliveredFile,
    unpacked_rows,
    unpacked_serials,
)
from p2p.features.components.delivery.local_folder import has_content, mtime_of
from p2p.features.components.delivery.volumes import unpack
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.store import Store
from p2p.job_folder import job_moves
from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.runner.confinement.behalf import by_node
from p2p.snapshots.instant import outlast_tick
from p2p.snapshots.listing.places import RECEIVED
from p2p.snapshots.received import ReceivedPieces
from p2p.snapshots.storing.files import ChangedSinceListing, SnapshotContents
from p2p.snapshots.storing.mirror import is_as_listed
from p2p.snapshots.writers import JobWriters
from p2p.transfer.durable import delete
from p2p.transfer.tree import BadTree, Entry, shown
from p2p.worker.attempt.local_job import LocalJob

FORMAT = 1
INDEX = b"index"
MOST_PIECES = 20_000  # of the delivered files that their sources still have
MOST_ENDS = 100  # of appended files


class ReceivedFolders(ReceivedPieces):
    def __init__(
        self,
        job: LocalJob,
        folders: Mapping[str, FollowedFolder],
        store: Store,
        make_room: Callable[[int], None],
        writers: JobWriters,
    ) -> None:
        self._job = job
        self.folders = folders
        self._store = store
        self._make_room = make_room
        self._states = {path: _State(folder, store, writers) for path, folder in folders.items()}

    def has_consumed(self) -> bool:
        return any(self._job.act(state.has_consumed) for state in self._states.values())

    def finish_delivery(self) -> None:
        for folder in self.folders.values():
            with folder.changing:
                pass

    def prepare(self, scratch: SnapshotContents) -> None:
        with self.reading(scratch):
            pass

    @contextmanager
    def reading(self, scratch: SnapshotContents) -> Iterator[None]:
        """Deliveries wait meanwhile."""
        with ExitStack() as locks:
            for folder in self.folders.values():
                self._job.act(folder.catch_up)
            for folder in self.folders.values():
                locks.enter_context(folder.changing)
            cutter = self._cutter(scratch)
            for state in self._states.values():
                self._job.act(state.look, cutter)
            yield

    def _cutter(self, scratch: SnapshotContents) -> Cutter:
        return Cutter(self._store, scratch, self._make_room)

    def changed(self) -> set[bytes]:
        names = ((path, name) for path, state in self._states.items() for name in self._job.act(state.changed))
        return {RECEIVED + os.fsencode(path) + b"/" + name for path, name in names}

    def add_to(self, files: SnapshotContents, scratch: SnapshotContents) -> None:
        cutter = self._cutter(scratch)
        index = {}
        pieces = set[FilePiece]()
        for path, state in self._states.items():
            index[path] = state.packed()
            pieces.update(piece for piece in state.pieces() if piece.size)
        entries = [piece.entry(b"%d" % number) for number, piece in enumerate(sorted(pieces))]
        files.received = [*entries, cutter.stage(msgpack.packb([FORMAT, index])).entry(INDEX)]
        files.sources |= scratch.sources

    def note_stored(self) -> None:
        for state in self._states.values():
            state.note_stored()

    def restore(self, entries: Mapping[bytes, Entry]) -> None:
        self._restore(entries, {})

    def take_over(self, entries: Mapping[bytes, Entry], edited: Mapping[str, Set[bytes]]) -> None:
        self._restore(entries, edited)
        for folder in self.folders.values():  # the sources count their attempts from 1 again
            serials = {name: serial._replace(attempt=0) for name, serial in folder.ledger.serials.items()}
            if serials:
                self._job.act(folder.ledger.record, {}, serials)

    def _restore(self, entries: Mapping[bytes, Entry], edited: Mapping[str, Set[bytes]]) -> None:
        if INDEX not in entries:  # the snapshot has no followed folders
            return
        pieces = {FilePiece(entry.size, entry.content) for entry in entries.values() if entry.is_file}
        try:
            number, index = unpack(entries[INDEX], self._store)
            if number != FORMAT:
                raise BadTree(f"it has format {number}")
            for path in self._states.keys() & index.keys():
                self._job.act(self._states[path].restore, index[path], pieces, edited.get(path, set()))
        except CORRUPT as error:
            raise BadTree(f"the followed folders in the snapshot cannot be read: {error}") from None


class _State:
    """One folder at the instant of a snapshot. Call the methods that use the folder on the job's behalf."""

    def __init__(self, folder: FollowedFolder, store: Store, writers: JobWriters) -> None:
        self._folder = folder
        self._writers = writers
        self._local = folder.local
        self._store = store
        self._serials: Mapping[str, Any] = {}
        self._rows: dict[bytes, DeliveredFile] = {}
        self._delivered: dict[bytes, Stamp] = {}  # the files that are there as they were delivered
        self._stored: Collection[bytes] = ()  # those of the last snapshot
        self._cuts: dict[bytes, LastCut] = {}  # the files that had to be read
        self._listing: dict[bytes, Stamp] | None = None  # that was read; None for a shared folder
        self._mapped: Collection[bytes] = ()  # those of its files whose stamps prove nothing
        self._torn: set[bytes] = set()  # those that changed while they were read
        self.files: dict[bytes, EditionFile] = {}

    def has_consumed(self) -> bool:
        """A file that arrived after the last snapshot cannot be in the job's checkpoint, so it does not count."""
        rows = self._folder.ledger.rows
        with suppress(OSError):
            return any((row := rows.get(name)) and not self._is_untouched(name, row) for name in self._stored)
        return False

    def _is_untouched(self, name: bytes, row: DeliveredFile) -> bool:
        log = self._local.path(name + b"-wal")
        has_own_rows = bool(row.last_rows) and log.exists() and log.stat().st_size > 0
        return self._local.is_unchanged(name, row) and not has_own_rows

    def note_stored(self) -> None:
        self._stored = list(self._delivered)

    # -- taking a snapshot ---------------------------------------------------------------------------------------------

    def look(self, cutter: Cutter) -> None:
        """Also reads the files that no source has as they are. A folder that others share keeps changing, so only
        its ledger and its list of files are taken."""
        ledger = self._folder.ledger
        if not ledger.exists:
            ledger.refresh()
        self._serials = dict(ledger.serials)
        self._rows = dict(ledger.rows)
        listing = self._list()
        self._delivered = {name: stamp for name, stamp in listing.items() if self._is_delivered(name, listing)}
        self.files = {}
        self._listing = None if self._is_shared() else listing
        if self._listing is not None:
            self._read_own(listing, cutter)

    def changed(self) -> set[bytes]:
        """The files that are no longer as `look` has found them."""
        if (before := self._listing) is None:
            return set()
        now = self._list()
        changed = {name for name in before.keys() | now.keys() if before.get(name) != now.get(name)}
        for name in self.files.keys() & self._mapped:
            if not has_content(self._local.path(name), self.files[name]):
                changed.add(name)
        return changed | self._torn

    def _read_own(self, listing: Mapping[bytes, Stamp], cutter: Cutter) -> None:
        """The checkpoint matters more than a file that the job has created here and that cannot be copied."""
        own = {name: stamp for name, stamp in listing.items() if name not in self._delivered or self._may_differ(name)}
        if any(name not in self._cuts or self._cuts[name].stamp != stamp for name, stamp in own.items()):
            outlast_tick(own)
        were_mapped = self._mapped
        self._mapped = self._find_mapped(own)
        reusable = (self._cuts.keys() & own.keys()).difference(were_mapped, self._mapped)
        self._cuts = {name: self._cuts[name] for name in reusable}
        self._torn = set()
        unprotected = set()
        for name, stamp in own.items():
            try:
                self.files[name] = self._read(name, stamp, cutter)
            except ChangedSinceListing:
                self._torn.add(name)
            except OSError:
                if name.removesuffix(b"-wal") in self._rows:
                    raise
                unprotected.add(shown(name))
        self._local.unprotected = unprotected

    def _find_mapped(self, own: Mapping[bytes, Stamp]) -> list[bytes]:
        """A delivered file is as its ledger says until the job's first write, which changes its time."""
        top = RECEIVED + os.fsencode(self._local.name) + b"/"
        written = {top + name: stamp for name, stamp in own.items() if name not in self._delivered}
        return [path.removeprefix(top) for path in by_node(self._writers.mapped_files, written)] if written else []

    def _may_differ(self, name: bytes) -> bool:
        """Whether a delivered file may have content that its source lacks, or lack lines that were consumed."""
        row = self._rows[name]
        if row.version is None:
            return False
        return self._has_lines(name) or bool(row.is_ahead) or self._delivered[name].size < row.version.size

    def _has_lines(self, name: bytes) -> bool:
        version = self._rows[name].version if name in self._rows else None
        return version is not None and version.kind is FileChangeKind.LINES

    def _list(self) -> dict[bytes, Stamp]:
        if not self._local.is_direct(self._local.top):
            return {}
        files = self._local.files()
        if self._local.is_private:
            return files
        return {name: stamp for name, stamp in files.items() if name.removesuffix(b"-wal") in self._rows}

    def _is_delivered(self, name: bytes, listing: Mapping[bytes, Stamp]) -> bool:
        row = self._rows.get(name)
        if row is None:
            return False
        if row.version is None:
            return row.mtime_ns == HALF_PATCHED
        return row.mtime_ns == listing[name].mtime_ns and not (row.last_rows and name + b"-wal" in listing)

    def _read(self, name: bytes, stamp: Stamp, cutter: Cutter) -> EditionFile:
        """The version has the file's own time. Raises Changed."""
        path = self._local.path(name)
        grows = self._has_lines(name) and name in self._delivered
        previous = self._cuts.get(name)
        if previous is not None and not by_node(cutter.has, previous.version):
            previous = None
        if previous is not None and previous.stamp == stamp:
            return previous.version
        with suppress(FileNotFoundError, NotADirectoryError):
            if stamp.is_link:
                return EditionFile((FilePiece(0, bytes(path.readlink())),), stamp.mode, stamp.mtime_ns)
            with open_quietly(bytes(path)) as handle:
                extended = previous.version if grows and previous and cutting.extends(handle, stamp, previous) else None
                pieces = cutter.file(handle, stamp.size, extended, grows=grows)
                if is_as_listed(handle, stamp, bytes(path)):
                    self._cuts[name] = LastCut(stamp, EditionFile(pieces, stamp.mode, stamp.mtime_ns))
                    return self._cuts[name].version
        raise ChangedSinceListing

    def packed(self) -> list[Any]:
        """Adds the other delivered files. It reads only the store."""
        referable = {}
        for name in self._delivered.keys() - self.files.keys():
            source, version, mtime_ns, *_ = self._rows[name]
            is_small = version is not None and version.pieces[0].size < LARGE_BYTES
            if source and version is not None and is_small and version.size == self._delivered[name].size:
                referable[name] = version._replace(saved_ns=mtime_ns)
        self._refer_to(referable)
        return [self._serials, self._rows, self.files, sorted(self._delivered.keys() - self.files.keys())]

    def pieces(self) -> Iterator[FilePiece]:
        """Those of the files, and the newest consumed lines, with which `lines` compares those of a resumed source."""
        for version in self.files.values():
            yield from version.pieces
        versions = [row.version for name, row in self._rows.items() if row.version and self._has_lines(name)]
        for version in nlargest(MOST_ENDS, versions, key=lambda version: version.saved_ns):
            start = version.size - LARGE_BYTES
            for offset, piece in version.by_offset().items():
                if offset >= start and self._store.has_object(piece.object, piece.size):
                    yield piece

    def _refer_to(self, versions: Mapping[bytes, EditionFile]) -> None:
        room = MOST_PIECES
        for name, version in sorted(versions.items(), key=lambda item: -item[1].saved_ns):
            if len(version.pieces) <= room and version.is_in(self._store):
                self.files[name] = version
                room -= len(version.pieces)

    # -- restoring -----------------------------------------------------------------------------------------------------

    def restore(self, packed: Any, pieces: Collection[FilePiece], edited: Set[bytes]) -> None:
        """The next editions then bring what the snapshot has left out, and everything that is newer."""
        serials, packed_rows, packed_files, left_out = packed
        rows = {name: row for name, row in unpacked_rows(packed_rows).items() if row is not None}
        files = {name: EditionFile.unpacked(packed_files[name]) for name in unpacked_rows(dict.fromkeys(packed_files))}
        left_out = set(left_out) - edited
        for name in edited:
            rows.pop(name, None)
            files.pop(name, None)
        if any(piece.size and piece not in pieces for version in files.values() for piece in version.pieces):
            raise BadTree("a file is not part of it")
        folder, ledger = self._folder, self._folder.ledger
        folder.prepare()
        with suppress(BlockingIOError), folder.locked():
            if self._is_shared():
                return
            present = self._clear(left_out | edited)
            for name in left_out:
                if name in present and rows[name].source:
                    present[name] = present[name]._replace(source=rows[name].source, is_ahead=False)
                rows[name] = DeliveredFile(rows[name].source, None)
            for name, version in sorted(files.items(), key=lambda item: item[1].saved_ns):
                mtime_ns = self._write(name, version)
                if name in rows and rows[name].mtime_ns == version.saved_ns:
                    rows[name] = rows[name]._replace(mtime_ns=mtime_ns)
            ledger.rows = rows | present
            # An edition that was delivered before must count as new.
            ledger.serials = {name: serial._replace(number=-1) for name, serial in unpacked_serials(serials).items()}
            ledger.rewrite()
            self._stored = [name for name, row in ledger.rows.items() if self._is_untouched(name, row)]

    def _is_shared(self) -> bool:
        """Whether other copies, or the source, may be using the same directory of the host. It is then a shared
        folder, which no snapshot turns back."""
        if self._local.is_private:
            return False
        job = self._folder.job
        assert job.spec.component is not None
        source = job.spec.component["ids"][job.spec.component["follow"][self._local.name]]
        has_source = any(mark.name.partition(".")[0] == source for mark in self._local.state.glob("*"))
        return has_source or (self._folder.ledger.exists and bool(job.spec.array or job.nodes > 1))

    def _clear(self, left_out: Collection[bytes]) -> dict[bytes, DeliveredFile]:
        """Removes the files that were uploaded or delivered, unless they can serve again. Returns the rows of those."""
        present = {}
        for name, row in self._folder.ledger.rows.items():
            if not self._local.is_unchanged(name, row):
                continue
            if name in left_out:
                present[name] = row
            else:
                self._local.remove(name)
        return present

    def _write(self, name: bytes, version: EditionFile) -> int:
        """Returns the file's time, which the file system may have rounded."""
        path = self._local.path(name)
        if not self._local.is_direct(path.parent):
            raise BadTree(f"{shown(name)} is below a link")
        path.parent.mkdir(parents=True, exist_ok=True)
        draft = self._local.state / "restored"
        delete(draft)
        VersionContent(version, self._store).write(draft, self._local.permissions)
        os.utime(draft, ns=(version.saved_ns, version.saved_ns), follow_symlinks=False)
        if mtime_of(path):
            self._local.move_aside(path)
        job_moves.rename(draft, path)
        return mtime_of(path)
