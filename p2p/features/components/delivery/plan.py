"""Compares editions with a follower's ledger, and plans their delivery. Reads files, but changes none. Blocks."""

from __future__ import annotations

import os
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.leader.components.following import Serial, StateOrigin
from p2p.features.components.delivery import lines, repetitions, roles
from p2p.features.components.delivery.editions import Edition, EditionFile, FileChangeKind, VersionContent
from p2p.features.components.delivery.ledger import DELETED_UPLOAD, LOST, DeliveredFile, DeliveryLedger
from p2p.features.components.delivery.local_folder import LocalFolder
from p2p.features.components.delivery.roles import FollowedRole
from p2p.filestore.storing.store import Store
from p2p.snapshots import names


class Write(NamedTuple):
    """A file that a delivery writes.

    With `append_from`, only the content from that offset on is new. `needs_start` means that this new content is
    useless without the start of the file, so it must not arrive as a file of its own.
    """

    source: str
    version: EditionFile
    old: DeliveredFile | None
    append_from: int | None = None
    needs_start: bool = False


@dataclass
class DeliveryPlan:
    """The delivery from one copy, or from all ranks of a gang. `rows` are the changes that affect no file."""

    job: str
    serials: dict[str, Serial] = field(default_factory=dict)
    writes: dict[bytes, Write] = field(default_factory=dict)
    removals: dict[bytes, DeliveredFile] = field(default_factory=dict)
    rows: dict[bytes, DeliveredFile | None] = field(default_factory=dict)
    renamed: set[bytes] = field(default_factory=set)  # because another source has a file of the same name
    repeated: set[bytes] = field(default_factory=set)  # files that come back with content that was consumed
    skipped: set[bytes] = field(default_factory=set)  # consumed files that a later attempt has written differently
    lost: set[bytes] = field(
        default_factory=set
    )  # delivered work that the source has lost, and that the plan may repeat
    rotated: dict[bytes, Write] = field(default_factory=dict)  # by the earlier name: the lines that its readers lack
    open: dict[str, set[bytes]] = field(default_factory=dict)  # by source: the files that it still writes to

    def arrivals(self) -> set[bytes]:
        """The names that the follower has not had before."""
        return {name for name, write in self.writes.items() if write.old is None}

    @property
    def is_from_snapshot(self) -> bool:
        return any(serial.origin != StateOrigin.EDITION for serial in self.serials.values())


def is_new(edition: Edition, ledger: DeliveryLedger) -> bool:
    """Snapshots and editions are numbered separately, so the leader's choice between them stands."""
    known = ledger.serials.get(edition.source)
    if known is None:
        return True
    return edition.serial > known or (edition.serial.attempt == known.attempt and edition.serial.origin != known.origin)


