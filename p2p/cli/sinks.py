"""Destinations for a job's output. A pipe or file gets every byte, and gang output is prefixed with the member's rank.

Job output is untrusted: control sequences could set the title, clear the screen or type into the shell. On a terminal
they are removed unless ``--raw`` is given, except for the colours, carriage returns and backspaces of progress bars.
"""

from __future__ import annotations

import codecs
import json
import re
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import TextIO

from p2p.cli.follow import Closed, JobLogStream, Sink
from p2p.cli.output import terminal
from p2p.system.portable import is_broken_pipe

# Colours are kept. All other escape sequences are removed (ECMA-48 §5.4, §5.6: CSI, and strings such as OSC).
_COLOUR = r"\x1b\[[0-9;:]*m"
_SEQUENCE = r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b[]PX^_][^\x07\x1b\x9c]*(?:\x07|\x1b\\|\x9c)|\x1b[ -/]*[0-Z\\-~]"
_OTHER = "[\x00-\x07\x0b\x0c\x0e-\x1a\x1c-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"
_STEERING = re.compile(f"({_COLOUR})|{_SEQUENCE}|{_OTHER}|\x1b(?=.)", re.DOTALL)
_UNFINISHED = re.compile(r"\x1b(?:\[[0-?]*[ -/]*|[]PX^_][^\x07\x1b\x9c]*\x1b?|[ -/]*)?$")
LONGEST_LINE, LONGEST_WHOLE_LINE = 1 << 16, 1 << 22
MOST_HELD = 256  # characters of an unfinished sequence; a longer one is not a colour


class TerminalFilter:
    """Removes from a stream of bytes what could control a terminal, even if a sequence is split between two pieces."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._pending = ""

    def feed(self, data: bytes) -> bytes:
        """The safe part of what has arrived so far."""
        text = self._pending + self._decoder.decode(data)
        cut = _UNFINISHED.search(text)
        at = cut.start() if cut and len(text) - cut.start() <= MOST_HELD else len(text)
        text, self._pending = text[:at], text[at:]
        return _STEERING.sub(lambda m: m[1] or "", text).encode()


class LineSink:
    """Writes whole lines, so that members' output does not mix. `shape` transforms each line, or drops it by returning
    None. An unterminated line is written at the end of the log, or at LONGEST_LINE."""

    def __init__(self, write: Sink, shape: Callable[[bytes], bytes | None]) -> None:
        self._write, self._shape, self._pending = write, shape, bytearray()

    def __call__(self, data: bytes) -> None:
        self._pending += data
        cut = self._pending.rfind(b"\n") + 1
        if not data or len(self._pending) - cut > LONGEST_LINE:
            cut = len(self._pending)
        if cut:
            lines = bytes(self._pending[:cut]).removesuffix(b"\n").split(b"\n")
            del self._pending[:cut]
            shaped = b"".join(line + b"\n" for line in map(self._shape, lines) if line is not None)
            if shaped:
                self._write(shaped)


class WholeLines:
    """Like `LineSink`, but it changes and adds no byte."""

    def __init__(self, write: Sink) -> None:
        self._write, self._pending = write, bytearray()

    def __call__(self, data: bytes) -> None:
        searched = len(self._pending)
        self._pending += data
        cut = self._pending.rfind(b"\n", searched) + 1
        if not data or len(self._pending) - cut > LONGEST_WHOLE_LINE:
            cut = len(self._pending)
        if cut:
            self._write(bytes(self._pending[:cut]))
            del self._pending[:cut]


def members(stream: TextIO, ranks: Sequence[int], *, raw: bool, ignore_closed: bool = False) -> dict[int, Sink]:
    """A sink for each member of a gang; all write to this stream."""
    write, width = _writer(stream, ignore_closed=ignore_closed), len(str(max(ranks)))
    return {rank: _filtered(stream, LineSink(write, _marked(stream, rank, width)), raw=raw) for rank in ranks}


def _marked(stream: TextIO, number: int, width: int) -> Callable[[bytes], bytes]:
    mark = b"%*d | " % (width, number)
    if terminal.is_terminal(stream):  # a progress bar would overwrite the mark
        return lambda line: mark + line.replace(b"\r", b"\r" + mark)
    return lambda line: mark + line


def of_array_member(index: int, width: int, *, raw: bool = False) -> dict[JobLogStream, Sink]:
    """Sinks for one member of an array, with its index before each line."""
    return {
        JobLogStream(name): _filtered(
            stream, LineSink(_writer(stream, ignore_closed=False), _marked(stream, index, width)), raw=raw
        )
        for name, stream in _streams()
    }


def matching(sinks: Mapping[JobLogStream, Sink], pattern: re.Pattern[bytes]) -> dict[JobLogStream, Sink]:
    """Wrap the sinks to pass only lines that match the pattern."""
    return {
        source: LineSink(into, lambda line: line if pattern.search(line) else None) for source, into in sinks.items()
    }


def documents(ranks: Sequence[int], **more: object) -> dict[JobLogStream, Sink]:
    """Sinks that write each line to stdout as a JSON document, with the extra fields in `more`."""
    write = _writer(sys.stdout, ignore_closed=False)

    def as_json(source: JobLogStream) -> Callable[[bytes], bytes]:
        whose = {**more, "stream": source.stream} | ({} if source.rank is None else {"member": source.rank})
        return lambda line: json.dumps({**whose, "text": line.decode("utf-8", "replace")}).encode()

    sources = [JobLogStream(stream, rank) for stream in ("stdout", "stderr") for rank in ranks or (None,)]
    return {source: LineSink(write, as_json(source)) for source in sources}


def _filtered(stream: TextIO, write: Sink, *, raw: bool) -> Sink:
    if raw or not terminal.is_terminal(stream):
        return write
    terminal_filter = TerminalFilter()

    def write_filtered(data: bytes) -> None:
        shown = terminal_filter.feed(data) if data else b""
        if shown or not data:  # an empty piece means the end of the log
            write(shown)

    return write_filtered


def _writer(stream: TextIO, *, ignore_closed: bool) -> Sink:
    """Writes to the stream's file descriptor without its buffer, because a thread that is killed must not hold the
    buffer's lock. When the reader has closed the stream it raises Closed, or with `ignore_closed` discards the rest.
    The pieces of several threads do not mix."""
    stream.flush()
    write_log, lock = terminal.log_writer(stream.fileno()), threading.Lock()

    def write(data: bytes) -> None:
        try:
            with lock:
                write_log(data)
        except OSError as error:
            if not is_broken_pipe(error):
                raise
            if not ignore_closed:
                raise Closed from None
            terminal.silence(stream)

    return write


def both(*, raw: bool = False, ignore_closed: bool = False) -> dict[JobLogStream, Sink]:
    """Sinks that write the job's stdout to ours, and its stderr to ours."""
    return {
        JobLogStream(name): _filtered(stream, _writer(stream, ignore_closed=ignore_closed), raw=raw)
        for name, stream in _streams()
    }


def of_members(ranks: Sequence[int], *, raw: bool = False, ignore_closed: bool = False) -> dict[JobLogStream, Sink]:
    """Like `both`, for each of these gang members."""
    return {
        JobLogStream(name, rank): into
        for name, stream in _streams()
        for rank, into in members(stream, ranks, raw=raw, ignore_closed=ignore_closed).items()
    }


def _streams() -> list[tuple[str, TextIO]]:
    return [("stdout", sys.stdout), ("stderr", sys.stderr)]
