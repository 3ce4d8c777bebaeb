"""Opening a ``raft.db`` that has an older format or was copied or moved."""

from __future__ import annotations

import hashlib
import os
import shutil
from pathlib import Path
from typing import Any
from zlib import crc32

import apsw
import pytest

from p2p.raft.effects import Config, HardState
from p2p.raft.storage import CopiedStore, CorruptLog, StorageError, WrongStore, identity, meta
from p2p.raft.storage.disk import DiskLog
from p2p.raft.storage.identity import FileLocation, place_of
from p2p.system.ids import ClusterId, Index, NodeId, Term
from tests.conformance.stores import NODE, VOTER, append, config_entry, entries, entry, load, voters

SELF = f"n1@{'d' * 32}"
SCHEMA_1 = """
CREATE TABLE meta (key TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE log (idx INTEGER PRIMARY KEY, term INTEGER NOT NULL, crc INTEGER NOT NULL, chain BLOB NOT NULL,
                  body BLOB NOT NULL);
"""


def format_1(path: Path, last: int = 6, base: int = 0, floor: int = 4, voted: str | None = "n1") -> None:
    """Write a file in format 1, including its checksums."""
    db = apsw.Connection(str(path))
    db.execute("PRAGMA journal_mode = WAL").fetchall()
    with db:
        db.execute(SCHEMA_1)
        running, base_chain = bytes(16), bytes(16)
        for n in range(1, last + 1):
            term, body = 1 + n // 4, b"body %d" % n
            running = hashlib.sha256(running + b"%d:%d:" % (n, term) + body).digest()[:16]
            if n <= base:
                base_chain = running
                continue
            crc = crc32(body, crc32(b"%d:%d" % (n, term)))
            db.execute("INSERT INTO log VALUES (?, ?, ?, ?, ?)", (n, term, crc, running, body))
        meta: dict[str, Any] = {
            "format": 1, "cluster": "c1", "node": "n1", "disk": "d" * 32, "term": 5, "voted_for": voted,
            "acked_floor": floor, "base": base, "base_chain": base_chain,
        }  # fmt: skip
        for item in (*meta.items(), ("seal", crc32(repr(sorted(meta.items())).encode()))):
            db.execute("INSERT INTO meta VALUES (?, ?)", item)
    db.close()


