"""Keeps a program's first lines from being printed twice when it is repeated with log files instead of pipes."""

from __future__ import annotations

from collections.abc import Callable

from p2p.cli.follow import Sink

MAX_BYTES = 16 << 20  # of an attempt's output; a longer one is printed again


class WithoutReplay:
    """A sink that drops the start of an attempt's output if that equals all that the attempts before it have printed.
    It does so once at most, and only if the job `was_repeated`. Every other byte is passed on."""

    def __init__(self, write: Sink, was_repeated: Callable[[], bool]) -> None:
        self._write, self._was_repeated = write, was_repeated
        self._earlier: bytearray | None = bytearray()  # None once nothing can be dropped any more
        self._is_earlier_whole = False
        self._held = bytearray()
        self.has_dropped = False

    def __call__(self, data: bytes) -> None:
        earlier = self._earlier
        if earlier is None:
            self._write(data)
        elif self._is_earlier_whole:
            self._compare(earlier, data)
        else:
            earlier += data
            self._is_earlier_whole = bool(earlier) and not data
            if len(earlier) > MAX_BYTES:
                self._earlier = None
            self._write(data)

    def _compare(self, earlier: bytearray, data: bytes) -> None:
        if not self._held and (not data or not self._was_repeated()):
            self._earlier = None if data else earlier
            self._write(data)
            return
        offset = len(self._held)
        self._held += data
        is_equal = bool(data) and data.startswith(earlier[offset : offset + len(data)])
        if is_equal and len(self._held) < len(earlier):
            return
        self._earlier, self.has_dropped = None, is_equal
        if rest := self._held[len(earlier) if is_equal else 0 :]:
            self._write(bytes(rest))
        if not data:
            self._write(data)
