"""Files that stay open at their source, and what their delivery costs."""

from __future__ import annotations

import errno
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from random import Random

import pytest

from coordination.leader.components.following import StateOrigin
from coordination.queue.tables.snapshots import COMPLETED
from p2p.features.components.delivery import cutting
from p2p.features.components.sqlite import in_place
from p2p.filestore.storing.store import Missing
from tests.unit.p2p.features.components.delivery.folders import Follower, Source, uploaded
from tests.unit.p2p.snapshots.attempt import read

pytestmark = pytest.mark.system


def test_open_reader_gets_whole_lines_of_an_open_file(source, follower):
    name = "games.txt"
    source.appending.add(name)
    follower.get(source.appended(name, b"1\n2"))
    with (follower.out / name).open("rb") as reader:
        assert reader.read() == b"1\n"
        follower.get(source.appended(name, b"2\n3", 5))
        assert reader.read() == b"22\n"
        source.appending.clear()
        follower.get(source.publish())
        assert reader.read() == b"3"
    assert (follower.codes(), source.out_folder.lateness()) == ([], "")


def test_consumed_lines_do_not_return_with_the_next_ones(source, follower):
    follower.get(source.appended("games", b"1\n"))
    (follower.out / "games").unlink()
    assert follower.get(source.appended("games", b"2\n")) == {"games": b"2\n"}
    (follower.out / "games").write_bytes(b"")
    source.restart_node()
    assert follower.get(source.appended("games", b"3\n")) == {"games": b"3\n"}


def test_consumed_lines_do_not_return_when_their_file_is_rotated(source, follower):
    source.appending.add("games")
    follower.get(source.appended("games", b"1\n"))
    follower.delete("games")
    follower.get(source.appended("games", b"2\n"))
    source.rename("games", "games.1")
    assert follower.get(source.appended("games.1", b"3\n")) == {"games.1": b"2\n3\n"}


def test_table_that_is_replaced_by_a_longer_one_arrives_whole(source, follower):
    follower.get(source.saved({"elo.csv": b"elo\n1\n"}))
    follower.delete("elo.csv")
    source.write("next", b"elo\n1\n2\n")
    source.rename("next", "elo.csv")
    assert follower.get(source.publish()) == {"elo.csv": b"elo\n1\n2\n"}


@pytest.mark.parametrize("name", ["book.txt", "elo.csv", "games.jsonl", "state.pkl"])
def test_consumed_file_that_is_rewritten_with_more_lines_arrives_whole(source, follower, name):
    for rows in (b"elo\n1\n", b"elo\n1\n2\n"):
        follower.get(source.saved({name: rows}))
    follower.delete(name)
    assert follower.get(source.saved({name: b"elo\n1\n2\n3\n"})) == {name: b"elo\n1\n2\n3\n"}
    assert follower.codes() == ["followed_conflict"]


def test_consumed_table_keeps_its_header_when_rows_are_appended(source, follower):
    follower.get(source.saved({"elo.csv": b"elo\n1\n"}))
    follower.delete("elo.csv")
    assert follower.get(source.appended("elo.csv", b"2\n")) == {"elo.csv": b"elo\n1\n2\n"}


@pytest.mark.parametrize("name", ["games.bin", "events.out.tfevents.1"])
def test_binary_file_grows_under_its_reader(source, follower, name):
    source.opened.add("events.out.tfevents.1")
    follower.get(source.appended(name, b"\0a"))
    with (follower.out / name).open("rb") as reader:
        follower.get(source.appended(name, b"\0b"))
        assert reader.read() == b"\0a\0b"


def test_consumed_records_of_an_appended_binary_file_do_not_return(source, follower):
    follower.get(source.appended("games.rec", b"\0a"))
    follower.delete("games.rec")
    follower.get(source.appended("games.rec", b"\0b"))
    follower.checkpoint()
    assert follower.resumed().get(source.appended("games.rec", b"\0c")) == {"games.rec": b"\0b\0c"}


