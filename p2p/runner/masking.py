"""Replaces the values of secrets with ``***`` in text, in JSON, and in streams that arrive in pieces.

This file also runs as a script, so it imports only the standard library. With file descriptors as arguments it is a
job's masking process (`p2p.runner.masker`). Without arguments it is ``p2p-mask``, a filter for use inside a job.
"""

from __future__ import annotations

import json
import os
import re
import select
import signal
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from time import monotonic
from urllib.parse import quote, unquote

MASK = b"***"
SHORTEST = 4  # bytes; masking a shorter value would garble ordinary output
SHORTEST_PART = 8  # of a line of a value, and of the password in a URL
READ_BYTES = 1 << 20
RETRY_MS = 200  # between attempts to write to a full disk
DONE = b"."
_JSON_STRING = re.compile(rb'"[^"\\\n]*(?:\\.[^"\\\n]*)*+"?')
_NEVER_QUOTED = re.compile(r"[A-Za-z0-9_.-]*")
_URL_PASSWORD = re.compile(r"://[^/@\s:]*:([^/\s]+)@")


def _parts(value: str) -> Iterator[str]:
    """A value, and those parts of it that programs print alone."""
    yield from (value, value.strip())
    passwords = _URL_PASSWORD.findall(value)
    parts = [*re.split(r"[\r\n]|\\n", value), *passwords, *map(unquote, passwords)]
    yield from (part.strip() for part in parts if len(part.strip()) >= SHORTEST_PART)


def _spellings(text: str) -> Iterator[str]:
    """A text as shells (``set -x``, ``export -p``), JSON, Python's ``repr`` and URLs quote it."""
    if _NEVER_QUOTED.fullmatch(text):  # such as every job's credential
        yield text
        return
    yield from (text, text.replace("'", "'\\''"), text.replace("'", "'\"'\"'"), re.sub(r'([\\"$`])', r"\\\1", text))
    yield from (json.dumps(text)[1:-1], json.dumps(text, ensure_ascii=False)[1:-1], repr(text)[1:-1])
    yield quote(text, safe="", errors="replace")


