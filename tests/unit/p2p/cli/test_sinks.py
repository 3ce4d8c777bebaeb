"""The output of several members of a gang in one stream: whole lines, each with whose it is."""

from __future__ import annotations

import os
import threading

from p2p.cli import sinks
from p2p.cli.sinks import Lines, of_members


def test_lines_come_whole_with_whose_they_are() -> None:
    told: list[bytes] = []
    one = Lines(told.append, lambda line: b"1 | " + line)
    one(b"first\nsec")
    one(b"ond\n\nthi")
    assert told == [b"1 | first\n", b"1 | second\n1 | \n"]
    one(b"")
    assert told[2:] == [b"1 | thi\n"], "the log ends"
    one(b"")
    assert len(told) == 3


def test_a_line_without_an_end_is_not_held_for_ever() -> None:
    told: list[bytes] = []
    one = Lines(told.append, lambda line: b"> " + line)
    for _ in range(100):
        one(b"x" * 1_000)
    assert sum(map(len, told)) > 100_000 - sinks.LONGEST_LINE
    assert all(piece.startswith(b"> ") and piece.endswith(b"\n") for piece in told)


def test_members_that_write_at_the_same_time_do_not_write_into_each_others_lines() -> None:
    reading, writing = os.pipe()
    got = bytearray()

    def read() -> None:
        while chunk := os.read(reading, 65_536):
            got.extend(chunk)

    reader = threading.Thread(target=read)
    reader.start()
    with os.fdopen(writing, "w") as stream:
        ranks = range(12)
        of = sinks.members(stream, ranks, raw=False)
        text = {rank: b"".join(b"%d of %d %s\n" % (n, rank, b"x" * 50) for n in range(2_000)) for rank in ranks}
        threads = [threading.Thread(target=of[rank], args=(text[rank],)) for rank in ranks]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    reader.join()
    os.close(reading)
    for rank in ranks:
        mark = b"%2d | " % rank
        mine = [line.removeprefix(mark) for line in bytes(got).splitlines() if line.startswith(mark)]
        assert b"\n".join(mine) + b"\n" == text[rank]


def test_every_member_has_both_streams() -> None:
    assert [str(source) for source in of_members([0, 1])] == [
        "stdout of member 0", "stdout of member 1", "stderr of member 0", "stderr of member 1",
    ]  # fmt: skip