class DeliveryPlanner:
    """Plans one round of deliveries. It adds to `rewritten` the names that a source has used for a second version."""

    def __init__(self, local: LocalFolder, ledger: DeliveryLedger, store: Store, rewritten: set[bytes]) -> None:
        self._rewritten = rewritten
        self._top = os.fsencode(local.name) + b"/"
        self._local = local
        self._ledger = ledger
        self._store = store
        self._rows = dict(ledger.rows)  # with the names that this round has given out
        self._by_source = defaultdict[str, set[bytes]](set)
        self._growing: dict[tuple[str, int], bytes] = {}  # names, by source and identity
        for name, row in ledger.rows.items():
            self._by_source[row.source].add(name)
            if row.version is not None and row.version.kind is FileChangeKind.LINES and row.version.identity:
                self._growing[row.source, row.version.identity] = name

    def plan(self, editions: Sequence[Edition]) -> DeliveryPlan:
        plan = DeliveryPlan(editions[0].job)
        for edition in editions:
            plan.serials[edition.source] = edition.serial
            present = self._plan_unfinished(plan, edition) | self._plan_files(plan, edition)
            for name in self._by_source[edition.source] - present:
                self._plan_absence(plan, edition, name)
            for name in plan.rotated.keys() & edition.notes.unfinished:  # its successor is not ready yet
                plan.removals[name] = self._rows[name]
            for name in edition.notes.deleted:
                self._plan_deleted_upload(plan, edition, name)
            plan.lost |= self._lost_before_new(plan, edition)
            plan.open |= self.open_names(edition)
        return plan

    def _lost_before_new(self, plan: DeliveryPlan, edition: Edition) -> set[bytes]:
        """The lost files that the new ones of this plan may repeat. A source that names its files in order writes
        the lost names first. A snapshot does not say from which state its attempt has resumed."""
        source = edition.source
        sorts = {_sort_of(name) for name, write in plan.writes.items() if write.source == source and write.old is None}
        if not sorts or edition.serial.origin != StateOrigin.EDITION:
            return set()
        rows = ((name, self._rows[name]) for name in self._by_source[source])
        lost = ((name, row) for name, row in rows if _is_lost(row, edition) and not row.deleted_at)
        return {name for name, row in lost if _sort_of(name) in sorts and self._counts(name, row)}

    def _counts(self, name: bytes, row: DeliveredFile) -> bool:
        """Whether a repetition of this file would add to the follower's work, instead of replacing a model."""
        path = self._top + name
        if row.version is not None and (roles.grows(row.version) or names.is_log(name)):
            return not repetitions.is_only_a_record(path)
        is_consumed = not os.path.lexists(self._local.path(name))
        return roles.role_by_name(path) is FollowedRole.GAME or (is_consumed and repetitions.is_one_of_many(path))

    def open_names(self, edition: Edition) -> dict[str, set[bytes]]:
        """The follower's names of the files that the source has open, by source. A snapshot does not list them."""
        source = edition.source
        if edition.serial.origin == StateOrigin.SNAPSHOT:
            return {}
        candidates = (name for path in edition.notes.open for name in (path, self._marked(path, source)))
        return {source: {name for name in candidates if name in self._rows and self._rows[name].source == source}}

    def _plan_deleted_upload(self, plan: DeliveryPlan, edition: Edition, name: bytes) -> None:
        """Its row stays, because another copy may still pass the file on."""
        row = self._rows.get(name)
        if row is not None and row != DELETED_UPLOAD and row.source in ("", edition.source):
            plan.removals[name] = row
            plan.rows[name] = self._rows[name] = DELETED_UPLOAD

    def _plan_unfinished(self, plan: DeliveryPlan, edition: Edition) -> set[bytes]:
        """Returns their names. The follower keeps the versions that it has."""
        paths = edition.notes.unfinished
        unfinished = {*paths, *(self._marked(path, edition.source) for path in paths)} & self._by_source[edition.source]
        if self._may_go_back(edition):
            for name in unfinished:
                plan.rows[name] = self._rows[name] = self._ahead(edition, self._rows[name])
        return unfinished

    def _plan_files(self, plan: DeliveryPlan, edition: Edition) -> set[bytes]:
        """Returns their names."""
        present = set()
        for path, version in edition.files.items():
            row = self._rows.get(path)
            if row is not None and row[:2] == (edition.source, version) and not (row.is_ahead or row.deleted_at):
                present.add(path)
                continue
            name = self._name(path, version, edition.source)
            if name is not None:
                present.add(name)
                self._plan_file(plan, edition, name, version)
                if name != path:
                    plan.renamed.add(name)
        return present

    def _may_go_back(self, edition: Edition) -> bool:
        """Whether it may be an earlier state than the last one from its source."""
        known = self._ledger.serials.get(edition.source, edition.serial)
        origins = {known.origin, edition.serial.origin}
        return known.attempt != edition.serial.attempt or origins == {StateOrigin.SNAPSHOT, StateOrigin.EDITION}

    def _ahead(self, edition: Edition, row: DeliveredFile) -> DeliveredFile:
        """The row for an edition that `_may_go_back`. Only a new attempt can have lost a version for certain. The
        attempt 0 stands for an earlier run."""
        is_resumed = self._ledger.serials[edition.source].attempt not in (0, edition.serial.attempt)
        is_lost = is_resumed and row.version is not None and row.version.saved_ns > edition.notes.restored_ns
        return row._replace(is_ahead=LOST if is_lost else row.is_ahead or True)

    def _name(self, path: bytes, version: EditionFile, source: str) -> bytes | None:
        """The file's name at the follower, or None if another source provides it."""
        marked = self._marked(path, source)
        if marked in self._by_source[source]:
            return None if version.is_uploaded else marked
        other = self._rows.get(path)
        if other == DELETED_UPLOAD and version.is_uploaded:
            return None
        if other is None or other.source in ("", source) or other.deleted_at:
            return path
        if version.is_uploaded or (other.version is not None and other.version.pieces == version.pieces):
            return None
        return marked

    def _marked(self, path: bytes, source: str) -> bytes:
        """An earlier run may have left a file with the usual mark in the project."""
        marked = _marked(path, source)
        while marked in self._by_source[""]:
            marked = _marked(marked, source)
        return marked

    def _plan_absence(self, plan: DeliveryPlan, edition: Edition, name: bytes) -> None:
        row = self._rows[name]
        if row.source != edition.source:
            return
        if row.is_ahead:
            if self._may_go_back(edition):
                plan.rows[name] = self._rows[name] = self._ahead(edition, row)
        elif row.version is None:
            plan.rows[name] = None
        elif self._may_go_back(edition) and row.version.saved_ns >= edition.notes.restored_ns:
            plan.rows[name] = self._rows[name] = self._ahead(edition, row)
        elif row.deleted_at:
            return
        elif os.path.lexists(self._local.path(name)):
            plan.removals[name] = row
            self._rows[name] = row._replace(deleted_at=int(time.time()))
        else:
            plan.rows[name] = self._rows[name] = row._replace(deleted_at=int(time.time()))

    def _plan_file(self, plan: DeliveryPlan, edition: Edition, name: bytes, version: EditionFile) -> None:
        row = self._rows.get(name)
        if row is not None and row.version == version and not (row.is_ahead or row.deleted_at):
            return
        source = "" if version.is_uploaded and (row is None or not row.source) else edition.source
        write = Write(source, version, row)
        change: Write | DeliveredFile = write
        if row is not None and row.version is not None and row.source in ("", source):
            if row.source and self._may_go_back(edition):
                row = self._ahead(edition, row)
            change = self._update(plan, name, row, write._replace(old=row), edition)
        elif row is None:
            change = write._replace(append_from=self._start_of_new(plan, name, write))
        if isinstance(change, Write):
            if row is not None and row.source and row.version is not None:
                self._rewritten.add(name)
                if row.last_rows and _is_lost(row, edition) and self._counts(name, row):
                    plan.lost.add(name)
            plan.writes[name] = change
            plan.rows.pop(name, None)
            plan.removals.pop(name, None)
            self._rows[name] = DeliveredFile(source, version)
        elif change != self._rows[name]:
            plan.rows[name] = self._rows[name] = change

    def _start_of_new(self, plan: DeliveryPlan, name: bytes, write: Write) -> int | None:
        """`append_from` for a new name. The follower may have created the file in order to wait for its lines, or
        have consumed a part of it before it was rotated."""
        path = self._local.path(name)
        if (
            (write.version.kind is FileChangeKind.LINES or names.is_log(name))
            and path.is_file()
            and not path.stat().st_size
        ):
            return 0
        earlier = self._growing.get((write.source, write.version.identity))
        if earlier is None:
            return None
        row = self._ledger.rows[earlier]
        assert row.version is not None
        if VersionContent(write.version, self._store).shared_bytes(row.version) != row.version.size:
            return None
        plan.rotated[earlier] = write._replace(old=row, append_from=row.version.size)
        left = self._local.path(earlier).stat().st_size if self._local.path(earlier).is_file() else 0
        return max(row.version.size - left, 0) or None

    def _update(
        self, plan: DeliveryPlan, name: bytes, row: DeliveredFile, write: Write, edition: Edition
    ) -> Write | DeliveredFile:
        """Decides about a file of which a version has been delivered."""
        old, new = row.version, write.version
        assert old is not None
        content = VersionContent(new, self._store)
        is_replaced = not row.is_ahead and (row.deleted_at > 0 or len({old.identity, new.identity} - {0}) == 2)
        kind = new.kind if is_replaced else max(old.kind, new.kind)
        if content.equals(old):
            is_saved_again = (
                kind is FileChangeKind.WHOLE and new.saved_ns > old.saved_ns and row.source and not row.is_ahead
            )
            if is_saved_again and not self._is_repetition(name, row, new, edition):
                return write
            has_later_rows = bool(row.is_ahead) and not row.mtime_ns  # see `DatabaseUpdate._add_rows`
            return row._replace(version=new._replace(kind=kind), is_ahead=has_later_rows, deleted_at=0)
        appended = write._replace(version=new._replace(kind=FileChangeKind.LINES))
        if (
            kind is not FileChangeKind.DATABASE
            and not (is_replaced and row.source)
            and lines.is_extension(content, old)
        ):
            if kind is FileChangeKind.LINES:
                return appended._replace(append_from=old.size)
            return self._extend(plan, name, row, write)
        may_grow = names.is_log(name) or old.is_appended
        if row.is_ahead and old.size and not new.is_link and (kind is FileChangeKind.LINES or may_grow):
            offset = lines.first_new_line(content, old, self._local.path(name), self._store)
            if offset is None:
                return row
            if kind is FileChangeKind.LINES:
                is_rewound = offset > 0 and edition.serial.attempt > 1 and not names.has_header(name)
                if (is_rewound or _is_lost(row, edition)) and self._counts(name, row):
                    plan.lost.add(name)
                return appended._replace(append_from=offset)
        if row.is_ahead and new.saved_ns < old.saved_ns and not os.path.lexists(self._local.path(name)):
            return row
        if kind is FileChangeKind.WHOLE and not os.path.lexists(self._local.path(name)):
            is_game = roles.role_by_name(self._top + name) is FollowedRole.GAME
            if self._is_repetition(name, row, new, edition) and (is_game or not row.deleted_at):
                plan.skipped.add(name)
                return row._replace(version=new, is_ahead=False, deleted_at=0)
            if is_game and _is_lost(row, edition) and new.saved_ns > edition.notes.restored_ns:
                plan.lost.add(name)
        return write

    def _is_repetition(self, name: bytes, row: DeliveredFile, new: EditionFile, edition: Edition) -> bool:
        """Whether a later attempt has written a file again that an earlier one wrote only once."""
        assert row.version is not None
        restored_ns = edition.notes.restored_ns
        is_of_earlier = row.is_ahead == LOST or row.version.saved_ns <= restored_ns
        if not (row.source and edition.serial.attempt > 1 and is_of_earlier and new.saved_ns > restored_ns):
            return False
        return name not in self._rewritten and repetitions.is_one_of_many(self._top + name)

    def _extend(self, plan: DeliveryPlan, name: bytes, row: DeliveredFile, write: Write) -> Write:
        """A file that has been consumed arrives whole again, unless it is known to have been appended to."""
        assert row.version is not None
        if write.version.is_appended or row.version.is_appended:
            return write._replace(version=write.version._replace(is_appended=True), append_from=row.version.size)
        path = self._local.path(name)
        if self._local.is_unchanged(name, row) and path.lstat().st_size == row.version.size:
            return write._replace(append_from=row.version.size, needs_start=True)
        plan.repeated.add(name)
        return write


def _is_lost(row: DeliveredFile, edition: Edition) -> bool:
    """Whether the source has resumed from a state that is older than this version."""
    return row.is_ahead == LOST and row.version is not None and row.version.saved_ns > edition.notes.restored_ns


def _sort_of(name: bytes) -> tuple[bytes, bytes]:
    """The pattern of a file's directory and extension, which stays the same if its name has a time or a random word."""
    return names.sequence_of(name.rpartition(b"/")[0]), names.sequence_of(names.suffix(name))


def _marked(name: bytes, source: str) -> bytes:
    """``0.copy3.npz`` for ``0.npz``, so that patterns such as ``game-*.npz`` match both."""
    dot = name.find(b".", name.rfind(b"/") + 2)
    if dot < 0:
        dot = len(name)
    return b"%s.%s%s" % (name[:dot], source.encode(), name[dot:])