def test_reader_that_created_the_file_gets_all_lines_until_its_rotation(source, follower):
    source.appending.add("games.log")
    follower.write("games.log", b"")
    with (follower.out / "games.log").open("rb") as reader:
        follower.get(source.appended("games.log", b"1\n"))
        source.write("games.log", b"2\n", "ab")
        source.rename("games.log", "games.log.1")
        source.write("games.log", b"3\n")
        follower.has_reader = True
        source.publish()
        for number in range(len(source.editions)):
            follower.get(source.save(number))
        assert reader.read() == b"1\n2\n"
    assert (read(follower.out), follower.codes()) == (read(source.out), [])


def test_shards_arrive_closed_after_one_that_arrived_in_part(source, follower):
    for name in ("1.jsonl", "2.jsonl"):
        source.appending = {name}
        files = follower.get(source.appended(name, b"game\n", 18))
    assert list(files) == ["1.jsonl"]


def test_empty_file_that_is_touched_all_the_time_arrives(source, follower):
    for _ in range(15):
        editions = source.appended("alive", b"", 1)
    assert follower.get(editions) == {"alive": b""}


def test_counter_that_gains_a_digit_is_not_an_append(source, follower):
    follower.get(source.saved({"step": b"1"}))
    (follower.out / "step").unlink()
    assert follower.get(source.saved({"step": b"12\n"})) == {"step": b"12\n"}


def test_reader_of_a_file_that_starts_again_gets_a_warning(source, follower):
    source.appending.add("games.jsonl")
    follower.get(source.appended("games.jsonl", b"1\n2\n"))
    follower.has_reader = True
    assert follower.get(source.saved({"games.jsonl": b"3\n"})) == {"games.jsonl": b"3\n"}
    assert follower.codes() == ["followed_replaced"]


@pytest.mark.parametrize(
    ("name", "data"),
    [
        ("latest.pt", b"text\n"),
        ("weights.txt", b"0.5\n"),
        ("0.parquet", b"PAR1"),
        ("0.gz", b"\0\n"),
        ("shard", b""),
        ("0.jsonl", b"{}\n"),
        ("0.sgf", b"(;B[aa]\n"),
    ],
)
def test_other_open_file_is_named_within_a_minute_and_arrives_once_it_is_closed(source, follower, name, data):
    source.opened.add(name)
    assert follower.get(source.appended(name, data, 45)) == {}
    assert source.out_folder.lateness().startswith(f"'out/{name}' is open for writing")
    source.opened.clear()
    assert (follower.get(source.publish()), source.out_folder.lateness()) == ({name: data}, "")


def test_long_game_arrives_complete_once_the_player_is_known_to_close_its_files(source, follower):
    source.appending = {"game-1.jsonl"}
    assert follower.get(source.appended("game-1.jsonl", b"move\n", 3)) == {}
    source.appending = {"game-2.jsonl"}
    assert list(follower.get(source.appended("game-2.jsonl", b"move\n", 120))) == ["game-1.jsonl"]


def test_closed_game_does_not_wait_for_the_next_one_which_is_open(source, follower):
    source.write("game-1.pt", b"whole")
    source.opened.add("game-2.pt")
    assert follower.get(source.appended("game-2.pt", b"half", 10)) == {"game-1.pt": b"whole"}


def test_model_that_was_emptied_before_its_descriptor_shows_does_not_arrive(source, follower):
    for step in range(8):
        source.write("latest.pt", b"%d" % step)
        source.publish(2)
    follower.get(source.publish(5))
    for name in "abcde":  # these postpone the next edition until its deadline, which overrides all doubts
        source.write(f"{name}.pt", b"")
        source.publish(10)
    source.write("latest.pt", b"")
    received = follower.get(source.publish(18))
    assert (received["latest.pt"], received["a.pt"]) == (b"7", b"")


