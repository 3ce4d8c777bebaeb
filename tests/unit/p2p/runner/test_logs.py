"""The bound on stdout and stderr, and what a reader finds of them whatever was cut meanwhile."""

from __future__ import annotations

import asyncio
import errno
import os
import re
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from p2p.runner import background_tasks, logs
from p2p.runner.attempts import Attempt
from p2p.runner.logs import StreamCap, tail
from p2p.runner.protocol import StartSpec
from p2p.runner.stream import CHUNK, Cut, Stream
from tests.support.patience import HUNG

PAGE = 4096
CAP = 10 * PAGE


class Written:
    """A stream, and all that was ever written to it."""

    def __init__(self, path: Path, *, holes: bool) -> None:
        path.touch()
        self.path = path
        self.cap = StreamCap(str(path), CAP, holes=holes)
        self.stream = Stream(str(path))
        self.data = bytearray()

    def write(self, data: bytes) -> None:
        with self.path.open("ab") as file:
            file.write(data)
        self.data += data

    def kept(self) -> bytes:
        kept = self.stream.look()
        assert kept.size == len(self.data) == self.cap.written_bytes()
        pieces = list(self.stream.chunks(0, kept.size))
        assert not pieces or pieces[0][0] == kept.start
        return b"".join(piece for _, piece in pieces)

    def on_disk(self) -> int:
        return sum(path.stat().st_blocks * 512 for path in self.path.parent.glob(f"{self.path.name}*"))


@pytest.fixture(params=[True, False], ids=["by a hole", "by copying"])
def written(request, tmp_path) -> Written:
    return Written(tmp_path / "stdout", holes=request.param)


def test_stream_up_to_its_cap_is_kept_whole(written):
    written.write(b"x" * CAP)
    assert not written.cap.enforce()
    assert written.kept() == b"x" * CAP
    assert [path.name for path in written.path.parent.iterdir()] == ["stdout"]


def test_stream_over_its_cap_keeps_the_newest_half(written):
    written.write(bytes(range(256)) * 1_000)
    assert written.cap.enforce()
    kept = written.kept()
    assert written.data.endswith(kept) and CAP // 2 <= len(kept) < CAP // 2 + PAGE
    assert written.on_disk() <= CAP + PAGE


def test_stream_never_keeps_more_than_its_cap_and_loses_nothing_in_the_middle(written):
    for number in range(4_500):
        written.write(b"line %d\n" % number * 5)
        written.cap.enforce()
        if number % 97 == 0:
            kept = written.kept()
            assert len(kept) <= CAP and written.data.endswith(kept)
            assert written.on_disk() <= CAP + 2 * PAGE
    assert len(written.data) > 5 * CAP


def test_a_reader_that_comes_back_goes_on_where_it_was(written):
    """The offset it counts is for good, whatever was cut in between, and what it gets is what was written there."""
    at, told = 0, b""
    for number in range(5_000):
        written.write(b"%d\n" % number * (number % 50))
        written.cap.enforce()
        if number % 3 == 0:
            for offset, piece in Stream(str(written.path)).chunks(at, len(written.data)):
                assert offset == at, "nothing was dropped that it had not read yet"
                told += piece
                at += len(piece)
    assert told == written.data[:at] and at > 5 * CAP


def test_a_reader_that_was_away_for_long_learns_where_the_rest_begins(written):
    written.write(b"a" * 2 * CAP)
    written.cap.enforce()
    start = written.stream.look().start
    assert start > CAP
    offset, piece = written.stream.read(5, 100)
    assert (offset, piece) == (start, b"a" * 100)
    assert written.stream.read(3 * CAP, 100)[1] == b""


def test_last_lines_are_found_over_every_border(written):
    for first in range(0, 30_000, 1_000):
        written.write(b"".join(b"%d\n" % number for number in range(first, first + 1_000)))
        written.cap.enforce()
    assert written.stream.look().start > 0
    for wanted in (0, 1, 2, 900, 4_000):
        kept = written.stream.look()
        told = b"".join(piece for _, piece in written.stream.chunks(written.stream.last_lines(wanted, kept), kept.size))
        assert told == b"".join(b"%d\n" % number for number in range(30_000 - wanted, 30_000))
    assert written.stream.last_lines(100_000, kept) == kept.start


def test_two_threads_that_cut_at_once_keep_what_the_first_one_kept(written):
    """Found by the fast writer below: the second one replaced the kept half by nothing."""
    with ThreadPoolExecutor(2) as threads:
        for _ in range(50):
            written.write(b"x" * 2 * CAP)
            cuts = [threads.submit(written.cap.enforce) for _ in range(2)]
            assert sorted(cut.result() for cut in cuts) == [False, True]
            assert len(written.kept()) >= CAP // 2


