"""Editions and a follower's snapshots show one instant, and one file that has none holds up no other."""

from __future__ import annotations

import itertools
import mmap
import os
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

from p2p.features.components.delivery import cutting, growing_files
from p2p.snapshots.storing import mirror
from p2p.transfer.content import CHUNK_BYTES
from tests.unit.p2p.snapshots.attempt import PID, read

pytestmark = pytest.mark.system

LOCKS_ITS_DATABASE = """
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.executescript("pragma locking_mode=exclusive; pragma journal_mode=off; create table games(moves)")
print(flush=True)
sys.stdin.read()
"""


def test_game_that_is_consumed_during_a_snapshot_is_not_both_in_the_folder_and_in_the_log(
    source, follower, monkeypatch
):
    follower.get(source.saved({"1": b"1", "2": b"2"}))
    follower.write("../checkpoint/used.log", b"0\n")
    games, catch_up = ["1"], mirror.MirrorCopier.catch_up

    def consume_and_catch_up(copier, paths):
        while games:
            follower.delete(games.pop())
            follower.write("../checkpoint/used.log", b"1\n", "ab")
        return catch_up(copier, paths)

    monkeypatch.setattr(mirror.MirrorCopier, "catch_up", consume_and_catch_up)
    follower.run(30)
    del follower.snapshots[1:]
    resumed = follower.resumed()
    assert (read(resumed.out), read(resumed.out / "../checkpoint")) == ({"2": b"2"}, {"used.log": b"0\n1\n"})


def test_followers_own_map_in_the_folder_is_read_although_its_stamp_is_unchanged(follower, monkeypatch):
    monkeypatch.setattr(
        follower,
        "mapped_files",
        lambda listing: {b"received/out/seen": {PID}} if b"received/out/seen" in listing else {},
    )
    follower.write("seen", b"1")
    with (follower.out / "seen").open("r+b") as file, mmap.mmap(file.fileno(), 0) as seen:
        for step in (b"2", b"3"):
            seen[:] = step
            follower.checkpoint(step)
    assert read(follower.resumed().out) == {"seen": b"3"}


def test_edit_in_the_middle_of_a_large_growing_text_arrives(source, follower):
    source.appending.add("tasks")
    follower.get(source.appended("tasks", b"-\n" * (10 * CHUNK_BYTES)))
    for chunk in (3, 7, 11):
        with (source.out / "tasks").open("r+b") as file:
            file.seek(chunk * CHUNK_BYTES)
            file.write(b"x")
        assert follower.get(source.appended("tasks", b"done\n"))["tasks"] == (source.out / "tasks").read_bytes()


def test_database_that_stays_locked_is_withheld_alone_and_its_setting_is_named(source, follower):
    source.out.mkdir()
    source.opened.add("games.db")
    command = [sys.executable, "-c", LOCKS_ITS_DATABASE, source.out / "games.db"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as player:
        player.stdout.readline()
        source.publish(10)
        assert follower.get(source.saved({"model.pt": b"1"})) == {"model.pt": b"1"}
        assert "locking_mode=EXCLUSIVE" in source.out_folder.lateness()
    source.opened.clear()
    follower.get(source.publish(10))
    with closing(sqlite3.connect(follower.out / "games.db")) as database:
        assert database.execute("select count(*) from games").fetchall() == [(0,)]
    assert (source.pauses, source.out_folder.lateness()) == (0, "")


def test_file_that_no_try_can_capture_holds_up_no_other(source, follower, monkeypatch):
    source.appending.add("tasks")
    follower.get(source.appended("tasks", b"0000\n"))
    numbers, extends = itertools.count(1), cutting.extends

    def edit_and_compare(*arguments):
        source.write("tasks", b"%04d" % next(numbers), "r+b")
        return extends(*arguments)

    source.pause_obstacle = "it runs under a debugger"
    source.write("tasks", b"more\n", "ab")
    monkeypatch.setattr(cutting, "extends", edit_and_compare)
    assert follower.get(source.saved({"model.pt": b"1"})) == {"tasks": b"0000\n", "model.pt": b"1"}
    source.publish()
    assert "'out/tasks' kept changing" in source.out_folder.lateness()


def test_followers_log_is_not_cut_back_beside_a_folder_without_the_games_that_it_names(source, follower):
    follower.get(source.saved({"1": b"1", "2": b"2"}))
    follower.write("../checkpoint/used.log", b"0\n")
    follower.write("../checkpoint/shard-1", b"rows")
    follower.run(30)
    follower.delete("1")
    follower.write("../checkpoint/shard-2.part", b"half")
    follower.write("../checkpoint/used.log", b"1\n", "ab")
    follower.end()
    resumed = follower.resumed()
    assert ("1" in read(resumed.out)) == (read(resumed.out / "../checkpoint")["used.log"] == b"0\n")


def test_followers_own_sparse_file_keeps_its_holes(follower):
    follower.write("index", b"first")
    os.truncate(follower.out / "index", 1 << 34)
    follower.checkpoint()
    with (follower.resumed().out / "index").open("rb") as restored:
        status = os.fstat(restored.fileno())
        assert (restored.read(5), status.st_size, status.st_blocks * 512 < 3 * CHUNK_BYTES) == (b"first", 1 << 34, True)


def test_growing_files_arrive_with_lengths_that_they_had_together(source, follower, monkeypatch):
    def play():
        for name in ("a-results", "z-done"):
            source.write(name, b"1\n", "ab")

    source.appending = {"a-results", "z-done"}
    play()
    source.publish(10)
    games, catch_up = [play] * 3, growing_files.GrowingFile.catch_up
    monkeypatch.setattr(
        growing_files.GrowingFile, "catch_up", lambda file: (catch_up(file), games and games.pop()())[0]
    )
    play()
    source.publish(10)
    for number in range(len(source.editions)):
        files = follower.get(source.save(number))
        assert files.get("a-results") == files.get("z-done")


def test_growing_file_that_does_not_fit_holds_up_no_other(source, follower):
    def make_room(size):
        if size >= CHUNK_BYTES:
            raise OSError("there is no room")

    source.out_folder.capture.make_room = make_room
    source.appending.add("games")
    source.write("games", b"1\n" * CHUNK_BYTES)
    assert follower.get(source.saved({"model.pt": b"1"})) == {"model.pt": b"1"}
    source.publish()
    assert "'out/games' cannot be stored: there is no room" in source.out_folder.lateness()
