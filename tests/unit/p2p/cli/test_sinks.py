"""The output of a gang's members is merged into one stream of complete lines, each prefixed with its rank."""

from __future__ import annotations

import os
import threading

from p2p.cli import sinks
from p2p.cli.sinks import LineSink, of_members


def test_lines_are_written_whole_with_their_prefix() -> None:
    told: list[bytes] = []
    sink = LineSink(told.append, lambda line: b"1 | " + line)
    sink(b"first\nsec")
    sink(b"ond\n\nthi")
    assert told == [b"1 | first\n", b"1 | second\n1 | \n"]
    sink(b"")
    assert told[2:] == [b"1 | thi\n"], "the end of the log flushes the partial line"
    sink(b"")
    assert len(told) == 3


def test_unterminated_line_is_not_buffered_forever() -> None:
    told: list[bytes] = []
    sink = LineSink(told.append, lambda line: b"> " + line)
    for _ in range(100):
        sink(b"x" * 1_000)
    assert sum(map(len, told)) > 100_000 - sinks.LONGEST_LINE
    assert all(piece.startswith(b"> ") and piece.endswith(b"\n") for piece in told)


def test_concurrent_members_do_not_interleave_within_lines() -> None:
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
        "stdout of rank 0", "stdout of rank 1", "stderr of rank 0", "stderr of rank 1",
    ]  # fmt: skip
