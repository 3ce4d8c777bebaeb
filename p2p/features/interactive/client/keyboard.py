"""The local terminal and standard input, for a command that runs in a job."""

from __future__ import annotations

import asyncio
import os
import select
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from p2p.features.interactive.protocol import Terminal
from p2p.system import portable

CHUNK_BYTES = 256 << 10


def is_terminal() -> bool:
    """Whether a person types and reads here, on a terminal that `raw_mode` supports."""
    return os.isatty(0) and os.isatty(1) and not portable.WINDOWS


def describe() -> Terminal:
    name = os.environ.get("TERM") or Terminal().name
    for descriptor in (0, 1, 2):
        with suppress(OSError):
            columns, rows = os.get_terminal_size(descriptor)
            if rows and columns:
                return Terminal(rows, columns, name)
    return Terminal(name=name)


@contextmanager
def raw_mode() -> Iterator[None]:
    """Makes every key, including Ctrl-C, arrive as input."""
    if sys.platform == "win32" or not os.isatty(0):
        yield
        return
    import termios
    import tty

    before = termios.tcgetattr(0)
    tty.setraw(0, termios.TCSADRAIN)
    try:
        yield
    finally:
        with suppress(termios.error):  # the terminal may have been closed
            termios.tcsetattr(0, termios.TCSADRAIN, before)


class KeyboardInput:
    """Reads standard input on a thread, because an event loop cannot wait for a file or for a Windows console."""

    def __init__(self) -> None:
        self._loop, self._chunks = asyncio.get_running_loop(), asyncio.Queue[bytes]()
        self._room = threading.Semaphore(2)
        threading.Thread(target=self._run, name="stdin", daemon=True).start()

    async def read(self) -> bytes:
        """Returns no bytes at the end."""
        data = await self._chunks.get()
        self._room.release()
        return data

    def _run(self) -> None:
        while self._room.acquire():
            try:
                data = os.read(0, CHUNK_BYTES)
            except BlockingIOError:  # another program has made it non-blocking
                select.select([0], [], [])
                self._room.release()
                continue
            except OSError:
                data = b""
            try:
                self._loop.call_soon_threadsafe(self._chunks.put_nowait, data)
            except RuntimeError:  # the command has exited
                return
            if not data:
                return


class Escape:
    """Finds ``~.`` at the start of a line, which disconnects as in ssh. ``~~`` there sends one ``~``."""

    def __init__(self) -> None:
        self._at_start, self._held = True, False
        self.found = False

    def filter(self, typed: bytes) -> bytes:
        """Returns the bytes to send."""
        kept = bytearray()
        for byte in typed:
            if self._held and byte == ord("."):
                self.found = True
                break
            if self._held:
                kept += b"~" if byte == ord("~") else bytes([ord("~"), byte])
                self._held = False
            elif self._at_start and byte == ord("~"):
                self._held = True
            else:
                kept.append(byte)
            self._at_start = byte in b"\r\n"
        return bytes(kept)