def numbered(path: Path, stop: threading.Event) -> None:
    """Every byte tells its place: eight digits and a line's end at each multiple of nine."""
    at = 0
    with path.open("ab", buffering=0) as file:
        while not stop.is_set():
            at += file.write(b"".join(b"%08d\n" % (at // 9 + n) for n in range(500)))


def test_a_fast_writer_a_cutter_and_a_reader_never_mix_anything_up(written, request):
    """Zeros of a hole, bytes of another place, or a byte twice would show at once. Without holes, what is written in
    the microseconds between a file's size being looked at and its being emptied is not counted, so that there the
    places may be off; what is told must hang together all the same."""
    stop, off = threading.Event(), 0
    exact = "hole" in request.node.callspec.id

    def cut() -> None:
        while not stop.is_set():
            written.cap.enforce()

    workers = [threading.Thread(target=work) for work in (lambda: numbered(written.path, stop), cut)]
    for worker in workers:
        worker.start()
    try:
        at = pieces = 0
        while pieces < 60 or at <= 10 * CAP:
            offset, piece = written.stream.read(at, CHUNK)
            assert offset >= at
            if not exact and (line := re.search(rb"(?:^|\n)(\d{8})\n", piece)):
                off = int(line[1]) * 9 - offset - line.start(1)
                assert off >= 0
            place = offset + off
            whole = b"".join(b"%08d\n" % n for n in range(place // 9, (place + len(piece)) // 9 + 1))
            assert piece == whole[place % 9 :][: len(piece)] or len(piece) < 18, offset
            at = offset + len(piece)
            pieces += bool(piece)
    finally:
        stop.set()
        for worker in workers:
            worker.join()


def test_a_cut_that_comes_between_looking_and_reading_is_noticed(tmp_path, monkeypatch):
    """By then the place that was looked up is another's."""
    written, real, cuts = Written(tmp_path / "stdout", holes=False), Stream._read, []
    written.write(bytes(range(256)) * 1_000)

    def read(stream: Stream, cut: Cut, offset: int, most: int) -> tuple[int, bytes]:
        if not cuts:
            cuts.append(written.cap.enforce())
            written.write(bytes(range(256)) * 100)
        return real(stream, cut, offset, most)

    monkeypatch.setattr(Stream, "_read", read)
    offset, piece = written.stream.read(1_000, 100)
    assert cuts == [True] and offset > 1_000
    assert piece == written.data[offset : offset + 100]


@pytest.mark.parametrize("there", [b"", b"before\n"], ids=["the first line", "another line"])
def test_what_is_written_while_one_looks_is_not_taken_for_dropped(tmp_path, monkeypatch, there):
    """Readers then began behind it, and were told that the log is capped."""
    file, seek = tmp_path / "stdout", os.lseek
    file.write_bytes(there)

    def written_meanwhile(fd: int, at: int, how: int) -> int:
        try:
            return seek(fd, at, how)
        finally:
            with file.open("ab") as job:
                job.write(b"now\n")

    monkeypatch.setattr(os, "lseek", written_meanwhile)
    stream = Stream(str(file))
    assert stream.look().start == 0
    assert stream.read(len(there), 100)[0] == len(there)


def test_a_file_system_without_holes_is_told_from_one_with_them(tmp_path, monkeypatch):
    def refuse(*_: object) -> int:
        logs.ctypes.set_errno(errno.EOPNOTSUPP)
        return -1

    monkeypatch.setattr(logs, "_fallocate", refuse)
    written = Written(tmp_path / "stdout", holes=True)
    written.write(bytes(range(256)) * 1_000)
    assert written.cap.enforce()
    assert written.data.endswith(written.kept()) and (tmp_path / "stdout.cut").exists()
    assert written.on_disk() <= CAP + 2 * PAGE


def test_a_file_that_grew_beyond_all_bounds_begins_anew(tmp_path, monkeypatch):
    monkeypatch.setattr(logs, "MAX_FILE_BYTES", 5 * CAP)
    written = Written(tmp_path / "stdout", holes=True)
    for number in range(5_000):
        written.write(b"%d\n" % number * 10)
        written.cap.enforce()
        if number % 50 == 0:
            kept = written.kept()
            assert written.data.endswith(kept) and len(kept) <= CAP
            assert written.path.stat().st_size <= 5 * CAP + PAGE
    assert written.stream.read_cut().number > 0 and len(written.data) > 10 * CAP / 2


def test_a_cut_that_was_broken_off_does_not_hold_a_reader_for_ever(tmp_path):
    written = Written(tmp_path / "stdout", holes=False)
    written.write(b"here")
    written.stream.write_cut(Cut(1, 0, 0))
    assert written.stream.read(0, 100) == (0, b"here")


def test_what_an_earlier_version_cut_is_read(tmp_path):
    (tmp_path / "stdout.old").write_bytes(b"[runner: 5000 bytes were dropped here, the log is capped]\nolder\n")
    (tmp_path / "stdout").write_bytes(b"newer\n")
    stream = Stream(str(tmp_path / "stdout"))
    kept = stream.look()
    assert kept.size == 5000 + len(b"older\nnewer\n")
    assert b"".join(piece for _, piece in stream.chunks(5000, kept.size)) == b"older\nnewer\n"


@pytest.mark.parametrize(
    ("has_ended", "starting", "wakes"), [(False, 0, 5), (True, 0, 1), (False, 100, 1)], ids=["quiet", "ended", "crowd"]
)
def test_how_often_the_thread_of_the_caps_wakes_up_in_a_turn(tmp_path, monkeypatch, has_ended, starting, wakes):
    slept: list[float] = []
    clock = SimpleNamespace(sleep=slept.append, monotonic=lambda: sum(slept) * 1.001)  # no sleep is exact
    monkeypatch.setattr(background_tasks, "time", clock)
    attempt = Attempt.from_spec(StartSpec("job", 1, ["true"], {}, str(tmp_path)), "")
    attempt.logs = None if has_ended else logs.LogPair(attempt.directory, CAP)
    background_tasks._cap_for_a_turn([attempt], starting)
    assert len(slept) == wakes


def test_stream_that_is_not_a_plain_file_is_left_alone(tmp_path):
    """Opening a pipe would block the watcher for ever."""
    os.mkfifo(tmp_path / "stdout")
    (tmp_path / "victim").write_bytes(b"x" * 2 * CAP)
    (tmp_path / "stderr").symlink_to(tmp_path / "victim")
    for name in ("stdout", "stderr", "missing"):
        assert not StreamCap(str(tmp_path / name), CAP).enforce()
        assert Stream(str(tmp_path / name)).look() == (0, 0)
        assert Stream(str(tmp_path / name)).read(0, 10) == (0, b"")
    assert (tmp_path / "victim").stat().st_size == 2 * CAP


def test_tail_reaches_back_over_a_cut(tmp_path):
    written = Written(tmp_path / "stderr", holes=False)
    written.write(b"x" * 2 * CAP + b"\nearlier\n")
    written.cap.enforce()
    written.write(b"later\n")
    assert tail(str(tmp_path)).endswith("\nearlier\nlater")
    assert tail(str(tmp_path / "nowhere")) == ""


@pytest.fixture
def disk_use() -> Iterator[Callable[[Path], list[int]]]:
    """Looks at a folder's use of the disk every millisecond or so."""
    stop, threads = threading.Event(), []

    def watch(folder: Path) -> list[int]:
        seen: list[int] = []

        def look() -> None:
            while not stop.is_set():
                seen.append(sum(entry.stat().st_blocks * 512 for entry in os.scandir(folder)))
                time.sleep(0.001)

        threads.append(threading.Thread(target=look))
        threads[-1].start()
        return seen

    yield watch
    stop.set()
    for thread in threads:
        thread.join()


async def test_fast_writer_is_held_to_its_cap(running, disk_use):
    """``yes`` writes a gigabyte a second and more; it is counted, cut, and never stopped."""
    cap = 16 << 20
    spec = await running.start("job", "/usr/bin/yes", log_cap_bytes=cap)
    await running.reported("job", "running")
    on_disk = disk_use(Path(spec.directory))
    seen = 0
    async with asyncio.timeout(HUNG):
        while seen < 20 * cap:
            (sample,) = await running.client.sample()
            assert sample.stdout_bytes >= seen, "the total only grows"
            seen = sample.stdout_bytes
    await running.client.stop("job", 1, reason="cancelled", grace_seconds=5)
    assert (await running.exited("job")).signal == 15
    stream = Stream(spec.directory + "/stdout")
    kept = stream.look()
    assert kept.size >= seen and kept.size - kept.start <= cap
    assert set(b"".join(piece for _, piece in stream.chunks(kept.start, kept.size))) == {ord("y"), ord("\n")}
    # How high it goes between two looks is decided by who else wants the cores; that it is cut again and again is not.
    assert min(on_disk[len(on_disk) // 2 :]) < 2.5 * cap


async def test_burst_that_ends_between_two_looks_is_cut_before_the_end_is_told(running):
    spec = await running.start("job", "head -c 5000000 /dev/zero >&2; exit 1", log_cap_bytes=100_000)
    await running.exited("job")
    assert sum(path.stat().st_blocks * 512 for path in Path(spec.directory).glob("stderr*")) <= 100_000 + PAGE
