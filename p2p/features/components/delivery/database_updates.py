"""Updates a follower's copy of a SQLite database in place, so that its open connections see the new rows. Blocks.

The changed pages are written into a copy that the follower only reads. One that it has changed, as by deleting the rows
that it has used, gets only the new rows. Call these methods on the job's behalf.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterator
from pathlib import Path

from p2p.features.components.delivery.editions import Content, Kind
from p2p.features.components.delivery.ledger import Ledger, Row
from p2p.features.components.delivery.local_folder import LocalFolder, has_content, mtime_of
from p2p.features.components.delivery.plan import Plan, Write
from p2p.features.components.sqlite import in_place, rows
from p2p.features.components.sqlite.committed import HEADER_BYTES, SIDE_SUFFIXES, Busy, is_database
from p2p.filestore.store import Store
from p2p.transfer.content import read_start

HALF_PATCHED = -1  # in place of a row's time


def is_in_place(local: LocalFolder, plan: Plan, name: bytes, store: Store) -> bool:
    """Whether this write of the plan is one for `DatabaseUpdate`. A snapshot does not say which files are databases."""
    write = plan.writes[name]
    old = write.old
    path = local.path(name)
    was_database = old is not None and old.version is not None and old.version.kind is Kind.DATABASE
    if write.version.kind is not Kind.DATABASE and not (was_database and plan.is_from_snapshot):
        return False
    if any(name + suffix in plan.writes for suffix in SIDE_SUFFIXES) or not (local.is_direct(path) and path.is_file()):
        return False
    own = read_start(path, HEADER_BYTES)
    new = Content(write.version, store).read(0, HEADER_BYTES)
    return is_database(new) and (not own or (is_database(own) and _layout(own) == _layout(new)))


def _layout(header: bytes) -> tuple[bytes, int]:
    """The page size and the text encoding, which no open connection can change."""
    return header[16:18], int.from_bytes(header[56:60]) or 1


class DatabaseUpdate:
    """Creating it does the slow work, for which the follower need not be paused."""

    def __init__(self, local: LocalFolder, ledger: Ledger, name: bytes, write: Write, store: Store) -> None:
        self.name = name
        self._ledger = ledger
        self._path = local.path(name)
        self._old = write.old or Row(write.source, None)
        self._new = Row(write.source, write.version._replace(kind=Kind.DATABASE))
        self._content = Content(write.version, store)
        self._mtime_ns = mtime_of(self._path)
        self._staged: Path | None = None
        self.lacking_tables: list[str] = []
        self.has_lost_rows = False
        if self._is_changed():
            local.staged.mkdir(exist_ok=True)
            self._staged = local.staged / secrets.token_hex(8)
            self._content.write(self._staged, local.permissions)

    @property
    def adds_only_rows(self) -> bool:
        return self._staged is not None

    def _is_changed(self) -> bool:
        """Choosing a journal mode changes only the header."""
        old = self._old
        if old.mtime_ns == HALF_PATCHED or not self._path.stat().st_size:
            return False
        if any(any(read_start(bytes(self._path) + suffix, 8)) for suffix in (b"-wal", b"-journal")):
            return True
        if old.mtime_ns == self._mtime_ns:
            return False
        return old.version is None or not has_content(self._path, old.version, HEADER_BYTES)

    def commit(self) -> None:
        """Raises Busy, and may then be called again."""
        new = self._patch() if self._staged is None else self._add_rows(self._staged)
        self._ledger.record({self.name: new})

    def _patch(self) -> Row:
        with in_place.locked(bytes(self._path)) as database:
            if database.has_own_commits or mtime_of(self._path) != self._mtime_ns:
                raise Busy("the database has just been changed")
            self._ledger.record({self.name: self._old._replace(version=None, mtime_ns=HALF_PATCHED)})
            database.patch(self._content.version.size, self._changed_ranges())
            last_rows = rows.last_rows(bytes(self._path))
            self._note_lost_rows(last_rows)
            return self._new._replace(mtime_ns=self._backdated(), last_rows=last_rows)

    def _backdated(self) -> int:
        """Gives the file a time that the follower's next write cannot have, even within the same clock tick."""
        at = mtime_of(self._path) - 1_000
        os.utime(self._path, ns=(at, at))
        return mtime_of(self._path)

    def _changed_ranges(self) -> Iterator[tuple[int, bytes]]:
        old = self._old.version
        has = old.by_offset() if old is not None and self._path.stat().st_size else {}
        for start, piece in self._content.version.by_offset().items():
            if not start or has.get(start) != piece:
                offset = start
                for block in self._content.blocks(start, start + piece.size):
                    yield offset, block
                    offset += len(block)

    def _add_rows(self, newer: Path) -> Row:
        before = self._old.last_rows
        self.lacking_tables = rows.add_rows(bytes(self._path), bytes(newer), before)
        now = rows.last_rows(bytes(newer))
        self._note_lost_rows(now)
        last_rows = {table: max(before.get(table, 0), now.get(table, 0)) for table in {*before, *now}}
        return self._new._replace(last_rows=last_rows)

    def _note_lost_rows(self, now: dict[str, int]) -> None:
        old = self._old
        self.has_lost_rows = old.is_ahead and any(now.get(table, 0) < last for table, last in old.last_rows.items())
