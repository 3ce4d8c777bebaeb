"""``raft.db``: the journal in SQLite, with one fsync per batch.

One thread uses one connection, without mmap or automatic checkpoints. SQLite's WAL checksums detect most torn writes.
The checksums and hash chain here also detect flipped bits, lost writes and files mixed from two backups.

Nothing is changed until `DiskLog.load` has verified the whole store.

The write-ahead log is overwritten from its start after `CHECKPOINT_PAGES`, because syncing a file that does not grow is
a third faster. The single writing connection also avoids the WAL-reset bug of SQLite 3.7.0 to 3.51.2.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, cast

import apsw

from config.atomic_files import sync
from coordination.migrations import journal_store
from coordination.queue.database import found_no_room
from p2p.raft.effects import CONFIG, Config, Entry, HardState
from p2p.raft.storage import (
    ALL_BYTES,
    CHAIN_BYTES,
    COMPACT_SLICE,
    NOTHING_CHANGED,
    CopiedStore,
    CorruptLog,
    DiskFull,
    Loaded,
    StorageError,
    WrongStore,
    check_blank,
    check_recovery,
    check_reset,
    check_truncation,
    meta,
    sums,
    wal,
)
from p2p.raft.storage.identity import place_of
from p2p.raft.storage.verify import verify
from p2p.system.histograms import WRITE_BOUNDS, Histogram
from p2p.system.ids import ClusterId, Index, NodeId, Term

# The WAL is reused from its start after this many pages (2 MiB). Syncing a file that does not grow is a third faster.
CHECKPOINT_PAGES = 500
KEPT_LOG_BYTES = 4 << 20  # the WAL file is truncated to this size after a large write


class DiskLog:
    """One voter's log, term and vote in the file at `path`, which is created on first use.

    A file whose inode changed, or whose device changed since boot, is a copy and must not vote as the original.

    `adopt` assigns a new disk id every time, so it must not be left on. The cluster must then add that id, unless the
    store was the sole voter and its log has no CONFIG entry. Without `check_copy` a copy replaces the original, which
    must never run again.
    """

    def __init__(self, path: Path, node: NodeId, *, adopt: bool = False, check_copy: bool = True) -> None:
        """Raises WrongStore for another node's file, CopiedStore for a copy, and CorruptLog."""
        self._path = path
        self._pages, self._checkpoint_at = 0, CHECKPOINT_PAGES
        self._chain = bytes(CHAIN_BYTES)
        self._end = self._floor = 0
        self._configs: list[tuple[int, bytes]] = []
        self._no_room = False
        self.syncs = Histogram(WRITE_BOUNDS)  # how long each COMMIT took, which is the fsync and little else
        self._adopt, self._check_copy, self._moved = adopt, check_copy, False
        fresh = not path.exists()
        with _translated(path):
            self._db = apsw.Connection(str(path))
            self._run = self._db.execute
            # Do not checkpoint on close, so that a rejected store stays unchanged.
            self._db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
            try:
                self._open(node)
                self._db.set_wal_hook(self._count_pages)
            except BaseException as error:
                full = found_no_room(error, self._db.system_errno)
                self._db.close(True)
                if full:
                    raise DiskFull(f"{path} cannot be used: {error}") from error
                raise
        if fresh:
            sync(path.parent)  # makes the name of the new file durable

    # -- opening -----------------------------------------------------------------------------------------------------

    def _open(self, node: NodeId) -> None:
        self._db.set_busy_timeout(1_000)
        for pragma in (
            "journal_mode=WAL",
            "synchronous=FULL",
            "wal_autocheckpoint=0",
            f"journal_size_limit={KEPT_LOG_BYTES}",
            "mmap_size=0",
            "cache_size=-1000",  # KiB; recent entries are read from `Log`, not from these pages
        ):
            self._run(f"PRAGMA {pragma}").fetchall()
        empty = not self._run("SELECT 1 FROM sqlite_master").fetchone()
        accepted, _ = self._db.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
        why = wal.damaged(Path(f"{self._path}-wal"), max(accepted, 0))
        if why is None and self._run("PRAGMA quick_check(1)").fetchone() != ("ok",):
            why = "SQLite's own check of it fails"
        if why is not None:
            raise CorruptLog(f"{self._path}: {why}. {NOTHING_CHANGED}")
        if empty:
            self._create(node)
        self._state: meta.Meta = {str(key): value for key, value in self._run("SELECT key, value FROM meta")}
        if self._state.pop("seal", None) != meta.seal(self._state):
            raise CorruptLog(f"{self._path}: its term and vote do not match their checksum. {NOTHING_CHANGED}")
        if self._state["format"] not in (journal_store.FORMAT_1, meta.FORMAT):
            raise WrongStore(f"{self._path} has journal format {self._state['format']}; this build reads {meta.FORMAT}")
        theirs = self._state["node"]
        if theirs != node:
            raise WrongStore(
                f"{self._path} belongs to node {theirs!r}, not to {node!r}: one data directory holds one identity. "
                f"Start with --node-id {theirs} or another --data-dir"
            )
        self._place = place_of(self._path)
        made = meta.made_at(self._state)
        self._moved = made is not None and self._place.on_another_machine(made)
        self._copied = made is not None and self._place.is_copy_of(made)
        if self._copied and self._check_copy and not self._adopt:
            raise CopiedStore(
                f"{self._path} is a copy (a restored backup, or a cloned image) of the store that disk "
                f"{self._state['disk']} votes with: two of them must not vote. Nothing was changed. While "
                "most voters of its cluster run on their old disks, start with --adopt to give this one an identity of "
                "its own, or move it aside to start an empty node. If most were restored like this, adopt none: run "
                f"p2pctl cluster recover --data-dir {self._path.parent} on the one with the newest entries",
                alone=self._alone(),
            )

    def _create(self, node: NodeId) -> None:
        """Creates the tables. The checkpoint keeps the identity safe from damage to the newest entries."""
        first = meta.blank(node, place_of(self._path))
        with self._db:
            self._run(meta.SCHEMA)
            for item in (*first.items(), ("seal", meta.seal(first))):
                self._run("INSERT INTO meta VALUES (?, ?)", item)
        self._checkpoint()

    def _alone(self) -> bool:
        newest = self._run("SELECT body FROM log WHERE kind = ? ORDER BY idx DESC LIMIT 1", (CONFIG,)).fetchone()
        try:
            config = Config.decode(cast(bytes, newest[0] if newest else self._state["base_config"]))
        except (ValueError, AttributeError):
            return False
        return config.voters == (meta.identity(self._state).voter,)

    def load(self, *, applied: Index) -> Loaded:
        with _translated(self._path):
            return self._load(applied)

    def _load(self, applied: Index) -> Loaded:
        base = int(self._state["base"])
        floor = max(int(self._state["acked_floor"]), applied)
        kind = "kind" if self._state["format"] == meta.FORMAT else journal_store.KIND_OF_ENTRIES
        last_row = cast(Any, self._run("SELECT max(idx) FROM log").fetchone())[0]
        rows = self._run(f"SELECT idx, term, crc, chain, body, {kind} FROM log ORDER BY idx")  # noqa: S608 - no input
        end = last_row if isinstance(last_row, int) else base
        try:
            found = verify(cast(Any, rows), base, bytes(self._state["base_chain"]), end, floor)
        finally:
            rows.close()
        with self._transaction() as changes:
            self._finish_opening(changes, configs_in_log=bool(found.configs))
            if found.torn:
                self._run("DELETE FROM log WHERE idx > ?", (found.last,))
        self._chain, self._end, self._floor = found.chain, found.last, floor
        self._configs = [(index, config.encode()) for index, config in found.configs]
        self._checkpoint()  # removes what a crash left in the write-ahead log behind the last transaction
        return Loaded(
            identity=meta.identity(self._state),
            hard_state=meta.hard_state(self._state),
            first=Index(base + 1),
            last=found.last,
            acked_floor=Index(floor),
            torn=found.torn,
            base=Index(base),
            base_term=Term(self._state["base_term"]),
            base_config=Config.decode(self._state["base_config"]),
            runs=found.runs,
            configs=found.configs,
            moved=self._moved,
        )

    def _finish_opening(self, changes: meta.Meta, *, configs_in_log: bool) -> None:
        """Applies a pending migration, adoption or change of location, within a transaction."""
        if self._state["format"] != meta.FORMAT:
            self._run(journal_store.ADD_KINDS)
            changes |= meta.upgraded(self._state, self._place)
        if self._adopt:
            changes |= meta.adopted(self._state | changes, self._place, configs_in_log=configs_in_log)
            self._moved = False
        elif self._copied:
            changes |= self._place._asdict()
        elif self._state.get("boot", "") != self._place.boot:
            changes |= {"device": self._place.device, "boot": self._place.boot}
        self._adopt = self._copied = False

    # -- writing -----------------------------------------------------------------------------------------------------

    @contextmanager
    def _transaction(self) -> Iterator[meta.Meta]:
        """One transaction, with one fsync. The caller puts the rows of meta that change into the dict."""
        run, changes = self._run, meta.Meta()
        if self._no_room:
            self._make_room()
        try:
            run("BEGIN IMMEDIATE")
            yield changes
            if changes:
                after = self._state | changes
                rows = (*changes.items(), ("seal", meta.seal(after)))
                self._db.executemany("INSERT OR REPLACE INTO meta VALUES (?, ?)", rows)
            began = time.perf_counter()
            run("COMMIT")
            self.syncs.observe(time.perf_counter() - began)
        except BaseException as error:
            full = found_no_room(error, self._db.system_errno)
            if self._db.in_transaction:
                run("ROLLBACK")
            if full:
                self._no_room = True
                raise DiskFull(f"{self._path}: no room for this write: {error}") from error
            raise
        if changes:
            self._state = after

    def _make_room(self) -> None:
        """Clears a failed write from the WAL. `wal` would otherwise mistake its leftovers for corruption."""
        try:
            folded_in = self._checkpoint()
        except apsw.Error as error:
            if found_no_room(error, self._db.system_errno):
                raise DiskFull(f"{self._path}: still no room to fold in its write-ahead log: {error}") from error
            raise
        if not folded_in:
            raise DiskFull(f"{self._path}: its write-ahead log cannot be checkpointed while another program reads it")
        self._no_room = False

    def append(
        self,
        entries: Sequence[Entry],
        hard_state: HardState | None,
        acked_floor: Index,
        truncate: Index | None = None,
    ) -> None:
        running, end = self._chain, self._end
        if truncate is not None:
            check_truncation(truncate, max(self._floor, int(self._state["base"])))
            if truncate <= end:
                end = truncate - 1
                running = cast(bytes, self.chain_at(Index(end)))
        rows = []
        for entry in entries:
            crc, running = sums(running, entry)
            rows.append((entry.index, entry.term, crc, running, entry.body, entry.kind))
        assert not rows or rows[0][0] == end + 1, f"entry {rows[0][0]} would follow entry {end}"
        with self._transaction() as changes:
            if end < self._end:
                self._run("DELETE FROM log WHERE idx > ?", (end,))
            self._db.executemany("INSERT INTO log VALUES (?, ?, ?, ?, ?, ?)", rows)
            if hard_state is not None:
                changes |= {"term": hard_state.term, "voted_for": hard_state.voted_for}
            if acked_floor > self._state["acked_floor"]:
                changes["acked_floor"] = acked_floor
        if end < self._end:
            self._configs = [config for config in self._configs if config[0] <= end]
        self._configs += [(entry.index, entry.body) for entry in entries if entry.kind == CONFIG]
        self._chain, self._end, self._floor = running, end + len(rows), max(self._floor, acked_floor)
        if self._pages >= self._checkpoint_at:
            self._checkpoint_if_there_is_room(apsw.SQLITE_CHECKPOINT_PASSIVE)  # which waits for no reader

    def compact(self, upto: Index) -> int:
        base = int(self._state["base"])
        end = min(base + COMPACT_SLICE, upto)
        if end <= base:
            return 0
        at = self._run("SELECT chain, term FROM log WHERE idx = ?", (end,)).fetchone()
        assert at is not None, f"compaction up to {end}, which is not in the log"
        gone = [body for index, body in self._configs if index <= end]
        with self._transaction() as changes:
            self._run("DELETE FROM log WHERE idx <= ?", (end,))
            changes |= {"base": end, "base_chain": at[0], "base_term": at[1]}
            if gone:
                changes["base_config"] = gone[-1]
        del self._configs[: len(gone)]
        return upto - end

    def reset(self, index: Index, term: Term, chain: bytes, config: Config) -> None:
        check_reset(index, max(self._floor, int(self._state["acked_floor"])))
        with self._transaction() as changes:
            self._finish_opening(changes, configs_in_log=True)
            self._run("DELETE FROM log")
            changes |= {"base": index, "base_term": term, "base_chain": chain, "base_config": config.encode()}
            changes["acked_floor"] = index
        self._chain, self._end, self._floor, self._configs = chain, index, index, []
        self._checkpoint_if_there_is_room()

    def found(self, cluster: ClusterId, config: Config) -> None:
        check_blank(self._state["cluster"], cluster)
        assert self._end == 0, "a store that belongs to no cluster has no entries"
        with self._transaction() as changes:
            changes |= {"cluster": cluster, "base_config": config.encode()}
        self._checkpoint_if_there_is_room()

    def join(self, cluster: ClusterId) -> None:
        if self._state["cluster"] == cluster:
            return
        check_blank(self._state["cluster"], cluster)
        with self._transaction() as changes:
            changes["cluster"] = cluster
        self._checkpoint_if_there_is_room()

    def recover(self, cluster: ClusterId, config: Config) -> None:
        state = self._state
        check_recovery(state["cluster"], cluster, NodeId(state["node"]), config, Index(self._end))
        term = Term(max(int(state["term"]), self.term_at(Index(self._end)) or 0) + 1)
        entry = Entry(Index(self._end + 1), term, config.encode(), CONFIG)
        crc, running = sums(self._chain, entry)
        with self._transaction() as changes:
            self._run(
                "INSERT INTO log VALUES (?, ?, ?, ?, ?, ?)",
                (entry.index, entry.term, crc, running, entry.body, entry.kind),
            )
            changes |= {"cluster": cluster, "term": term, "voted_for": config.voters[0], "acked_floor": entry.index}
        self._chain, self._end, self._floor = running, entry.index, entry.index
        self._configs.append((entry.index, entry.body))
        self._checkpoint_if_there_is_room()

    # -- reading -----------------------------------------------------------------------------------------------------

    def read(self, first: Index, last: Index, most_bytes: int = ALL_BYTES) -> list[Entry]:
        rows = self._run("SELECT idx, term, body, kind FROM log WHERE idx BETWEEN ? AND ? ORDER BY idx", (first, last))
        found: list[Entry] = []
        for index, term, body, kind in cast(Any, rows):
            most_bytes -= len(body)
            if most_bytes < 0 and found:
                rows.close()  # an open read would block checkpoints
                break
            found.append(Entry(Index(index), Term(term), body, kind))
        return found

    def chain_at(self, index: Index) -> bytes | None:
        if index == self._state["base"]:
            return bytes(self._state["base_chain"])
        found = self._run("SELECT chain FROM log WHERE idx = ?", (index,)).fetchone()
        return cast(bytes, found[0]) if found else None

    def term_at(self, index: Index) -> Term | None:
        if index == self._state["base"]:
            known = self._state["base_term"] or index == 0
            return Term(self._state["base_term"]) if known else None
        found = self._run("SELECT term FROM log WHERE idx = ?", (index,)).fetchone()
        return Term(cast(int, found[0])) if found else None

    # -- the write-ahead log -----------------------------------------------------------------------------------------

    def _count_pages(self, _db: apsw.Connection, _name: str, pages: int) -> int:
        self._pages = pages
        return apsw.SQLITE_OK

    def _checkpoint(self, mode: int = apsw.SQLITE_CHECKPOINT_TRUNCATE) -> bool:
        try:
            in_log, folded = self._db.wal_checkpoint(mode=mode)
        except apsw.BusyError:
            in_log, folded = 1, 0
        if folded < in_log:  # another program reads the file: try again later
            self._checkpoint_at = self._pages + CHECKPOINT_PAGES
            return False
        self._pages, self._checkpoint_at = 0, CHECKPOINT_PAGES
        return True

    def _checkpoint_if_there_is_room(self, mode: int = apsw.SQLITE_CHECKPOINT_TRUNCATE) -> None:
        """Makes a checkpoint, and ignores a full disk: the write is already durable in the write-ahead log."""
        try:
            self._checkpoint(mode)
        except apsw.Error as error:
            if not found_no_room(error, self._db.system_errno):
                raise
            self._checkpoint_at = self._pages + CHECKPOINT_PAGES

    def abandon(self) -> None:
        """Closes the file unchanged, for a start that fails after this store was opened."""
        self._db.close(True)

    def close(self) -> None:
        self._checkpoint_if_there_is_room()
        self._db.close()