def kept(base: int, last: int = 6) -> list[Any]:
    return [entry(n, 1 + n // 4) for n in range(base + 1, last + 1)]


@pytest.mark.parametrize(("base", "voted"), [(0, "n1"), (0, None), (2, "n1"), (5, "n1"), (6, None)])
def test_format_1_store_migrates_to_a_single_voter_cluster(tmp_path: Path, base: int, voted: str | None) -> None:
    format_1(tmp_path / "raft.db", base=base, voted=voted)
    for _ in range(2):
        log = DiskLog(tmp_path / "raft.db", NODE)
        loaded = load(log)
        assert (loaded.identity.cluster, loaded.identity.voter) == ("c1", SELF)
        assert loaded.hard_state == HardState(Term(5), SELF if voted else None)
        assert (loaded.first, loaded.last, loaded.acked_floor, loaded.torn) == (base + 1, 6, 4, 0)
        assert (loaded.base, loaded.base_term, loaded.base_config) == (base, 0, voters(SELF))
        assert log.read(Index(1), Index(9)) == kept(base)
        assert log.term_at(Index(base)) == (0 if base == 0 else None)
        log.close()
    log = DiskLog(tmp_path / "raft.db", NODE)
    load(log)
    log.append((config_entry(7, voters(SELF, "n2@x"), 6), entry(8, 6)), None, Index(6))
    log.close()
    log = DiskLog(tmp_path / "raft.db", NODE)
    assert load(log).configs == ((7, voters(SELF, "n2@x")),)
    assert log.read(Index(1), Index(9)) == [*kept(base), config_entry(7, voters(SELF, "n2@x"), 6), entry(8, 6)]
    log.compact(Index(8))
    assert (load(log).base_term, load(log).base_config) == (6, voters(SELF, "n2@x"))


def test_migration_records_the_location_of_the_store(tmp_path: Path) -> None:
    format_1(tmp_path / "raft.db")
    log = DiskLog(tmp_path / "raft.db", NODE)
    load(log)
    log.close()
    shutil.copyfile(tmp_path / "raft.db", tmp_path / "copy.db")
    with pytest.raises(CopiedStore):
        DiskLog(tmp_path / "copy.db", NODE)


def test_migration_truncates_a_torn_tail(tmp_path: Path) -> None:
    format_1(tmp_path / "raft.db")
    db = apsw.Connection(str(tmp_path / "raft.db"))
    db.execute("UPDATE log SET body = x'00' WHERE idx = 6")
    db.close()
    log = DiskLog(tmp_path / "raft.db", NODE)
    loaded = load(log)
    assert (loaded.torn, loaded.last) == (1, 5)
    log.close()
    assert load(DiskLog(tmp_path / "raft.db", NODE)).last == 5


def test_corrupt_format_1_store_is_rejected_and_not_migrated(tmp_path: Path) -> None:
    format_1(tmp_path / "raft.db")
    db = apsw.Connection(str(tmp_path / "raft.db"))
    db.execute("UPDATE log SET body = x'00' WHERE idx = 3")
    db.close()
    before = (tmp_path / "raft.db").read_bytes()
    log = DiskLog(tmp_path / "raft.db", NODE)
    with pytest.raises(CorruptLog, match="Nothing was changed"):
        load(log)
    log.close()
    assert (tmp_path / "raft.db").read_bytes() == before


def test_a_power_cut_at_any_sector_of_the_migration_leaves_a_store_of_either_format(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "data").mkdir()
    format_1(tmp_path / "data/raft.db", base=2)
    log = DiskLog(tmp_path / "data/raft.db", NODE)

    def cut() -> bool:
        raise KeyboardInterrupt

    monkeypatch.setattr(log, "_checkpoint", cut)
    with pytest.raises(KeyboardInterrupt):
        load(log)
    whole = (tmp_path / "data/raft.db-wal").stat().st_size
    formats = set()
    for at in [*range(0, whole, 512), whole]:
        shutil.rmtree(tmp_path / "cut", ignore_errors=True)
        shutil.copytree(tmp_path / "data", tmp_path / "cut")
        (tmp_path / "cut/raft.db-shm").unlink()
        os.truncate(tmp_path / "cut/raft.db-wal", at)
        again = DiskLog(tmp_path / "cut/raft.db", NODE, check_copy=False)
        formats.add(again._state["format"])
        loaded = load(again)
        assert (loaded.identity.voter, loaded.base_config, loaded.last) == (SELF, voters(SELF), 6)
        assert again.read(Index(1), Index(9)) == kept(2)
        again.close()
    assert formats == {1, 2}


def test_a_store_of_format_1_can_be_reset_before_it_is_loaded(tmp_path: Path) -> None:
    format_1(tmp_path / "raft.db")
    log = DiskLog(tmp_path / "raft.db", NODE)
    log.reset(Index(9), Term(7), b"c" * 16, voters("n2@x"))
    append(log, 10, 11, term=8)
    log.close()
    loaded = load(DiskLog(tmp_path / "raft.db", NODE), applied=9)
    assert (loaded.base, loaded.last, loaded.base_config) == (9, 11, voters("n2@x"))


def test_newer_format_is_rejected(tmp_path: Path) -> None:
    log = DiskLog(tmp_path / "raft.db", NODE)
    load(log)
    with log._transaction() as changes:
        changes["format"] = 3
    log.close()
    with pytest.raises(WrongStore, match=r"format 3; this build reads 2"):
        DiskLog(tmp_path / "raft.db", NODE)


@pytest.mark.parametrize("column", ["kind = 1", "kind = 'x'", "term = 1.5", "term = 9", "crc = 0", "chain = 'x'"])
def test_changed_entry_column_is_rejected(tmp_path: Path, column: str) -> None:
    log = DiskLog(tmp_path / "raft.db", NODE)
    load(log)
    append(log, 1, 3)
    log.close()
    db = apsw.Connection(str(tmp_path / "raft.db"))
    db.execute(f"UPDATE log SET {column} WHERE idx = 2")
    db.close()
    with pytest.raises(CorruptLog):
        load(DiskLog(tmp_path / "raft.db", NODE))


def test_outdated_sqlite_is_not_reported_as_corruption(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    load(DiskLog(tmp_path / "raft.db", NODE))
    monkeypatch.setattr(apsw, "SQLITE_CHECKPOINT_NOOP", -2)  # an unknown mode, as NOOP is to SQLite 3.51
    with pytest.raises(StorageError, match="needs 3") as refused:
        DiskLog(tmp_path / "raft.db", NODE)
    assert not isinstance(refused.value, CorruptLog)


# -- copies ----------------------------------------------------------------------------------------------------------

MADE = FileLocation("m1", "8:1", "77", "boot1")
PLACES = {
    "the same": (MADE, False, False),
    "another machine id: a recreated container": (MADE._replace(machine="m2"), False, True),
    "no machine id": (MADE._replace(machine=""), False, False),
    "another inode: a restored backup": (MADE._replace(inode="78"), True, False),
    "another device: a cloned image": (MADE._replace(device="8:2"), True, False),
    "another number of the same device after a reboot": (MADE._replace(device="8:2", boot="boot2"), False, False),
    "a restored backup after a reboot": (MADE._replace(inode="78", boot="boot2"), True, False),
    "no boot id, and another device": (MADE._replace(device="8:2", boot=""), False, False),
    "another machine's copy": (FileLocation("m2", "8:2", "78", "boot3"), True, True),
    "a device that has another number after each mount": (MADE._replace(device="0:51"), False, False),
    "a copy on such a device": (MADE._replace(device="0:51", inode="78"), True, False),
}


@pytest.mark.parametrize(("now", "copied", "moved"), PLACES.values(), ids=PLACES)
def test_copy_is_detected_by_inode_and_device_and_move_by_machine_id(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, now: FileLocation, copied: bool, moved: bool
) -> None:
    monkeypatch.setattr("p2p.raft.storage.disk.place_of", lambda path: MADE)
    log = DiskLog(tmp_path / "raft.db", NODE)
    first = load(log)
    assert not first.moved
    append(log, 1, 3, floor=3)
    log.close()
    before = (tmp_path / "raft.db").read_bytes()
    monkeypatch.setattr("p2p.raft.storage.disk.place_of", lambda path: now)
    if copied:
        with pytest.raises(CopiedStore, match="--adopt"):
            DiskLog(tmp_path / "raft.db", NODE)
        assert (tmp_path / "raft.db").read_bytes() == before
        return
    for _ in range(2):
        log = DiskLog(tmp_path / "raft.db", NODE)
        loaded = load(log)
        assert (loaded.identity, loaded.moved, loaded.last) == (first.identity, moved, 3)
        log.close()


def test_a_device_is_compared_with_the_one_since_the_last_reboot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(place: FileLocation) -> None:
        monkeypatch.setattr("p2p.raft.storage.disk.place_of", lambda path: place)
        log = DiskLog(tmp_path / "raft.db", NODE)
        load(log)
        log.close()

    start(MADE)
    start(MADE._replace(device="8:2", boot="boot2"))
    with pytest.raises(CopiedStore):
        start(MADE._replace(device="8:1", boot="boot2"))
    start(MADE._replace(device="8:1", boot="boot3"))


def test_store_without_a_boot_id_opens(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def blank(node: NodeId, place: FileLocation) -> meta.Meta:
        rows = real(node, place)
        del rows["boot"]
        return rows

    real = meta.blank
    monkeypatch.setattr(meta, "blank", blank)
    monkeypatch.setattr("p2p.raft.storage.disk.place_of", lambda path: MADE)
    log = DiskLog(tmp_path / "raft.db", NODE)
    log.close()
    monkeypatch.setattr("p2p.raft.storage.disk.place_of", lambda path: MADE._replace(device="8:2"))
    log = DiskLog(tmp_path / "raft.db", NODE)
    load(log)
    log.close()


def test_inode_number_beyond_sqlite_integer_range_is_stored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2p.raft.storage.disk.place_of", lambda path: MADE._replace(inode=str(2**64 - 1)))
    for _ in range(2):
        log = DiskLog(tmp_path / "raft.db", NODE)
        load(log)
        log.close()


def test_place_of_reads_the_file_location_and_machine_id(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "file"
    path.touch()
    monkeypatch.setattr(identity, "MACHINE_ID", tmp_path / "machine-id")
    found = path.stat()
    boot = identity.BOOT_ID.read_text().strip()
    assert place_of(path) == FileLocation(
        "", f"{os.major(found.st_dev)}:{os.minor(found.st_dev)}", str(found.st_ino), boot
    )
    (tmp_path / "machine-id").write_bytes(b"0123abc\n")
    assert place_of(path).machine == "0123abc"
    (tmp_path / "machine-id").write_bytes(b"\xff")
    assert place_of(path).machine == ""
    path.rename(tmp_path / "renamed")
    assert not place_of(tmp_path / "renamed").is_copy_of(place_of(tmp_path / "renamed"))
    shutil.copyfile(tmp_path / "renamed", path)
    assert place_of(path).is_copy_of(place_of(tmp_path / "renamed"))


def test_adopted_identity_is_checkpointed_before_it_is_returned(tmp_path: Path) -> None:
    """Corruption in the last WAL transaction looks like a torn write. If the identity were stored there, the copy could
    vote as the original again."""
    log = DiskLog(tmp_path / "raft.db", NODE)
    load(log)
    log.found(ClusterId("c1"), Config())
    append(log, 1, 3)
    log.close()
    shutil.copyfile(tmp_path / "raft.db", tmp_path / "copy.db")
    log = DiskLog(tmp_path / "copy.db", NODE, adopt=True)
    adopted = load(log).identity
    assert (tmp_path / "copy.db-wal").stat().st_size == 0
    log._db.close(True)
    Path(tmp_path / "copy.db-wal").unlink(missing_ok=True)
    Path(tmp_path / "copy.db-shm").unlink(missing_ok=True)
    log = DiskLog(tmp_path / "copy.db", NODE)
    loaded = load(log)
    assert loaded.identity == adopted
    assert loaded.identity.cluster == "c1"
    assert log.read(Index(1), Index(3)) == [*entries(1, 3)]


@pytest.mark.parametrize("how", ["found", "join", "reset"])
def test_new_cluster_or_base_is_checkpointed_immediately(tmp_path: Path, how: str) -> None:
    log = DiskLog(tmp_path / "raft.db", NODE)
    load(log)
    log.append((), HardState(Term(2), VOTER), Index(0))
    if how == "found":
        log.found(ClusterId("c1"), voters(SELF))
    elif how == "join":
        log.join(ClusterId("c1"))
    else:
        log.reset(Index(5), Term(1), b"c" * 16, voters(SELF))
    assert (tmp_path / "raft.db-wal").stat().st_size == 0
    log.close()