def test_open_file_outside_the_folder_delays_nothing(tmp_path):
    source = Source(tmp_path, output_paths=["."])
    source.open_files = lambda places: {b"declared/replay.pt": False}
    source.write("../replay.pt", b"1")
    source.write("model.pt", b"2")
    assert Follower(tmp_path, source.store).get(source.publish(5)) == {"model.pt": b"2"}


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "full"), KeyboardInterrupt()], ids=["full disk", "killed"])
@pytest.mark.parametrize("written", [0, 1, 2])
def test_interrupted_append_is_delivered_once(monkeypatch, source, follower, error, written):
    follower.get(source.appended("games", b"1\n"))
    second = source.appended("games", b"2\n")

    def copy(lines, file, size):
        file.write(lines.read(written))
        raise error

    with monkeypatch.context() as patch, pytest.raises(type(error)):
        patch.setattr(shutil, "copyfileobj", copy)
        follower.get(second)
    follower.restart_node()
    assert follower.get(second) == {"games": b"1\n2\n"}


def test_result_of_a_completed_source_extends_the_delivered_lines(source, follower):
    source.appending.add("games")
    follower.get(source.appended("games", b"1\n" * 50_000))
    (follower.out / "games").unlink()
    source.write("games", b"2\n", "ab")
    source.appending.clear()
    source.end(COMPLETED)
    assert follower.get(source.from_snapshot(StateOrigin.RESULT)) == {"games": b"2\n"}


@pytest.mark.parametrize("name", ["1.jsonl", "1.pgn"])
def test_copy_continues_its_uploaded_file_which_the_first_copy_has_too(tmp_path, name):
    store, root = uploaded(tmp_path, {name: b"old\n"})
    first, second = (Source(tmp_path, n, store, working_dir=root, array={"index": n}) for n in (0, 1))
    follower = Follower(tmp_path, store, {name: b"old\n"})
    (follower.out / name).unlink()
    assert follower.get(first.saved({name: b"old\n"}) + second.saved({name: b"old\n"})) == {}
    follower.get(second.appended(name, b"new\n"))
    assert (follower.get(first.saved({"other": b"1"})), follower.codes()) == ({name: b"new\n", "other": b"1"}, [])


def test_uploaded_game_that_one_copy_has_deleted_does_not_return_from_another(tmp_path):
    store, root = uploaded(tmp_path, {"old": b"0"})
    first, second = (Source(tmp_path, n, store, working_dir=root, array={"index": n}) for n in (0, 1))
    follower = Follower(tmp_path, store, {"old": b"0"})
    assert follower.get(second.publish()) == {}
    assert follower.get(first.saved({"old": b"0"})) == {}


def test_name_clash_does_not_replace_the_file_of_an_earlier_run(tmp_path, source):
    follower = Follower(tmp_path, source.store, {"game.copy1": b"0"})
    files = follower.get(source.saved({"game": b"1"}) + Source(tmp_path, 1, source.store).saved({"game": b"2"}))
    assert sorted(files.values()) == [b"0", b"1", b"2"]


# -- databases ---------------------------------------------------------------------------------------------------------


@pytest.fixture(params=["wal", "delete"])
def player(request, source):
    source.out.mkdir()
    source.opened.add("games.db")
    with closing(sqlite3.connect(source.out / "games.db", isolation_level=None)) as database:
        database.executescript(
            f"pragma synchronous=off; pragma journal_mode={request.param}; "
            "create table games(moves); insert into games values(1)"
        )
        yield database


def connected(follower):
    return closing(sqlite3.connect(follower.out / "games.db", isolation_level=None))


def games(database):
    return [moves for (moves,) in database.execute("select moves from games")]


LEARNER = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1])
database.execute("pragma journal_mode=wal")
for _ in range(2):
    print(database.execute("select moves from games").fetchall(), flush=True)
    sys.stdin.read()
