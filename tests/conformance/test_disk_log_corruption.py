"""Power failures and disk corruption, simulated by truncating, tearing and flipping bits in copies of ``raft.db``.

A power failure may lose any part of the write in progress, but no synced data, so every acknowledged entry must
survive. A bad disk may change any byte. Then either every acknowledged entry survives or the store fails to open.
"""

from __future__ import annotations

import errno
import os
import random
import shutil
from collections.abc import Iterator
from pathlib import Path

import apsw
import pytest

from coordination.queue.database import found_no_room
from p2p.raft.effects import Entry, HardState
from p2p.raft.storage import CorruptLog, DiskFull, StorageError, wal
from p2p.raft.storage.disk import CHECKPOINT_PAGES, KEPT_LOG_BYTES, DiskLog
from p2p.system.ids import Index, NodeId, Term
from tests.conformance.stores import NODE, VOTER, append, entries, entry, load, voters
from tests.support.platforms.mounts import mounted

pytestmark = pytest.mark.system

SECTOR = 512
ROUNDS = [
    int(os.environ.get("P2P_CAMPAIGN", "0")) or 50,
    pytest.param(1_000, marks=pytest.mark.campaign("crashes")),
]


def copy(source: Path, target: Path) -> Path:
    """Copy the files as a crash would leave them."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target)
    (target / "raft.db-shm").unlink(missing_ok=True)  # shared memory does not survive
    return target


def wal_of(folder: Path) -> Path:
    return folder / "raft.db-wal"


def acked_log(folder: Path, seed: int = 0, floor: int | None = None) -> tuple[DiskLog, list[Entry]]:
    """Return an open log with appends of various sizes, and its acknowledged entries."""
    rng = random.Random(seed)
    folder.mkdir()
    log = DiskLog(folder / "raft.db", NODE)
    load(log)
    acked: list[Entry] = []
    for _ in range(rng.randint(3, 12)):
        batch = tuple(entry(len(acked) + 1 + n, body=rng.randbytes(rng.choice([0, 30, 300, 9_000]))) for n in range(4))
        log.append(batch, HardState(Term(1), VOTER), Index(len(acked) if floor is None else floor))
        acked.extend(batch)
    return log, acked


def opened(folder: Path) -> tuple[DiskLog, list[Entry], int]:
    log = DiskLog(folder / "raft.db", NODE, check_copy=False)
    loaded = load(log)
    return log, log.read(loaded.first, loaded.last), loaded.acked_floor


@pytest.mark.parametrize("last_bytes", [10, 3_000, 40_000], ids=["one page", "a few pages", "many pages"])
def test_a_power_cut_at_any_sector_of_the_last_append_loses_only_that_append(tmp_path: Path, last_bytes: int) -> None:
    log, acked = acked_log(tmp_path / "data")
    before = wal_of(tmp_path / "data").stat().st_size
    last = entry(len(acked) + 1, body=b"x" * last_bytes)
    log.append((last,), None, Index(len(acked)))
    whole = wal_of(tmp_path / "data").stat().st_size
    assert whole > before
    cuts = [*range(before, whole, SECTOR), whole]
    found = set()
    for at in cuts:
        folder = copy(tmp_path / "data", tmp_path / "cut")
        os.truncate(wal_of(folder), at)
        again, kept, _ = opened(folder)
        assert kept in (acked, [*acked, last]), f"cut at byte {at} of {whole}"
        found.add(len(kept))
        again.append((entry(len(kept) + 1, 2),), HardState(Term(2), VOTER), Index(len(kept)))
        again.close()
        assert opened(folder)[1] == [*kept, entry(len(kept) + 1, 2)], f"cut at byte {at} of {whole}"
    assert found == {len(acked), len(acked) + 1}


def test_a_power_cut_that_lost_any_of_the_last_appends_sectors_loses_only_that_append(tmp_path: Path) -> None:
    """Disks reorder writes, so any subset of the unsynced sectors may keep its old contents."""
    log, acked = acked_log(tmp_path / "data")
    before = wal_of(tmp_path / "data").stat().st_size
    batch = tuple(entry(len(acked) + 1 + n, body=bytes([n]) * 5_000) for n in range(8))
    log.append(batch, None, Index(len(acked)))
    whole = wal_of(tmp_path / "data").read_bytes()
    sectors = list(range(before, len(whole), SECTOR))
    for seed in range(150):
        rng = random.Random(seed)
        torn = bytearray(whole)
        for at in rng.sample(sectors, rng.randint(1, len(sectors))):
            torn[at : at + SECTOR] = bytes(len(torn[at : at + SECTOR]))
        folder = copy(tmp_path / "data", tmp_path / "cut")
        wal_of(folder).write_bytes(torn)
        kept = opened(folder)[1]
        assert kept in (acked, [*acked, *batch]), f"seed {seed}"


@pytest.mark.parametrize("truncate", [3, 6])
def test_a_power_cut_at_any_sector_of_a_truncation_leaves_the_old_log_or_the_new_one(
    tmp_path: Path, truncate: int
) -> None:
    log, acked = acked_log(tmp_path / "data", floor=2)
    before = wal_of(tmp_path / "data").stat().st_size
    batch = tuple(entry(truncate + n, 2, bytes([n]) * 5_000) for n in range(4))
    log.append(batch, HardState(Term(2), None), Index(2), Index(truncate))
    whole = wal_of(tmp_path / "data").stat().st_size
    found = set()
    for at in [*range(before, whole, SECTOR), whole]:
        folder = copy(tmp_path / "data", tmp_path / "cut")
        os.truncate(wal_of(folder), at)
        again, kept, floor = opened(folder)
        new = kept == [*acked[: truncate - 1], *batch]
        assert new or kept == acked, f"cut at byte {at} of {whole}"
        assert (again._state["term"], floor) == (2 if new else 1, 2)
        again.close()
        found.add(new)
    assert found == {True, False}


def test_a_power_cut_at_any_sector_of_a_reset_leaves_the_old_log_or_the_new_base(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log, acked = acked_log(tmp_path / "data")
    before = wal_of(tmp_path / "data").stat().st_size
    monkeypatch.setattr(log, "_checkpoint", lambda mode: False)
    log.reset(Index(1_000), Term(7), b"c" * 16, voters("n1@d1"))
    whole = wal_of(tmp_path / "data").stat().st_size
    found = set()
    for at in [*range(before, whole, SECTOR), whole]:
        folder = copy(tmp_path / "data", tmp_path / "cut")
        os.truncate(wal_of(folder), at)
        again, kept, floor = opened(folder)
        new = floor == 1_000
        assert kept == ([] if new else acked), f"cut at byte {at} of {whole}"
        assert again.chain_at(Index(1_000)) == (b"c" * 16 if new else None)
        again.close()
        found.add(new)
    assert found == {True, False}


def test_leftovers_of_two_crashes_are_not_reported_as_corruption(tmp_path: Path) -> None:
    log, acked = acked_log(tmp_path / "data")
    folder = tmp_path / "data"
    for crash in range(4):
        size = wal_of(folder).stat().st_size
        batch = tuple(entry(len(acked) + 1 + n, 1, bytes([n]) * 6_000) for n in range(12 - 3 * crash))
        log.append(batch, None, Index(len(acked)))
        torn = bytearray(wal_of(folder).read_bytes())
        torn[size + 100] ^= 0xFF  # the first frame of the write is lost, the rest of it is there
        folder = copy(folder, tmp_path / f"crash{crash}")
        wal_of(folder).write_bytes(torn)
        log, kept, _ = opened(folder)
        assert kept == acked
        more = entry(len(acked) + 1, 1, b"after crash %d" % crash)
        log.append((more,), None, Index(len(acked)))
        acked.append(more)


def flipped(folder: Path, name: str, rng: random.Random) -> str:
    path = folder / name
    body = bytearray(path.read_bytes())
    at, bit = rng.randrange(len(body)), rng.randrange(8)
    body[at] ^= 1 << bit
    path.write_bytes(body)
    return f"{name} byte {at} bit {bit}"


def check_flips(original: Path, acked: list[Entry], name: str, scratch: Path, rounds: int) -> tuple[int, int]:
    """Return the numbers of complete loads and of rejections. Any other outcome fails the test."""
    whole = refused = 0
    for seed in range(rounds):
        folder = copy(original, scratch)
        where = flipped(folder, name, random.Random(seed))
        sides = {path.name: path.read_bytes() for path in folder.iterdir()}
        try:
            log = DiskLog(folder / "raft.db", NODE, check_copy=False)
            try:
                loaded = log.load(applied=Index(0))
                assert loaded.hard_state == HardState(Term(1), VOTER), f"seed {seed}, {where}"
                kept = log.read(loaded.first, loaded.last)
                assert kept == acked, f"seed {seed}, {where}: {len(kept)} of {len(acked)} entries"
            finally:
                log.close()
        except StorageError as error:  # one header bit makes the file read-only
            assert ("Nothing was changed" if isinstance(error, CorruptLog) else "cannot be used") in str(error)
            for path, content in sides.items():
                assert (folder / path).read_bytes() == content, f"seed {seed}, {where}: {path} was changed"
            refused += 1
        else:
            whole += 1
    return whole, refused


@pytest.mark.parametrize("rounds", ROUNDS)
def test_flipped_bit_in_the_wal_is_harmless_or_detected(tmp_path: Path, rounds: int) -> None:
    """In an idle log the last transaction only raises the floor, so no entry can be mistaken for a torn write."""
    log, acked = acked_log(tmp_path / "data")
    log.append((), None, Index(len(acked)))
    _, refused = check_flips(tmp_path / "data", acked, "raft.db-wal", tmp_path / "flip", rounds)
    assert refused > rounds // 2


@pytest.mark.parametrize("rounds", ROUNDS)
def test_flipped_bit_in_the_main_file_is_harmless_or_detected(tmp_path: Path, rounds: int) -> None:
    log, acked = acked_log(tmp_path / "data", seed=1)
    log.append((), None, Index(len(acked)))
    log.close()
    whole, refused = check_flips(tmp_path / "data", acked, "raft.db", tmp_path / "flip", rounds)
    assert whole and refused


def test_page_missing_its_last_row_is_rejected(tmp_path: Path) -> None:
    """The remaining rows are valid, and the newest entries are above the floor."""
    log, acked = acked_log(tmp_path / "data")
    log.close()
    body = (tmp_path / "data/raft.db").read_bytes()
    refused = 0
    for at in range(4096, len(body), 4096):
        if body[at] not in (0x02, 0x05, 0x0A, 0x0D) or (rows := int.from_bytes(body[at + 3 : at + 5], "big")) == 0:
            continue
        folder = copy(tmp_path / "data", tmp_path / "flip")
        (folder / "raft.db").write_bytes(body[: at + 3] + (rows - 1).to_bytes(2, "big") + body[at + 5 :])
        try:
            assert opened(folder)[1] == acked, f"the page at {at}"
        except CorruptLog:
            refused += 1
    assert refused


def test_wal_corrupt_before_its_last_transaction_is_rejected(tmp_path: Path) -> None:
    """SQLite alone would silently drop the synced transactions after the corruption."""
    _, acked = acked_log(tmp_path / "data")
    folder = copy(tmp_path / "data", tmp_path / "flip")
    body = bytearray(wal_of(folder).read_bytes())
    body[32 + 24 + 100] ^= 1
    wal_of(folder).write_bytes(body)
    with pytest.raises(CorruptLog, match="damaged before its last transaction"):
        DiskLog(folder / "raft.db", NODE)
    plain = apsw.Connection(str(folder / "raft.db"))
    assert plain.execute("SELECT count(*) FROM log").fetchone() != (len(acked),)
    plain.close()


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE meta SET value = 0 WHERE key = 'term'",
        "UPDATE meta SET value = NULL WHERE key = 'voted_for'",
        "UPDATE meta SET value = 1 WHERE key = 'acked_floor'",
        "UPDATE meta SET value = 2 WHERE key = 'base'",
        "UPDATE meta SET value = 2 WHERE key = 'base_term'",
        "UPDATE meta SET value = 'a@b;' WHERE key = 'base_config'",
        "UPDATE meta SET value = 'c2' WHERE key = 'cluster'",
        "UPDATE meta SET value = '7' WHERE key = 'inode'",
        "DELETE FROM meta WHERE key = 'voted_for'",
        "DROP TABLE log",
        "DROP TABLE meta",
        "UPDATE log SET body = NULL WHERE idx = 1",
    ],
)
def test_changed_term_vote_floor_base_or_table_is_rejected(tmp_path: Path, sql: str) -> None:
    log, _ = acked_log(tmp_path / "data")
    log.close()
    connection = apsw.Connection(str(tmp_path / "data/raft.db"))
    if sql.startswith("UPDATE log"):
        connection.execute("PRAGMA writable_schema = ON")
        connection.execute("UPDATE sqlite_master SET sql = replace(sql, 'NOT NULL', '') WHERE name = 'log'")
        connection.close()
        connection = apsw.Connection(str(tmp_path / "data/raft.db"))
    connection.execute(sql)
    connection.close()
    with pytest.raises(CorruptLog):
        load(DiskLog(tmp_path / "data/raft.db", NODE))


@pytest.mark.parametrize("body", [b"not a database at all, but long enough" * 20, b"SQLite format 3\0" + bytes(4_080)])
def test_file_that_is_not_a_journal_is_rejected_with_a_message(tmp_path: Path, body: bytes) -> None:
    (tmp_path / "raft.db").write_bytes(body)
    with pytest.raises(StorageError, match=r"raft\.db"):
        load(DiskLog(tmp_path / "raft.db", NODE))
    assert (tmp_path / "raft.db").read_bytes() == body


def test_unreadable_path_is_rejected_with_a_message(tmp_path: Path) -> None:
    (tmp_path / "raft.db").mkdir()
    with pytest.raises(StorageError, match="cannot be used"):
        DiskLog(tmp_path / "raft.db", NODE)


def test_external_reader_does_not_block_the_journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, acked = acked_log(tmp_path / "data")
    reader = apsw.Connection(str(tmp_path / "data/raft.db"), flags=apsw.SQLITE_OPEN_READONLY)
    reader.execute("BEGIN")
    reader.execute("SELECT count(*) FROM log").fetchall()
    monkeypatch.setattr(log, "_checkpoint_at", 1)
    append(log, len(acked) + 1, len(acked) + 1)
    log.close()
    reader.close()
    assert opened(tmp_path / "data")[1] == [*acked, entry(len(acked) + 1)]


def test_checkpoints_keep_the_write_ahead_log_short(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2p.raft.storage.disk.CHECKPOINT_PAGES", 50)
    log = DiskLog(tmp_path / "raft.db", NODE)
    load(log)
    largest = 0
    for n in range(0, 400, 4):
        log.append(tuple(entry(n + k, body=b"y" * 1_000) for k in range(1, 5)), None, Index(n))
        largest = max(largest, wal_of(tmp_path).stat().st_size)
    assert largest < 100 * 4_200
    assert opened(copy(tmp_path, tmp_path.parent / "copy"))[1] == log.read(Index(1), Index(400))


def test_appends_never_wait_for_a_reader_and_rarely_retry_the_checkpoint(tmp_path: Path) -> None:
    log, acked = acked_log(tmp_path / "data")
    reader = apsw.Connection(str(tmp_path / "data/raft.db"), flags=apsw.SQLITE_OPEN_READONLY)
    reader.execute("BEGIN; SELECT count(*) FROM log").fetchall()
    waits: list[int] = []
    log._db.set_busy_handler(lambda tries: bool(waits.append(tries)))
    last = len(acked)
    while log._pages < 2 * CHECKPOINT_PAGES:
        append(log, last := last + 1, last)
        assert log._checkpoint_at > log._pages
    reader.close()
    assert not waits
    append(log, last + 1, last + 1)
    log.append((entry(last + 2, body=bytes(4096 * CHECKPOINT_PAGES)),), None, Index(0))
    append(log, last + 3, last + 3)
    assert log._pages < 10, "the WAL has restarted"


def written_over(folder: Path) -> tuple[DiskLog, list[Entry]]:
    """Like `acked_log`, but the write-ahead log has restarted and has hundreds of stale frames past its end."""
    log, acked = acked_log(folder)
    size = 0
    while size < (size := wal_of(folder).stat().st_size):
        acked.append(entry(len(acked) + 1))
        log.append(acked[-1:], None, Index(len(acked) - 1))
    return log, acked


def test_small_appends_reuse_the_wal_instead_of_growing_it(tmp_path: Path) -> None:
    log, acked = written_over(tmp_path / "data")
    size = wal_of(tmp_path / "data").stat().st_size
    append(log, len(acked) + 1, len(acked) + 20)
    assert wal_of(tmp_path / "data").stat().st_size == size > 1 << 20


def test_wal_shrinks_after_a_large_append(tmp_path: Path) -> None:
    log, acked = acked_log(tmp_path / "data")
    log.append((entry(len(acked) + 1, body=bytes(3 * KEPT_LOG_BYTES)),), None, Index(0))
    append(log, len(acked) + 2, len(acked) + 2)
    assert wal_of(tmp_path / "data").stat().st_size <= KEPT_LOG_BYTES


def test_stale_frames_left_by_a_power_cut_are_not_reported_as_corruption(tmp_path: Path) -> None:
    """A frame header may span two sectors, of which only one was written."""
    log, acked = written_over(tmp_path / "data")
    old = wal_of(tmp_path / "data").read_bytes()
    last = entry(len(acked) + 1, body=random.Random(0).randbytes(600_000))
    log.append((last,), None, Index(len(acked)))
    new = wal_of(tmp_path / "data").read_bytes()
    changed = [at for at in range(0, len(new), SECTOR) if new[at : at + SECTOR] != old[at : at + SECTOR]]
    headers = range(wal.HEADER_BYTES, len(new), wal.FRAME_HEADER_BYTES + 4096)
    across = [at // SECTOR * SECTOR for at in headers if at % SECTOR + wal.FRAME_HEADER_BYTES > SECTOR]
    losses = [[at + side] for at in across if at in changed for side in (0, SECTOR)]
    assert len(losses) >= 8
    losses += [random.Random(seed).sample(changed, len(changed) // 2) for seed in range(20)]
    for lost in losses:
        torn = bytearray(new)
        for at in lost:
            torn[at : at + SECTOR] = old[at : at + SECTOR]
        folder = copy(tmp_path / "data", tmp_path / "cut")
        wal_of(folder).write_bytes(torn)
        assert opened(folder)[1] == acked, f"without the sectors at {lost[:5]}"


def test_corruption_is_detected_in_every_frame_of_a_reused_wal(tmp_path: Path) -> None:
    log, acked = written_over(tmp_path / "data")
    for _ in range(40):
        acked.append(entry(len(acked) + 1))
        log.append(acked[-1:], None, Index(len(acked) - 1))
    frames = log._pages
    log.append((), None, Index(len(acked)))
    for frame in range(frames):
        folder = copy(tmp_path / "data", tmp_path / "flip")
        body = bytearray(wal_of(folder).read_bytes())
        body[wal.HEADER_BYTES + frame * (wal.FRAME_HEADER_BYTES + 4096) + 100] ^= 1
        wal_of(folder).write_bytes(body)
        with pytest.raises(CorruptLog):
            opened(folder)


def test_failed_append_raises_and_writes_nothing(tmp_path: Path) -> None:
    log = DiskLog(tmp_path / "raft.db", NodeId("n1"))
    load(log)
    append(log, 1, 2)
    with pytest.raises(apsw.ConstraintError):
        log.append((*entries(3, 3), *entries(2, 2)), HardState(Term(9), None), Index(2))
    log.append(entries(3, 3), None, Index(2))
    assert load(log).hard_state == HardState(Term(1), VOTER)
    assert opened(copy(tmp_path, tmp_path.parent / "copy"))[1] == [*entries(1, 3)]


# -- full disk ---------------------------------------------------------------------------------------------------------


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 2 MB."""
    folder = tmp_path / "small"
    folder.mkdir()
    with mounted(folder, "-t", "tmpfs", "-o", "size=2m", "none") as why:
        if why:
            pytest.skip(f"needs a file system of its own: {why}")
        yield folder