def _encoded(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")


class Mask:
    """Masks a set of values. Immutable, and false if there is nothing to mask."""

    __slots__ = ("_patterns",)

    def __init__(self, values: Iterable[str] = ()) -> None:
        parts = {part for value in values for part in _parts(value) if len(_encoded(part)) >= SHORTEST}
        self._patterns = tuple({_encoded(spelling) for part in parts for spelling in _spellings(part)})

    def __bool__(self) -> bool:
        return bool(self._patterns)

    def text(self, text: str, *, cut: bool = False) -> str:
        """`cut` means that the text was truncated, and may end in the middle of a value."""
        if not self._patterns:
            return text
        stream = MaskedStream(self)
        return (stream.feed(_encoded(text)) + stream.end(cut=cut)).decode("utf-8", "surrogatepass")

    def json(self, data: bytes) -> bytes:
        """Masks the strings and keys in JSON or JSON Lines, and leaves the syntax as it is."""
        if not self._patterns or not (b"\\" in data or any(pattern in data for pattern in self._patterns)):
            return data
        if len(lines := data.splitlines(keepends=True)) > 1:  # most lines need no parsing
            return b"".join(map(self.json, lines))
        return _JSON_STRING.sub(lambda found: self._json_string(found[0]), data)

    def _json_string(self, literal: bytes) -> bytes:
        try:
            text = json.loads(literal)
        except ValueError:  # it is half-written
            stream = MaskedStream(self)
            return stream.feed(literal) + stream.end(cut=True)
        return literal if (masked := self.text(text)) == text else json.dumps(masked).encode()

    def spans(self, data: bytes) -> list[tuple[int, int]]:
        """The start and end of every occurrence, in order. They may overlap."""
        found = []
        for pattern in self._patterns:
            at = data.find(pattern)
            while at >= 0:
                found.append((at, at + len(pattern)))
                at = data.find(pattern, at + 1)
        return sorted(found)

    def undecided(self, data: bytes) -> int:
        """The earliest offset from which the rest of `data` is the beginning of a value, or else its length."""
        first, view = len(data), memoryview(data)
        for pattern in self._patterns:
            at = data.find(pattern[0], max(len(data) - len(pattern) + 1, 0), first)
            while at >= 0 and not pattern.startswith(view[at:]):
                at = data.find(pattern[0], at + 1, first)
            first = at if at >= 0 else first
        return first


class MaskedStream:
    """Masks one stream. The result does not depend on how the input is split. Bytes are held back only while they may
    be the beginning of a value."""

    def __init__(self, mask: Mask) -> None:
        self._mask, self._held = mask, b""
        self._covered = 0  # this many of the held bytes are part of a value whose mask has been returned

    @property
    def holds_back(self) -> bool:
        return bool(self._held)

    def feed(self, data: bytes) -> bytes:
        data = self._held + data
        return self._release(data, self._mask.undecided(data))

    def end(self, *, cut: bool = False) -> bytes:
        """Returns what was held back. With `cut`, that is masked too unless it is very short."""
        if cut and len(self._held) >= SHORTEST:
            return b"" if self._covered else MASK
        return self._release(self._held, len(self._held))

    def _release(self, data: bytes, until: int) -> bytes:
        pieces, at = [], self._covered
        for start, end in self._mask.spans(data):
            if start >= until:
                break
            if start >= at:
                pieces += [data[at:start], MASK]
            at = max(at, end)
        pieces.append(data[at:until])
        self._held, self._covered = data[until:], max(at - until, 0)
        return b"".join(pieces)


def mask_of_job(env: Mapping[str, str]) -> Mask:
    """The mask for the secrets and the credential in a job's environment."""
    return Mask(env.get(word.partition("=")[0], "") for word in ["P2P_TOKEN", *env.get("P2P_SECRETS", "").split(",")])


def pump(
    mask: Mask,
    pipes: Sequence[tuple[int, int]],
    control: int | None = None,
    *,
    until: float | None = None,
    finished: bool = False,
) -> list[tuple[int, int]]:
    """Copies from each pipe to its file through the mask, until all pipes are closed. A byte on `control` means that
    the job has `finished`: what is in the pipes is then copied, even if some foreign process still holds them open.

    From the monotonic time `until` on, returns the open pipes as soon as no bytes are held back. Another pump can then
    continue, because no value is split between the two.
    """
    streams = {source: (MaskedStream(mask), target) for source, target in pipes}
    poll = select.poll()
    for handle in [*streams, *([] if control is None else [control])]:
        poll.register(handle, select.POLLIN)
    while streams:
        wait_ms = 0.0 if finished else None
        if until is not None and not finished and not any(stream.holds_back for stream, _ in streams.values()):
            wait_ms = (until - monotonic()) * 1000
            if wait_ms <= 0:
                break
        ready = [handle for handle, _ in poll.poll(wait_ms)]
        if control is not None and control in ready:
            poll.unregister(control)
            finished, control = _has_finished(control), None
            continue
        for source in list(streams) if finished else ready:
            stream, target = streams[source]
            data = os.read(source, READ_BYTES) if source in ready else b""
            is_last = finished or not data  # one read empties a pipe
            _write(target, stream.feed(data) + (stream.end(cut=True) if is_last else b""), source, control, finished)
            if is_last:
                poll.unregister(source)
                del streams[source]
    return [(source, target) for source, (_, target) in streams.items()]


def _has_finished(control: int) -> bool:
    """False if the runner has died instead, which the job outlives for its grace period."""
    try:
        return bool(os.read(control, 1))
    except OSError:
        return False


def _write(target: int, data: bytes, source: int, control: int | None, finished: bool) -> None:
    """Retries while the disk is full, which blocks the job once its pipe fills. Gives up when the job is gone."""
    while data:
        try:
            data = data[os.write(target, data) :]
        except BrokenPipeError:
            return
        except OSError:
            gone = select.poll()
            gone.register(source, select.POLLHUP)
            if control is not None:
                gone.register(control, select.POLLIN)
            if finished or gone.poll(RETRY_MS):
                return


def main(arguments: Sequence[str]) -> None:
    """The arguments are the control socket, and then pairs of a pipe and its file. The values come on stdin."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)  # the job's last words must still be copied
    if not arguments:
        pump(mask_of_job(os.environ), [(0, 1)])
        return
    control, *handles = map(int, arguments)
    pump(Mask(json.load(sys.stdin)), list(zip(handles[::2], handles[1::2], strict=True)), control)


if __name__ == "__main__":
    main(sys.argv[1:])
