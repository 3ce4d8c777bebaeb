"""Records what has been delivered into a followed folder, so that consumed files do not return. Blocks.

The file ``deliveries`` is a sequence of msgpack records, ``[serials, rows, intent]``, each of which updates the earlier
ones. The job controls it, so call these methods on its behalf.
"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

from coordination.leader.components.following import Serial
from coordination.migrations import ledger as old_ledger
from p2p.features.components.delivery.editions import EditionFile, FilePiece
from p2p.job_folder.folder_scan import read_manifest
from p2p.job_folder.small_files import opened, write_new
from p2p.transfer.tree import MAX_BYTES, check_entry

SLACK_BYTES = 1 << 20  # the file is compacted when it has doubled, and has grown by this much
DELETED_SECONDS = 3600  # a source may resume from a snapshot that still has a file which it had deleted
CORRUPT = (ValueError, TypeError, AttributeError, msgpack.UnpackException)


class DeliveredFile(NamedTuple):
    """The ledger's record of one delivered file.

    `source` is empty for a file that came with the job's upload. `version` is None if the file must be delivered again.
    """

    source: str
    version: EditionFile | None
    mtime_ns: int = 0  # that the delivery gave the file; 0 if the follower writes to it too, or `HALF_PATCHED`
    is_ahead: int = False  # its source may have gone back to a state without this version; `LOST` if it has
    deleted_at: int = 0  # unix seconds, if its source has deleted it after the follower had consumed it
    last_rows: Mapping[str, int] = {}  # of a database, by table

    @classmethod
    def unpacked(cls, fields: Sequence[Any]) -> DeliveredFile:
        source, packed, mtime_ns, is_ahead, deleted_at, last_rows = fields
        version = None if packed is None else EditionFile.unpacked(packed)
        return cls(str(source), version, int(mtime_ns), int(is_ahead), int(deleted_at), dict(last_rows))


DELETED_UPLOAD = DeliveredFile("", None, deleted_at=1 << 52)  # never expires
HALF_PATCHED = -1
LOST = 2
Rows = Mapping[bytes, DeliveredFile | None]  # None removes a row


class DeliveryLedger:
    """The deliveries into one folder.

    `rows` has the delivered files by name, and `serials` the newest delivered edition of each source. `intent`
    describes a delivery that is in progress, and only `file_updates` interprets it.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / "deliveries"
        self.serials: dict[str, Serial] = {}
        self.rows: dict[bytes, DeliveredFile] = {}
        self.intent: Any = None
        self._name = b""  # the file's first record, which is new after each compaction
        self._length = 0  # of the records that have been read
        self._compact_length = 0

    @property
    def exists(self) -> bool:
        return bool(self._length)

    def refresh(self) -> None:
        """Reads what other followers in the same directory, or this node before its restart, have recorded."""
        with opened(self._path) as handle:
            if handle is not None:
                self._read(handle)
                return
        if self.exists or self._migrate():
            self.rewrite()

    def _read(self, handle: int) -> None:
        if not self._name or os.pread(handle, len(self._name), 0) != self._name:
            self._name = os.pread(handle, len(_new_name()), 0)
            self.serials, self.rows, self.intent = {}, {}, None
            self._length = len(self._name)
        with os.fdopen(handle, "rb", closefd=False) as file, suppress(*CORRUPT):  # a crash cuts off the last record
            start = file.seek(self._length)
            records = msgpack.Unpacker(file, use_list=False, max_buffer_size=4 * MAX_BYTES)
            for serials, rows, intent in records:
                self._update(unpacked_serials(serials), unpacked_rows(rows), intent)
                self._length = start + records.tell()

    def _migrate(self) -> bool:
        with suppress(*CORRUPT):
            serials, rows = old_ledger.upgraded(read_manifest(self._path.with_name(old_ledger.FILE), MAX_BYTES))
            self._update(unpacked_serials(serials), unpacked_rows(rows), None)
            return True
        return False

    def _update(self, serials: Mapping[str, Serial], rows: Rows, intent: Any) -> None:
        self.serials.update(serials)
        self.intent = intent
        for name, row in rows.items():
            if row is None:
                self.rows.pop(name, None)
            else:
                self.rows[name] = row

    def record(self, rows: Rows, serials: Mapping[str, Serial] | None = None, intent: Any = None) -> None:
        if not self.exists:
            self.rewrite()
        packed = msgpack.packb([serials or {}, rows, intent])
        with os.fdopen(os.open(self._path, os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "wb") as file:
            file.truncate(file.seek(self._length))
            file.write(packed)
        self._length += len(packed)
        self._update(serials or {}, rows, intent)

    def compact(self) -> None:
        if self._length > 2 * self._compact_length + SLACK_BYTES:
            limit = time.time() - DELETED_SECONDS
            self.rows = {name: row for name, row in self.rows.items() if not 0 < row.deleted_at < limit}
            self.rewrite()

    def rewrite(self) -> None:
        name = _new_name()
        packed = name + msgpack.packb([self.serials, self.rows, self.intent])
        draft = self._path.with_name("draft")
        write_new(draft, packed)
        draft.replace(self._path)
        self._name = name
        self._length = self._compact_length = len(packed)


def _new_name() -> bytes:
    return bytes(msgpack.packb(os.urandom(8)))


def unpacked_serials(packed: Mapping[str, Sequence[int]]) -> dict[str, Serial]:
    return {source: Serial(*map(int, fields)) for source, fields in packed.items()}


def unpacked_rows(packed: Mapping[bytes, Any]) -> dict[bytes, DeliveredFile | None]:
    """Raises one of `CORRUPT`, also for a path that leads out of the folder."""
    for name in packed:
        check_entry(FilePiece(0, b"").entry(name))
    return {name: None if fields is None else DeliveredFile.unpacked(fields) for name, fields in packed.items()}