def fill(folder: Path, leave: int) -> Path:
    """Create a file that leaves only `leave` bytes free."""
    ballast = folder / "ballast"
    with ballast.open("wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(4096))
        except OSError as error:
            assert error.errno == errno.ENOSPC
        file.truncate(file.tell() - leave)
    return ballast


@pytest.mark.parametrize("leave", [0, 4_096, 16_384, 65_536])
def test_full_disk_stores_a_whole_batch_or_raises_disk_full(small_disk: Path, leave: int) -> None:
    log = DiskLog(small_disk / "raft.db", NODE)
    load(log)
    append(log, 1, 3, floor=3)
    ballast = fill(small_disk, leave)
    acked, refused = [*entries(1, 3)], 0
    for n in range(30):
        batch = [entry(len(acked) + 1 + k, body=bytes([n]) * 3_000) for k in range(n % 4 + 1)]
        try:
            log.append(batch, HardState(Term(1), VOTER), Index(len(acked)))
            acked += batch
        except DiskFull as error:
            assert "no room" in str(error)
            refused += 1
        assert log.read(Index(1), Index(999)) == acked
    assert refused > 5
    folder = small_disk.parent / "crashed"
    again, kept, _ = opened(copy(small_disk, folder))
    assert kept == acked
    again.close()
    ballast.unlink()
    append(log, len(acked) + 1, len(acked) + 5)
    acked += entries(len(acked) + 1, len(acked) + 5)
    assert opened(copy(small_disk, folder))[1] == acked
    log.close()
    assert opened(small_disk)[1] == acked


def test_closing_on_a_full_disk_loses_nothing(small_disk: Path) -> None:
    log = DiskLog(small_disk / "raft.db", NODE)
    load(log)
    append(log, 1, 200, floor=3)
    ballast = fill(small_disk, 0)
    log.close()
    with pytest.raises(DiskFull, match="cannot be used"):
        opened(small_disk)
    ballast.unlink()
    assert opened(small_disk)[1] == [*entries(1, 200)]


def test_torn_write_after_a_disk_full_error_is_not_reported_as_corruption(small_disk: Path) -> None:
    """The frames of the failed write must not remain after those of the torn write."""
    log = DiskLog(small_disk / "raft.db", NODE)
    load(log)
    append(log, 1, 3)
    ballast = fill(small_disk, 200_000)
    with pytest.raises(DiskFull):
        log.append([entry(4, body=b"x" * 400_000)], None, Index(3))
    ballast.unlink()
    append(log, 4, 4)
    at = wal_of(small_disk).stat().st_size if log._pages == 0 else 32 + log._pages * (24 + 4_096)
    log.append([entry(5, body=b"y" * 20_000)], None, Index(4))
    folder = copy(small_disk, small_disk.parent / "crashed")
    torn = bytearray(wal_of(folder).read_bytes())
    torn[at + 100] ^= 0xFF
    wal_of(folder).write_bytes(torn)
    again, kept, _ = opened(folder)
    assert kept == [*entries(1, 4)]
    again.close()
    log.close()


@pytest.mark.parametrize(
    ("code", "system", "full"),
    [
        (apsw.SQLITE_FULL, 0, True),
        (apsw.SQLITE_IOERR_WRITE, errno.EIO, False),
        (apsw.SQLITE_IOERR_WRITE, errno.EDQUOT, True),
        (apsw.SQLITE_IOERR_SHMSIZE, errno.ENOSPC, True),
        (apsw.SQLITE_IOERR_FSYNC, errno.ENOSPC, False),
        (apsw.SQLITE_IOERR_DIR_FSYNC, errno.ENOSPC, False),
        (apsw.SQLITE_CORRUPT, errno.ENOSPC, False),
    ],
)
def test_only_space_errors_outside_fsync_count_as_a_full_disk(code: int, system: int, full: bool) -> None:
    assert found_no_room(apsw.exception_for(code), system) is full
