"""Delivers editions into the folder of one follower. Blocks.

The job controls the folder and its ledger, so call these methods on its behalf (`LocalJob.act`). They raise OSError.
"""

from __future__ import annotations

import fcntl
import os
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import NamedTuple

import msgpack

from coordination import job_warnings
from coordination.job_warnings import JobWarning, first_of
from p2p.features.components.delivery import database_updates, file_updates
from p2p.features.components.delivery.database_updates import DatabaseUpdate
from p2p.features.components.delivery.editions import Edition, EditionFile, FileChangeKind, FilePiece
from p2p.features.components.delivery.file_updates import FileUpdates
from p2p.features.components.delivery.ledger import DeliveredFile, DeliveryLedger
from p2p.features.components.delivery.local_folder import LocalFolder
from p2p.features.components.delivery.plan import DeliveryPlan, DeliveryPlanner, Write, is_new
from p2p.features.components.delivery.repetitions import SourceWentBack
from p2p.features.components.delivery.unread_ends import UnreadEnds
from p2p.features.components.sqlite.committed import HEADER_BYTES, Busy, is_database
from p2p.features.components.sqlite.rows import last_rows
from p2p.filestore.storing.store import Store
from p2p.job_folder.folder_scan import Stamp, open_quietly, read_manifest
from p2p.job_folder.small_files import write_new
from p2p.runner.confinement.behalf import by_node
from p2p.snapshots.listing.places import returned_folders
from p2p.snapshots.writers import JobWriters
from p2p.system.syscalls import sync_file_system
from p2p.transfer.content import hash_file
from p2p.transfer.durable import delete
from p2p.transfer.tree import shown
from p2p.worker.attempt.local_job import LocalJob

BUSY_TRIES = 5  # to find the follower outside a transaction
BUSY_SECONDS = 0.02  # between them


class _Delivery(NamedTuple):
    plan: DeliveryPlan
    databases: list[DatabaseUpdate]  # that are still to be updated
    files: FileUpdates
    replaced: list[bytes]  # the databases among those files

    def awaited(self) -> str:
        """The databases of which one has held it up."""
        return _some(map(shown, [*self.replaced, *(update.name for update in self.databases[-1:])]))


class _Changing:
    """The lock that the node holds while it reads or changes the folder.

    It also keeps the node's own reads from being mistaken for the follower's (`unread_ends`).
    """

    def __init__(self, job: LocalJob, unread: UnreadEnds) -> None:
        self._job = job
        self._unread = unread
        self._lock = threading.Lock()
        self._has_seen_exit = False  # any later read is the node's

    def __enter__(self) -> None:
        self._lock.acquire()
        try:
            if self._unread.is_watching and not self._has_seen_exit:
                self._has_seen_exit = self._job.ended
                self._job.act(self._unread.look)
        except BaseException:
            self._lock.release()
            raise

    def __exit__(self, *error: object) -> None:
        try:
            self._unread.ignore_own_reads()
        finally:
            self._lock.release()


