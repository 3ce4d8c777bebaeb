"""A follower is warned if it stops reading a file that arrived while it was open, and only then."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from p2p.features.components.delivery import reads, unread_ends
from p2p.features.components.delivery.unread_ends import AWAITED_SECONDS, CLOSED_SECONDS, OPEN_SECONDS

pytestmark = pytest.mark.system


@pytest.fixture(params=["access times", "inotify"])
def pair(request, monkeypatch, source, follower):
    if request.param == "inotify":
        monkeypatch.setattr(unread_ends, "reads_in", lambda folder: reads.AccessEvents())
    return Pair(source, follower)


class Pair:
    """The follower's files are read only by `read`."""

    def __init__(self, source, follower):
        self.source = source
        self.follower = follower

    def deliver(self):
        self.follower.followed.deliver(self.source.publish(10), self.source.store, int)

    def append(self, name="0.jsonl"):
        self.source.appending = {name}
        self.source.write(name, b"game\n", "ab")
        self.deliver()

    def close(self):
        self.source.appending = set()
        self.deliver()

    def read(self, name="0.jsonl"):
        (self.follower.out / name).read_bytes()

    def after(self, seconds):
        """Return the warnings of the running follower."""
        self.follower.followed.check_reads()
        self.follower.now += seconds
        self.follower.followed.check_reads()
        return [warning["message"] for warning in self.follower.followed.warnings()]

    def at_exit(self):
        return self.after(0) + [warning["message"] for warning in self.follower.followed.last_warnings()]


def names(messages, name="0.jsonl"):
    return len(messages) == 1 and repr(name) in messages[0] and ".tmp" in messages[0]


def test_follower_that_waits_for_a_file_reads_it_and_exits_is_warned(pair):
    pair.append()
    pair.read()
    assert names(pair.at_exit())


@pytest.mark.parametrize("is_closed", [False, True])
def test_running_follower_is_warned_until_it_returns(pair, is_closed):
    pair.append()
    pair.read()
    pair.append()
    if is_closed:
        pair.close()
    assert pair.after((CLOSED_SECONDS if is_closed else OPEN_SECONDS) - 1) == []
    assert names(pair.after(2))
    assert names(pair.at_exit())
    pair.read()
    assert pair.at_exit() == []


@pytest.mark.parametrize("is_moved", [False, True])
def test_follower_that_takes_a_part_away_is_warned(pair, is_moved):
    pair.append()
    path = pair.follower.out / "0.jsonl"
    path.rename(pair.follower.job.cwd / "used") if is_moved else path.unlink()
    pair.append()
    assert names(pair.after(0))
    assert names(pair.at_exit())


def test_follower_that_rereads_is_not_warned_even_about_its_last_shard(pair):
    for _ in range(2):
        pair.append()
        pair.read()
    pair.append()
    assert pair.after(OPEN_SECONDS) == []
    pair.source.appending = {"0.jsonl", "1.jsonl"}
    pair.source.write("1.jsonl", b"game\n")
    pair.deliver()
    pair.read("1.jsonl")
    assert pair.at_exit() == []


def test_slow_reader_that_has_the_file_open_is_not_warned(pair):
    pair.append()
    pair.read()
    pair.append()
    pair.follower.has_reader = True
    assert pair.after(OPEN_SECONDS) == []


def test_follower_that_takes_what_there_is_and_finishes_is_not_warned(pair):
    pair.append()
    pair.after(AWAITED_SECONDS + 1)
    pair.read()
    pair.append()
    assert pair.at_exit() == []


def test_reads_by_the_node_do_not_count_and_change_no_time(pair):
    for step in range(2):
        pair.append()
        pair.follower.checkpoint(b"%d" % step)
    pair.close()
    assert pair.at_exit() == []
    status = (pair.follower.out / "0.jsonl").stat()
    assert status.st_atime_ns == status.st_mtime_ns


def test_file_that_was_complete_when_it_was_read_is_forgotten(pair):
    pair.append()
    pair.read()
    pair.close()
    assert (pair.at_exit(), pair.follower.followed.is_watching_reads) == ([], False)


@pytest.mark.parametrize(("reads_after", "is_warned"), [((), False), ((0,), True), ((0, 1), False), ((3,), False)])
def test_database_is_judged_like_a_text(pair, reads_after, is_warned):
    pair.source.out.mkdir()
    pair.source.opened.add("0.db")
    with closing(sqlite3.connect(pair.source.out / "0.db", isolation_level=None)) as database:
        database.executescript("pragma synchronous=off; create table games(moves)")
        for step in range(4):
            database.execute("insert into games values(1)")
            if step == 3:
                pair.source.opened.clear()
            pair.deliver()
            if step in reads_after:
                pair.read("0.db")
    messages = pair.at_exit()
    assert names(messages, "0.db") if is_warned else messages == []
