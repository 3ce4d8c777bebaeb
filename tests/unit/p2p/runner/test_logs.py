"""The size cap on stdout and stderr, and reading logs while they are being trimmed."""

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
from p2p.runner.attempts import RunnerAttempt
from p2p.runner.logs import StreamCap, tail
from p2p.runner.protocol import StartSpec
from p2p.runner.stream import CHUNK, CapturedStream, StreamCut
from tests.support.patience import HUNG

PAGE = 4096
CAP = 10 * PAGE


class Written:
    """A capped stream, and a copy of everything written to it."""

    def __init__(self, path: Path, *, holes: bool) -> None:
        path.touch()
        self.path = path
        self.cap = StreamCap(str(path), CAP, holes=holes)
        self.stream = CapturedStream(str(path))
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


def test_reader_resumes_from_its_offset(written):
    """Offsets stay valid across trims, and always refer to the bytes that were written there."""
    at, told = 0, b""
    for number in range(5_000):
        written.write(b"%d\n" % number * (number % 50))
        written.cap.enforce()
        if number % 3 == 0:
            for offset, piece in CapturedStream(str(written.path)).chunks(at, len(written.data)):
                assert offset == at, "unread data was dropped"
                told += piece
                at += len(piece)
    assert told == written.data[:at] and at > 5 * CAP


def test_reader_behind_the_trim_gets_the_new_start_offset(written):
    written.write(b"a" * 2 * CAP)
    written.cap.enforce()
    start = written.stream.look().start
    assert start > CAP
    offset, piece = written.stream.read(5, 100)
    assert (offset, piece) == (start, b"a" * 100)
    assert written.stream.read(3 * CAP, 100)[1] == b""


def test_last_lines_are_found_across_chunk_and_trim_boundaries(written):
    for first in range(0, 30_000, 1_000):
        written.write(b"".join(b"%d\n" % number for number in range(first, first + 1_000)))
        written.cap.enforce()
    assert written.stream.look().start > 0
    for wanted in (0, 1, 2, 900, 4_000):
        kept = written.stream.look()
        told = b"".join(piece for _, piece in written.stream.chunks(written.stream.last_lines(wanted, kept), kept.size))
        assert told == b"".join(b"%d\n" % number for number in range(30_000 - wanted, 30_000))
    assert written.stream.last_lines(100_000, kept) == kept.start


def test_concurrent_trims_keep_the_newest_half(written):
    """The second trim must not replace the half that the first one kept with nothing."""
    with ThreadPoolExecutor(2) as threads:
        for _ in range(50):
            written.write(b"x" * 2 * CAP)
            cuts = [threads.submit(written.cap.enforce) for _ in range(2)]
            assert sorted(cut.result() for cut in cuts) == [False, True]
            assert len(written.kept()) >= CAP // 2


