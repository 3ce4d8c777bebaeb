"""Updates a follower's copy of a SQLite database in place, so that its open connections see the new rows. Blocks.

The changed pages are written into a copy that the follower only reads. One that it has changed, as by deleting the rows
that it has used, gets only the new rows. Call these methods on the job's behalf.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterator
from contextlib import ExitStack, suppress

from p2p.features.components.delivery.editions import EditionFile, FileChangeKind, VersionContent
from p2p.features.components.delivery.ledger import HALF_PATCHED, DeliveredFile, DeliveryLedger
from p2p.features.components.delivery.local_folder import LocalFolder, has_content, mtime_of, start_of
from p2p.features.components.delivery.plan import DeliveryPlan, Write
from p2p.features.components.sqlite import in_place, rows
from p2p.features.components.sqlite.committed import HEADER_BYTES, SIDE_SUFFIXES, Busy, is_database
from p2p.filestore.storing.store import Store
from p2p.job_folder.folder_scan import open_quietly
from p2p.transfer.content import digest_of, read_fully


def is_in_place(local: LocalFolder, plan: DeliveryPlan, name: bytes, store: Store) -> bool:
    """Whether this write of the plan is one for `DatabaseUpdate`. A snapshot does not say which files are databases."""
    write = plan.writes[name]
    old = write.old
    path = local.path(name)
    was_database = old is not None and old.version is not None and old.version.kind is FileChangeKind.DATABASE
    if write.version.kind is not FileChangeKind.DATABASE and not (was_database and plan.is_from_snapshot):
        return False
    if any(name + suffix in plan.writes for suffix in SIDE_SUFFIXES) or not (local.is_direct(path) and path.is_file()):
        return False
    own = start_of(path, HEADER_BYTES)
    new = VersionContent(write.version, store).read(0, HEADER_BYTES)
    return is_database(new) and (not own or (is_database(own) and _layout(own) == _layout(new)))


def exclude_writers(stack: ExitStack, local: LocalFolder, name: bytes) -> None:
    """Call it before a database is replaced. The journal of a transaction in the old file would count as the new
    file's, and SQLite would roll it back into that. Afterwards SQLite rejects writes to the old file. Raises Busy."""
    path = local.path(name)
    if local.is_direct(path) and is_database(start_of(path, HEADER_BYTES)):
        with suppress(FileNotFoundError, PermissionError):  # then the follower cannot write to it either
            in_place.reserve(stack, bytes(path))


def _layout(header: bytes) -> tuple[bytes, int]:
    """The page size and the text encoding, which no open connection can change."""
    return header[16:18], int.from_bytes(header[56:60]) or 1


class DatabaseUpdate:
    """The update of one database of a follower.

    The constructor does the slow work, while the follower still runs. Only `commit` needs the follower to be paused.
    """

    def __init__(self, local: LocalFolder, ledger: DeliveryLedger, name: bytes, write: Write, store: Store) -> None:
        self.name = name
        self._ledger = ledger
        self._path = local.path(name)
        self._old = write.old or DeliveredFile(write.source, None)
        self._new = DeliveredFile(write.source, write.version._replace(kind=FileChangeKind.DATABASE))
        self._content = VersionContent(write.version, store)
        self._mtime_ns = mtime_of(self._path)
        self.lacking_tables: list[str] = []
        self.adds_only_rows = self._is_changed()
        if self.adds_only_rows:  # the rows come from a whole second copy, which is kept
            self._staged = local.originals_folder / digest_of(bytes(self._path)).hex()
            self._stage(local.originals.pop(name, None) if self._staged.exists() else None)
            local.originals[name] = write.version
        else:
            self._staged = local.staged / secrets.token_hex(8)
            self._ranges = self._stage(self._old.version if self._path.stat().st_size else None)

    def _stage(self, old: EditionFile | None) -> list[tuple[int, int]]:
        """Writes what differs from the old version into a sparse file, and returns the offsets and lengths."""
        self._staged.parent.mkdir(parents=True, exist_ok=True)
        handle = os.open(self._staged, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
        ranges = []
        with os.fdopen(handle, "wb") as file:
            for offset, block in self._content.changed_blocks(old):
                file.seek(offset)
                file.write(block)
                ranges.append((offset, len(block)))
            file.truncate(self._content.version.size)
        return ranges

    def _is_changed(self) -> bool:
        """Choosing a journal mode changes only the header."""
        old = self._old
        if old.mtime_ns == HALF_PATCHED or not self._path.stat().st_size:
            return False
        if any(any(start_of(bytes(self._path) + suffix, 8)) for suffix in (b"-wal", b"-journal")):
            return True
        if old.mtime_ns == self._mtime_ns:
            return False
        return old.version is None or not has_content(self._path, old.version, HEADER_BYTES)

    def commit(self) -> None:
        """Raises Busy, and may then be called again."""
        new = self._add_rows() if self.adds_only_rows else self._patch()
        self._ledger.record({self.name: new})

    def _patch(self) -> DeliveredFile:
        with in_place.locked(bytes(self._path)) as database:
            if database.has_own_commits or mtime_of(self._path) != self._mtime_ns:
                raise Busy("the database has just been changed")
            self._ledger.record({self.name: self._old._replace(version=None, mtime_ns=HALF_PATCHED)})
            database.patch(self._content.version.size, self._changed_ranges())
            last_rows = rows.last_rows(bytes(self._path))
            return self._new._replace(mtime_ns=self._backdated(), last_rows=last_rows)

    def _backdated(self) -> int:
        """Gives the file a time that the follower's next write cannot have, even within the same clock tick."""
        at = mtime_of(self._path) - 1_000
        os.utime(self._path, ns=(at, at))
        return mtime_of(self._path)

    def _changed_ranges(self) -> Iterator[tuple[int, bytes]]:
        with open_quietly(bytes(self._staged)) as handle:
            for offset, length in self._ranges:
                yield offset, read_fully(handle, length, offset)

    def _add_rows(self) -> DeliveredFile:
        """A source that has resumed repeats rowids that the follower has had. Any other has deleted their rows."""
        before = self._old.last_rows
        self.lacking_tables = rows.add_rows(bytes(self._path), bytes(self._staged), before)
        now = rows.last_rows(bytes(self._staged))
        ahead = {table: last for table, last in before.items() if self._old.is_ahead and last > now.get(table, 0)}
        return self._new._replace(last_rows={**before, **now, **ahead}, is_ahead=bool(ahead))