# Errors that mean that the file is unavailable rather than corrupt.
_UNUSABLE = (
    apsw.BusyError,
    apsw.CantOpenError,
    apsw.FullError,
    apsw.IOError,
    apsw.LockedError,
    apsw.NoMemError,
    apsw.PermissionsError,
    apsw.ReadOnlyError,
)


@contextmanager
def _translated(path: Path) -> Iterator[None]:
    """Turns SQLite's errors at a start into errors that tell the operator what to do."""
    try:
        yield
    except apsw.FullError as error:
        raise DiskFull(f"{path} cannot be used: {error}") from error
    except apsw.MisuseError as error:
        # SQLite 3.51 has SQLITE_CHECKPOINT_NOOP and refuses it. Its check-in of 11 December 2025: "Fix calls to
        # sqlite3_wal_checkpoint_v2(SQLITE_CHECKPOINT_NOOP) so that they do not return SQLITE_MISUSE."
        raise StorageError(
            f"{path} cannot be used: apsw {apsw.apsw_version()} is installed, and this build needs 3.53 or newer. "
            "Nothing is wrong with the file; scripts/setup installs what is needed"
        ) from error
    except _UNUSABLE as error:
        raise StorageError(f"{path} cannot be used: {error}") from error
    except apsw.Error as error:
        raise CorruptLog(f"{path} is damaged: {error}. {NOTHING_CHANGED}") from error