def numbered(path: Path, stop: threading.Event) -> None:
    """Writes nine-byte numbered lines, so that the content identifies its offset."""
    at = 0
    with path.open("ab", buffering=0) as file:
        while not stop.is_set():
            at += file.write(b"".join(b"%08d\n" % (at // 9 + n) for n in range(500)))


def test_concurrent_writing_trimming_and_reading_return_consistent_data(written, request):
    """Detects zeros from a hole, misplaced bytes and duplicates.

    Without holes, bytes written between reading the file's size and truncating it are not counted. Offsets may then
    drift, but each chunk must still be contiguous.
    """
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


def test_trim_between_lookup_and_read_is_detected(tmp_path, monkeypatch):
    """After the trim, the file position that was looked up holds other data."""
    written, real, cuts = Written(tmp_path / "stdout", holes=False), CapturedStream._read, []
    written.write(bytes(range(256)) * 1_000)

    def read(stream: CapturedStream, cut: StreamCut, offset: int, most: int) -> tuple[int, bytes]:
        if not cuts:
            cuts.append(written.cap.enforce())
            written.write(bytes(range(256)) * 100)
        return real(stream, cut, offset, most)

    monkeypatch.setattr(CapturedStream, "_read", read)
    offset, piece = written.stream.read(1_000, 100)
    assert cuts == [True] and offset > 1_000
    assert piece == written.data[offset : offset + 100]


@pytest.mark.parametrize("there", [b"", b"before\n"], ids=["the first line", "another line"])
def test_data_written_during_a_lookup_is_not_reported_as_dropped(tmp_path, monkeypatch, there):
    """Otherwise readers would skip that data and report the log as capped."""
    file, read = tmp_path / "stdout", os.pread
    file.write_bytes(there)

    def written_meanwhile(fd: int, length: int, at: int) -> bytes:
        try:
            return read(fd, length, at)
        finally:
            with file.open("ab") as job:
                job.write(b"now\n")

    monkeypatch.setattr(os, "pread", written_meanwhile)
    monkeypatch.delattr(os, "lseek")  # a log without holes needs no seek
    stream = CapturedStream(str(file))
    assert stream.look().start == 0
    assert stream.read(len(there), 100)[0] == len(there)


def test_trim_falls_back_to_copying_without_hole_support(tmp_path, monkeypatch):
    def refuse(*_: object) -> int:
        logs.ctypes.set_errno(errno.EOPNOTSUPP)
        return -1

    monkeypatch.setattr(logs, "_fallocate", refuse)
    written = Written(tmp_path / "stdout", holes=True)
    written.write(bytes(range(256)) * 1_000)
    assert written.cap.enforce()
    assert written.data.endswith(written.kept()) and (tmp_path / "stdout.cut").exists()
    assert written.on_disk() <= CAP + 2 * PAGE


def test_file_over_the_maximum_size_is_restarted(tmp_path, monkeypatch):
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


def test_interrupted_trim_does_not_block_readers(tmp_path):
    written = Written(tmp_path / "stdout", holes=False)
    written.write(b"here")
    written.stream.write_cut(StreamCut(1, 0, 0))
    assert written.stream.read(0, 100) == (0, b"here")


@pytest.mark.parametrize(
    ("size", "has_ended", "starting", "wakes"),
    [(0, False, 0, 1), (CAP // 2, False, 0, 5), (CAP // 2, True, 0, 1), (CAP // 2, False, 100, 1)],
    ids=["small", "large", "ended", "crowd"],
)
def test_log_cap_thread_wakeups_per_iteration(tmp_path, monkeypatch, size, has_ended, starting, wakes):
    slept: list[float] = []
    clock = SimpleNamespace(sleep=slept.append, monotonic=lambda: sum(slept) * 1.001)  # no sleep is exact
    monkeypatch.setattr(background_tasks, "time", clock)
    attempt = RunnerAttempt.from_spec(StartSpec("job", 1, ["true"], {}, str(tmp_path)), "")
    (tmp_path / "stdout").write_bytes(bytes(size))
    pair = logs.LogPair(attempt.directory, CAP)
    pair.enforce()  # the log does not grow after this
    attempt.logs = None if has_ended else pair
    background_tasks._cap_for_a_turn([attempt], starting)
    assert len(slept) == wakes


def test_stream_that_is_not_a_plain_file_is_left_alone(tmp_path):
    """Opening a pipe would block the watcher indefinitely."""
    os.mkfifo(tmp_path / "stdout")
    (tmp_path / "victim").write_bytes(b"x" * 2 * CAP)
    (tmp_path / "stderr").symlink_to(tmp_path / "victim")
    for name in ("stdout", "stderr", "missing"):
        assert not StreamCap(str(tmp_path / name), CAP).enforce()
        assert CapturedStream(str(tmp_path / name)).look() == (0, 0)
        assert CapturedStream(str(tmp_path / name)).read(0, 10) == (0, b"")
    assert (tmp_path / "victim").stat().st_size == 2 * CAP


def test_tail_includes_data_from_before_a_trim(tmp_path):
    written = Written(tmp_path / "stderr", holes=False)
    written.write(b"x" * 2 * CAP + b"\nearlier\n")
    written.cap.enforce()
    written.write(b"later\n")
    assert tail(str(tmp_path)).endswith("\nearlier\nlater")
    assert tail(str(tmp_path / "nowhere")) == ""


@pytest.fixture
def disk_use() -> Iterator[Callable[[Path], list[int]]]:
    """Samples a directory's disk usage about every millisecond."""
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
    """``yes`` writes over a gigabyte a second. Its output is counted and trimmed, but never blocked."""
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
    stream = CapturedStream(spec.directory + "/stdout")
    kept = stream.look()
    assert kept.size >= seen and kept.size - kept.start <= cap
    assert set(b"".join(piece for _, piece in stream.chunks(kept.start, kept.size))) == {ord("y"), ord("\n")}
    # The peak between trims depends on CPU contention, so check only that trimming keeps happening.
    assert min(on_disk[len(on_disk) // 2 :]) < 2.5 * cap


async def test_burst_between_checks_is_trimmed_before_the_exit_is_reported(running):
    spec = await running.start("job", "head -c 5000000 /dev/zero >&2; exit 1", log_cap_bytes=100_000)
    await running.exited("job")
    assert sum(path.stat().st_blocks * 512 for path in Path(spec.directory).glob("stderr*")) <= 100_000 + PAGE
