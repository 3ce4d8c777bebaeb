"""Reads the output of a remote command, and separates it from the output of the login shell.

Start-up files and exit traps may print anything on either stream, with or without a final newline. `OutputMarkers`
prints a random marker before and after the command.
"""

from __future__ import annotations

import secrets
import shlex
from collections.abc import AsyncIterator, Callable
from typing import Protocol

CHUNK = 1 << 16
LINE_LIMIT = 1 << 20  # bytes per response line; a list of many nodes is long

OnLine = Callable[[str], object]


class ReadableStream(Protocol):
    async def read(self, n: int, /) -> bytes: ...


class OutputMarkers:
    """The markers of one command. Each stream has its own, because a start-up file may join the two."""

    def __init__(self) -> None:
        self.stdout, self.stderr = Marker(), Marker()

    def around(self, command: str) -> str:
        """Only sh parses the redirections, because the login shell may be csh or fish."""
        out, err = f"echo {self.stdout.text}", f"echo {self.stderr.text} >&2"
        return f"sh -c {shlex.quote(f'{err}; {out}; {command}; code=$?; {out}; {err}; exit $code')}"


class Marker:
    """Encloses a command's output on one stream. `started` is True once it has been read."""

    def __init__(self) -> None:
        self.text, self.started = f"p2p-{secrets.token_hex(8)}", False

    async def inside(self, stream: ReadableStream) -> AsyncIterator[bytes]:
        """Yields the command's output. If the command never starts, yields the shell's output, which may say why."""
        marker, pending = f"{self.text}\n".encode(), b""
        while marker not in pending:
            if not (chunk := await stream.read(CHUNK)):
                yield pending
                return
            pending = pending[-CHUNK:] + chunk
        self.started, pending = True, pending.partition(marker)[2]
        while marker not in pending:
            # The last line may be the start of the marker. A complete line is never delayed.
            certain = max(pending.rfind(b"\n") + 1, len(pending) - len(marker))
            yield pending[:certain]
            pending = pending[certain:]
            if not (chunk := await stream.read(CHUNK)):
                break
            pending += chunk
        yield pending.partition(marker)[0]
        while await stream.read(CHUNK):
            pass


async def read(stream: ReadableStream, on_line: OnLine | None, marker: Marker | None) -> str:
    """Reads to the end. Returns the last LINE_LIMIT bytes, or nothing if `on_line` gets the lines."""
    kept, rest = bytearray(), b""
    async for chunk in _chunks(stream) if marker is None else marker.inside(stream):
        if on_line is None:
            kept += chunk
            if len(kept) > LINE_LIMIT:
                del kept[: len(kept) - LINE_LIMIT]
            continue
        *whole, rest = (rest + chunk).split(b"\n")
        for line in whole:
            on_line(line.decode(errors="replace").rstrip("\r"))
        if len(rest) > LINE_LIMIT:
            on_line(rest.decode(errors="replace"))
            rest = b""
    if rest and on_line is not None:
        on_line(rest.decode(errors="replace"))
    return kept.decode(errors="replace")


async def _chunks(stream: ReadableStream) -> AsyncIterator[bytes]:
    while chunk := await stream.read(CHUNK):
        yield chunk


def last_lines(text: str, count: int = 1) -> str:
    """The end of a command's output for an error message, without control characters."""
    lines = ("".join(filter(str.isprintable, line.expandtabs(1))).strip() for line in text.splitlines())
    return "; ".join([line[:300] for line in lines if line][-count:]) or "no reason was given"
