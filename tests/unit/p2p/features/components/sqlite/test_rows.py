"""A follower that writes to its copy gets each new row once, and keeps its own changes."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from p2p.features.components.sqlite import row_program, rows
from p2p.features.components.sqlite.committed import Busy
from p2p.features.components.sqlite.in_place import locked
from p2p.features.components.sqlite.rows import add_rows, last_rows
from p2p.features.components.sqlite.side_files import JOURNAL_MAGIC
from tests.unit.p2p.features.components.sqlite.jobs import content

GAMES = ("create table games (id integer primary key, name unique)", "insert into games values (1, 'a'), (2, 'b')")
THIRD = "insert into games values (3, 'c')"
both_modes = pytest.mark.parametrize("mode", ["wal", "delete"])


@pytest.fixture
def deliver(source, copy, tmp_path):
    def deliver_rows(**after):
        newer = tmp_path / "newer.db"
        newer.write_bytes(content(source))
        return add_rows(bytes(copy), bytes(newer), after)

    return deliver_rows


@both_modes
def test_last_rows_needs_no_lock_and_no_side_file(start, source, copy, tmp_path, mode):
    writer = start(source, f"pragma journal_mode = {mode}", *GAMES, 'create table "é ""x" (a)')
    writer.run("create table hidden as select 70 as _rowid_", "create table keyed (a primary key) without rowid")
    writer.run("create virtual table words using fts5(a)", "analyze")
    copy.write_bytes(content(source))
    with locked(bytes(copy)):
        assert last_rows(bytes(copy)) == {"games": 2, 'é "x': 0, "hidden": 1}
    assert list(tmp_path.glob("copy*")) == [copy]


@both_modes
def test_new_rows_arrive_once_and_own_changes_stay(start, source, copy, deliver, mode):
    start(source, f"pragma journal_mode = {mode}", *GAMES, THIRD, "alter table games add score real default 5")
    follower = start(copy, f"pragma journal_mode = {mode}", *GAMES, "delete from games where id = 2")
    follower.run("alter table games add used not null default 0", "update games set used = 1")
    for _ in range(2):
        assert deliver(games=2) == []
        assert follower.run("select * from games") == [[1, "a", 1, 5], [3, "c", 0, 5]]


def test_missing_table_is_created_with_its_rowids_and_indexes(start, source, copy, deliver):
    writer = start(source, 'create table "é x" (a, b as (a + 1))', 'create index by_a on "é x" (a)')
    writer.run('insert into "é x" (rowid, a) values (0, 1), (9, 2)')
    follower = start(copy, *GAMES)
    assert deliver() == []
    assert follower.run('select rowid, * from "é x" indexed by by_a') == [[0, 1, 2], [9, 2, 3]]


@pytest.mark.parametrize("own", [(3, "own"), (9, "c")])
def test_clashing_row_is_reported_and_the_others_arrive(start, source, copy, deliver, own):
    start(source, *GAMES, THIRD, "insert into games values (4, 'd')")
    follower = start(copy, *GAMES, f"insert into games values {own}")
    assert deliver(games=2) == ["games"]
    assert follower.run("select * from games where id > 2") == sorted([list(own), [4, "d"]])


def test_tables_without_rowids_are_reported(start, source, copy, deliver):
    others = ("create table keyed (a primary key) without rowid", "create virtual table words using fts5(a)")
    start(source, *others, *GAMES, THIRD)
    follower = start(copy, *GAMES)
    assert deliver(games=2) == ["keyed", "words"]
    assert follower.run("select count(*) from games") == [[3]]


def test_rowid_zero_in_a_table_that_was_empty_is_reported(start, source, copy, deliver):
    start(source, *GAMES, "insert into games values (0, 'z')")
    start(copy, GAMES[0])
    assert deliver(games=0) == ["games"]


def test_only_the_followers_own_triggers_insert_rows(start, source, copy, deliver):
    trigger = "create trigger to_{0} after insert on games begin insert into {0} values (new.id); end"
    shared = ("create table log (id)", *GAMES, trigger.format("log"))
    start(source, *shared, THIRD)
    follower = start(copy, *shared, "create table todo (id)", trigger.format("todo"))
    assert deliver(games=2, log=0) == []
    assert follower.run("select * from log") == follower.run("select * from todo") == [[3]]


@pytest.mark.parametrize(("mode", "begin"), [("wal", "begin immediate"), ("delete", "begin")])
def test_conflicting_transaction_is_busy(start, source, copy, deliver, mode, begin):
    start(source, *GAMES, THIRD)
    follower = start(copy, f"pragma journal_mode = {mode}", *GAMES, begin, "select * from games")
    with pytest.raises(Busy):
        deliver(games=2)
    assert follower.run("commit", "select count(*) from games") == [[2]]


@both_modes
def test_running_follower_consumes_each_row_once_while_the_node_reads_the_copy(start, source, copy, deliver, mode):
    start(source, *GAMES, THIRD)
    follower = start(copy, f"pragma journal_mode = {mode}", *GAMES)
    consumed = []
    with ThreadPoolExecutor(1) as threads:
        delivery = threads.submit(deliver, games=2)
        while not delivery.done():
            copy.read_bytes()
            consumed += follower.run("delete from games returning id")
    if isinstance(delivery.exception(), Busy):
        deliver(games=2)
    assert consumed + follower.run("select id from games") == [[1], [2], [3]]
    assert follower.run("pragma integrity_check") == [["ok"]]


def test_endless_trigger_is_stopped(start, source, copy, deliver, monkeypatch):
    start(source, *GAMES, THIRD)
    endless = "create view endless as with recursive r(n) as (select 1 union all select n from r) select max(n) from r"
    follower = start(copy, *GAMES, endless, "create trigger t after insert on games begin select * from endless; end")
    monkeypatch.setattr(rows, "MOST_ADD_SECONDS", 0.2)
    with pytest.raises(TimeoutError):
        deliver(games=2)
    assert follower.run("select count(*) from games") == [[2]]


def test_journal_of_several_databases_is_left_to_the_follower(start, source, copy, deliver):
    start(source, *GAMES)
    start(copy, *GAMES)
    Path(f"{copy}-journal").write_bytes(JOURNAL_MAGIC + bytes(600) + JOURNAL_MAGIC)
    with pytest.raises(Busy, match="other databases"):
        deliver()


def test_garbage_is_an_error(start, source, copy, deliver):
    start(source, *GAMES)
    copy.write_bytes(b"garbage" * 1000)
    assert last_rows(bytes(copy)) == {}
    with pytest.raises(OSError, match="not a database"):
        deliver()


def test_link_that_appears_after_the_check_is_an_error(start, source, copy):
    start(source, *GAMES)
    copy.symlink_to(source)
    with pytest.raises(OSError, match="symbolic link"):
        row_program.connect(bytes(copy), "mode=rw")