class FollowedFolder:
    """The follower's side of one followed folder.

    The folder and its `ledger` agree while the lock `changing` is held. A caller that pauses the job must do so before
    it takes this lock.
    """

    def __init__(
        self, job: LocalJob, path: str, writers: JobWriters, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.job = job
        self._writers = writers
        self.local = LocalFolder(job, path, writers.has_open)
        self.ledger = DeliveryLedger(self.local.state)
        self._unread = UnreadEnds(self.local, clock)
        self.changing = _Changing(job, self._unread)
        self._overdue: Collection[bytes] = ()  # files with an unread end, as reported while the job runs
        self._taken: Collection[bytes] = ()
        self._rewritten: set[bytes] = set()  # see `DeliveryPlanner`
        self._skipped: set[str] = set()
        self._renamed: set[str] = set()
        self._written: dict[str, list[str]] = {}  # databases, each with the tables that get no new rows
        self._repeated: set[str] = set()

    def mark_as_source(self) -> None:
        """Followers in the same directory of a host need no copies, and must not replace newer files."""
        self.local.state.mkdir(parents=True, exist_ok=True)
        write_new(self.local.state / self.job.id, msgpack.packb(self.job.attempt))

    def prepare(self) -> None:
        """Enters the uploaded files in a new ledger."""
        self.local.make()
        if self.local.is_private and not self.ledger.exists:
            self.ledger.rows = {name: self._uploaded(name, stamp) for name, stamp in self.local.files().items()}
            self.ledger.rewrite()

    def _uploaded(self, name: bytes, stamp: Stamp) -> DeliveredFile:
        path = self.local.path(name)
        tables = {}
        if stamp.is_link:
            piece = FilePiece(0, bytes(path.readlink()))
        else:
            with open_quietly(bytes(path)) as handle:
                piece = FilePiece(*hash_file(handle))
                if is_database(os.pread(handle, HEADER_BYTES, 0)):
                    tables = last_rows(bytes(path))
        version = EditionFile((piece,), stamp.mode, stamp.mtime_ns, is_uploaded=True)
        return DeliveredFile("", version, stamp.mtime_ns or 1, last_rows=tables)

    @contextmanager
    def locked(self) -> Iterator[int]:
        """Brings the ledger up to date. Raises BlockingIOError during another delivery into the same directory."""
        self.local.state.mkdir(parents=True, exist_ok=True)
        lock = os.open(self.local.state / "lock", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            with self.changing:
                self.ledger.refresh()
                file_updates.recover(self.local, self.ledger)
                self.ledger.compact()
            yield lock
        finally:
            fcntl.flock(lock, fcntl.LOCK_UN)  # a child that has just been forked shares the descriptor
            os.close(lock)

    def catch_up(self) -> None:
        """Brings the ledger up to date, unless a delivery is doing that."""
        with suppress(OSError), self.locked():
            pass

    def deliver(self, editions: Sequence[Edition], store: Store, make_room: Callable[[int], None]) -> dict[str, str]:
        """Returns the jobs whose editions must be delivered again, each with the reason. Raises Missing, and
        SourceWentBack before it has changed anything."""
        self.local.make()
        with self.locked() as lock:
            self._rewritten = {name for name in self._rewritten if name in self.ledger.rows}
            planner = DeliveryPlanner(self.local, self.ledger, store, self._rewritten)
            plans = [planner.plan(together) for together in self._by_job(editions)]
            for plan in plans:
                if plan.lost:
                    raise SourceWentBack(self.local.name, plan.job, plan.lost)
            by_node(make_room, sum(_new_bytes(write) for plan in plans for write in plan.writes.values()))
            delete(self.local.staged)
            try:
                waiting = [self._stage(plan, number, store) for number, plan in enumerate(plans)]
                if not self.local.is_private:  # the next attempt trusts the ledger, also after a power cut
                    sync_file_system(lock)
                self._unread.ignore_own_reads()
                waiting = self._commit(waiting)
                for _ in range(BUSY_TRIES):
                    if waiting:
                        time.sleep(BUSY_SECONDS)
                        waiting = self._commit(waiting)
            finally:
                if self.ledger.intent is None:
                    delete(self.local.staged)
            self._note_passed_over(editions, plans, planner)
        reason = "cannot be updated while this job has a transaction open in it"
        return {delivery.plan.job: f"{delivery.awaited()} {reason}" for delivery in waiting}

    def _note_passed_over(
        self, editions: Iterable[Edition], plans: Iterable[DeliveryPlan], planner: DeliveryPlanner
    ) -> None:
        """The ledger has these editions from before the node's restart, or from another follower in the directory."""
        planned = {plan.job for plan in plans}
        with self.changing:
            for edition in editions:
                if edition.job not in planned:
                    self._note_open(planner.open_names(edition), arrived=())

    def _note_open(self, by_source: Mapping[str, Collection[bytes]], arrived: Collection[bytes]) -> None:
        for source, names in by_source.items():
            self._unread.note_edition(source, names, self.ledger.rows, arrived)

    def _by_job(self, editions: Iterable[Edition]) -> Iterable[list[Edition]]:
        by_job = defaultdict[str, list[Edition]](list)
        for edition in editions:
            attempt_here = read_manifest(self.local.state / edition.job) or 0
            if is_new(edition, self.ledger) and edition.serial.attempt > attempt_here:
                by_job[edition.job].append(edition)
        return by_job.values()

    def _stage(self, plan: DeliveryPlan, number: int, store: Store) -> _Delivery:
        delivery = _Delivery(plan, [], FileUpdates(self.local, self.ledger, plan, number, store), [])
        for name, write in sorted(plan.writes.items(), key=_order_of_writes):
            if database_updates.is_in_place(self.local, plan, name, store):
                delivery.databases.append(DatabaseUpdate(self.local, self.ledger, name, write, store))
                continue
            delivery.files.stage(name, write)
            old = write.old
            if write.version.kind is FileChangeKind.DATABASE or (old is not None and old.last_rows):
                delivery.replaced.append(name)
            had_rows = old is not None and old.version is not None and not old.deleted_at and old.last_rows
            if had_rows and write.version.kind is FileChangeKind.DATABASE and not self.local.path(name).exists():
                self._repeated.add(shown(name))
        return delivery

    def _commit(self, deliveries: Sequence[_Delivery]) -> list[_Delivery]:
        """Returns those that a transaction of the follower holds up."""
        waiting = []
        with ExitStack() as stack:
            if any(delivery.databases or delivery.files.needs_pause for delivery in deliveries):
                pause = ExitStack()
                stack.callback(by_node, pause.close)
                by_node(lambda: pause.enter_context(self._writers.paused()))
            stack.enter_context(self.changing)
            if self.job.ended:  # its last snapshot is being taken
                return []
            for delivery in deliveries:
                try:
                    for name in delivery.replaced:
                        database_updates.exclude_writers(stack, self.local, name)
                    self._update_databases(delivery.databases)
                except Busy:
                    waiting.append(delivery)
                    continue
                delivery.files.commit()
                self._renamed.update(map(shown, delivery.plan.renamed))
                self._repeated.update(map(shown, delivery.plan.repeated))
                self._skipped.update(map(shown, delivery.plan.skipped))
                self._note_open(delivery.plan.open, delivery.plan.arrivals())
        return waiting

    def _update_databases(self, updates: list[DatabaseUpdate]) -> None:
        while updates:
            updates[-1].commit()
            update = updates.pop()
            if update.adds_only_rows:
                self._written[shown(update.name)] = update.lacking_tables

    @property
    def is_watching_reads(self) -> bool:
        """Whether `check_reads` has anything to do. Does not block."""
        return self._unread.is_watching or bool(self._overdue) or len(self._taken) != len(self._unread.taken)

    def check_reads(self) -> None:
        """Updates the `warnings` about files that the running job has read in part."""
        with self.changing:
            if not self.job.ended:
                self._overdue, self._taken = self._unread.while_running(), set(self._unread.taken)

    def _about_unread(self, overdue: Collection[bytes], taken: Collection[bytes]) -> Iterator[JobWarning]:
        path = self.local.name
        remedy = "or have the source write it under a name that ends in .tmp, and rename it when it is complete"
        if overdue:
            text = f"this job read {_some(map(shown, overdue))} of {path!r} while its source was still writing there"
            yield job_warnings.FOLLOWED_CONFLICT(
                f"{text}, and has not read the rest. Read such a file again when it grows, {remedy}", path=path
            )
        if taken:
            text = f"this job deleted or moved {_some(map(shown, taken))} of {path!r} before its source had closed it"
            yield job_warnings.FOLLOWED_CONFLICT(
                f"{text}. The rest arrived as a new file of that name. Use each of these parts, {remedy}", path=path
            )

    def warnings(self) -> Iterator[JobWarning]:
        """The warnings about this folder for the running job. Does not block."""
        local, path = self.local, self.local.name
        conflict = partial(job_warnings.FOLLOWED_CONFLICT, path=path)
        yield from self._about_unread(self._overdue, self._taken)
        for name, tables in sorted(self._written.items()):
            if tables:
                text = f"this job writes to {name}, and new rows cannot be added to {first_of(list(map(repr, tables)))}"
                yield job_warnings.NOT_DELIVERED(f"in {path!r}: {text}", path=path)
        if local.replaced_open:
            text = f"{_some(local.replaced_open)} in {path!r}. Open it again to see the new version"
            yield job_warnings.FOLLOWED_REPLACED(text, path=path)
        if self._renamed:
            text = f"files of other copies got the names {_some(self._renamed)}"
            yield conflict(f"{text}; put $P2P_ARRAY_INDEX or the rank into their names")
        if local.displaced:
            yield conflict(f"its own files were moved to {_some(local.displaced)}")
        if self._skipped:
            yield conflict(f"a restarted source wrote {_some(self._skipped)} again, which this job got only once")
        if self._repeated:
            yield conflict(
                f"{_some(self._repeated)} changed at its source, and came back with what this job had consumed"
            )
        if self._written:
            yield conflict(
                f"this job writes to {_some(self._written)}, so it gets only rows with higher rowids than before"
            )
        if local.unprotected:
            text = f"{_some(local.unprotected)}, in the followed folder {path!r}, cannot be copied into a snapshot"
            yield job_warnings.FOLLOWED_NOT_KEPT(text, path=path)

    def last_warnings(self) -> list[JobWarning]:
        """The warnings that can be given only after the job has finished, in addition to those of `warnings`."""
        with self.changing:
            overdue = self._unread.after_exit().difference(self._overdue)
            taken = self._unread.taken.difference(self._taken)
        return [*self._about_unread(overdue, taken), *self.not_kept()]

    def not_kept(self) -> list[JobWarning]:
        """About the files that a finished job has written into the folder itself."""
        if not self.local.is_private or self.local.name in returned_folders(self.job):
            return []
        self.catch_up()
        with self.changing:
            times = {row.mtime_ns for row in self.ledger.rows.values()}  # a file that was only moved keeps its time
            own = [shown(name) for name, stamp in self.local.files().items() if stamp.mtime_ns not in times]
        text = f"{_some(own)}, in the followed folder {self.local.top}"
        return [job_warnings.FOLLOWED_NOT_KEPT(text, path=self.local.name)] if own else []


def _order_of_writes(item: tuple[bytes, Write]) -> tuple[int, int, bytes]:
    """Within one clock tick, a small file is likelier to refer to a large one than the reverse."""
    name, write = item
    return write.version.saved_ns, -write.version.size, name


def _new_bytes(write: Write) -> int:
    old = write.old
    if write.version.kind is FileChangeKind.DATABASE and old is not None and old.version is not None:
        return max(write.version.size - old.version.size, 0)
    return write.version.size - (write.append_from or 0)


def _some(names: Iterable[str]) -> str:
    return first_of(sorted(names))
