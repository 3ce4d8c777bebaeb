"""Messages and later attempts start on a new line, and a redirected stdout gets only the job's bytes."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path

import pytest

from p2p.cli import sinks
from p2p.cli.follow import Sink
from p2p.cli.output import terminal
from p2p.cli.output.open_line import STDERR_LINE


@contextmanager
def redirected(out: Path, err: Path) -> Iterator[list[Sink]]:
    """The sinks of stdout and stderr."""
    STDERR_LINE.reset()
    with out.open("a") as stdout, err.open("a") as stderr, redirect_stdout(stdout), redirect_stderr(stderr):
        yield list(sinks.both().values())
    STDERR_LINE.reset()


@pytest.mark.parametrize("stream", [0, 1], ids=["stdout", "stderr"])
@pytest.mark.parametrize(
    ("pieces", "added"),
    [([b"\r8.43s", b"/it]"], b"\n"), ([b"50%\r"], b"\n"), ([b"a", b"\n"], b""), ([b"a\n", b"\x1b[0m"], b"")],
)
def test_message_starts_on_a_new_line(tmp_path: Path, stream: int, pieces: list[bytes], added: bytes) -> None:
    with redirected(tmp_path / "both", tmp_path / "both") as streams:
        for piece in pieces:
            streams[stream](piece)
        terminal.say("one")
        terminal.say("two")
    assert (tmp_path / "both").read_bytes() == b"".join(pieces) + added + b"p2pctl: one\np2pctl: two\n"


@pytest.fixture
def stderr_is_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(terminal, "is_terminal", lambda stream: stream is sys.stderr)


def test_logs_that_share_a_file_get_no_newline_between_them(tmp_path: Path) -> None:
    with redirected(tmp_path / "both", tmp_path / "both") as (out, err):
        out(b"out")
        out(b"")
        err(b"err")
    assert (tmp_path / "both").read_bytes() == b"outerr"


@pytest.mark.usefixtures("stderr_is_terminal")
@pytest.mark.parametrize(("piece", "added"), [(b"50%", b"\n"), (b"done\n", b"")])
def test_message_starts_on_a_new_line_after_output_that_tee_may_show(
    tmp_path: Path, piece: bytes, added: bytes
) -> None:
    reader, writer = os.pipe()
    with os.fdopen(reader, "rb") as piped:
        with os.fdopen(writer, "wb"), redirected(tmp_path / "out", tmp_path / "err"):
            terminal.log_writer(writer)(piece)
            terminal.write("one", sys.stderr)
            terminal.write("two", sys.stderr)
        assert piped.read() == piece
    assert (tmp_path / "err").read_bytes() == added + b"one\ntwo\n"


@pytest.mark.usefixtures("stderr_is_terminal")
def test_next_attempt_starts_on_a_new_line_except_in_a_redirected_stdout(tmp_path: Path) -> None:
    with redirected(tmp_path / "out", tmp_path / "err") as (out, err):
        for piece in (b"first", b"", b"second\n", b""):
            err(piece)
            out(piece.strip())
        terminal.say("done")
    assert (tmp_path / "out").read_bytes() == b"firstsecond"
    assert (tmp_path / "err").read_bytes() == b"first\nsecond\np2pctl: done\n"


@pytest.mark.usefixtures("stderr_is_terminal")
def test_end_of_one_stream_does_not_split_a_line_of_the_other(tmp_path: Path) -> None:
    with redirected(tmp_path / "both", tmp_path / "both") as (out, err):
        out(b"ro")
        err(b"")
        out(b"w")
        out(b"")
    assert (tmp_path / "both").read_bytes() == b"row"


def test_own_progress_bar_starts_on_a_new_line(tmp_path: Path) -> None:
    with redirected(tmp_path / "out", tmp_path / "err") as (_, err):
        err(b"79/80")
        terminal.console(sys.stderr)
    assert (tmp_path / "err").read_bytes() == b"79/80\n"


def test_progress_bar_does_not_overwrite_the_rank_on_a_terminal() -> None:
    screen, device = os.openpty()
    with os.fdopen(screen, "rb") as shown, os.fdopen(device, "w") as stream:
        sinks.members(stream, [1], raw=False)[1](b"\r50%\r100%\n")
        assert shown.readline().endswith(b"\r1 | 100%\r\n")