"""


def test_open_connection_sees_committed_rows(source, follower, player):
    assert list(follower.get(source.publish(10))) == ["games.db"]
    command = [sys.executable, "-c", LEARNER, follower.out / "games.db"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as learner:
        assert learner.stdout.readline() == b"[(1,)]\n"
        player.executescript("update games set moves = 2; begin; insert into games values(3)")
        follower.get(source.publish(5))
        assert (learner.communicate()[0], follower.codes()) == (b"[(2,)]\n", [])


def test_delivery_waits_for_the_end_of_a_transaction_and_says_so(source, follower, player):
    follower.get(source.publish(10))
    player.execute("insert into games values(2)")
    editions = source.saved({"done": b"1"})
    with in_place.locked(bytes(follower.out / "games.db")):
        assert "done" not in follower.get(editions)
    assert follower.obstacles == {"a.0": "'games.db' cannot be updated while this job has a transaction open in it"}
    assert "done" in follower.get(editions)


def test_database_is_not_replaced_while_the_follower_has_a_journal_for_it(source, follower):
    def save(moves):
        source.out.mkdir(exist_ok=True)
        with closing(sqlite3.connect(source.out / "next", isolation_level=None)) as database:
            database.executescript(f"create table games(moves); insert into games values({moves})")
        source.rename("next", "games.db")
        return source.publish()

    follower.get(save(1))
    editions = save(2)
    program = "import sqlite3, sys; (db := sqlite3.connect(sys.argv[1])).execute('delete from games'); input('.')"
    command = [sys.executable, "-c", program, follower.out / "games.db"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as learner:
        assert learner.stdout.read(1) == b"."
        assert ("games.db-journal" in follower.get(editions), list(follower.obstacles)) == (True, ["a.0"])
        learner.communicate(b"\n")
    follower.get(editions)
    with connected(follower) as database:
        assert games(database) == [2]


def test_missing_piece_leaves_the_database_as_it_was(source, follower, player):
    before = follower.get(source.publish(10))
    player.execute("insert into games values(randomblob(200000))")
    editions = source.publish(5)
    source.store.object_path(editions[0].files[b"games.db"].pieces[-1].object).unlink()
    with pytest.raises(Missing):
        follower.get(editions)
    assert read(follower.out) == before


def test_rows_that_the_follower_has_deleted_do_not_return_even_after_it_has_moved(source, follower, player):
    follower.get(source.publish(10))
    for number in (2, 3):
        with connected(follower) as learner:
            learner.execute("delete from games")
        follower.checkpoint(b"%d" % number)
        follower = follower.resumed()
        player.execute("insert into games values(?)", (number,))
        follower.get(source.publish(5))
        with connected(follower) as learner:
            assert games(learner) == [number]


# -- costs -------------------------------------------------------------------------------------------------------------


def new_bytes(source):
    """Return what a node that has the previous edition must download for the newest."""
    before, now = ([source.store.tree(root) for root in roots] for roots in source.editions[-2:])
    had = {entry.content for tree in before for entry in tree.entries}
    trees = [tree for tree in now if tree not in before]
    return sum(len(tree.raw) + sum(entry.size for entry in tree.entries if entry.content not in had) for tree in trees)


def test_new_line_costs_a_piece(source, follower):
    source.appending.add("games.jsonl")
    source.appended("games.jsonl", Random(0).randbytes(5_000_000).hex("\n", 100).encode())
    assert follower.get(source.appended("games.jsonl", b"\n")) == read(source.out)
    assert new_bytes(source) < cutting.SMALL_BYTES + 10_000


def test_new_row_costs_a_few_pieces(source, player):
    player.executemany("insert into games values(randomblob(?))", [(100_000,)] * 30)
    source.publish(10)
    player.execute("insert into games values(2)")
    source.publish(5)
    assert new_bytes(source) < 4 * cutting.SMALL_BYTES


def test_new_file_does_not_cost_the_list_of_all_files(source):
    for number in range(1_000):
        source.write(f"{number}.json", b"[0]")
    source.publish(5)
    for number in range(1_000, 1_003):
        source.appended(f"{number}.json", b"[%d]" % number, 6)
    assert new_bytes(source) < 1_000
    assert len(source.save()[0].files) == 1_003
