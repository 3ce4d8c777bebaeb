"""Runs a program on a real pty, to check what it displays and whether it restores the terminal."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pty
import re
import signal
import struct
import subprocess
import termios
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Self

from tests.support.nodes import overdue
from tests.support.patience import HUNG
from tests.support.processes import readable

_MOVES = re.compile(r"\x1b\[(\d+);(\d+)H|\x1b\[H")
_OTHERS = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\x1b\][^\x07]*\x07|\x1b[=>]")
ALTERNATE, BACK = "\x1b[?1049h", "\x1b[?1049l"


class OnTerminal:
    """A program on an interactive terminal. As a context manager, it is killed on exit."""

    def __init__(
        self, command: Sequence[str], *, width: int = 100, height: int = 30, cwd: Path, env: Mapping[str, str]
    ) -> None:
        self._ours, theirs = pty.openpty()
        self.resize(width, height, tell=False)
        self.modes: list[Any] = termios.tcgetattr(theirs)
        self._theirs = theirs
        self._raw = bytearray()
        self._lock = threading.Lock()
        self.process = subprocess.Popen(
            [*command],
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            cwd=cwd,
            env={**env, "TERM": "xterm-256color"},
            start_new_session=True,
            preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),  # its controlling terminal: Ctrl-Z, resizing
        )
        self._reading, self._idle = threading.Event(), threading.Event()
        self._thread = threading.Thread(target=self._read)
        self._thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait(HUNG)
        self._reading.set()
        self._thread.join(10)
        for end in (self._ours, self._theirs):
            with contextlib.suppress(OSError):
                os.close(end)

    def _read(self) -> None:
        while not self._reading.is_set():
            if not readable(self._ours, 0.05):
                self._idle.set()
                continue
            try:
                chunk = os.read(self._ours, 65_536)
            except OSError:
                return
            with self._lock:
                self._raw += chunk

    def resize(self, width: int, height: int, *, tell: bool = True) -> None:
        """Resizes the window and, with `tell`, sends SIGWINCH to the program."""
        if tell:
            self.clear()  # first, because static content is drawn once, possibly immediately
        fcntl.ioctl(self._ours, termios.TIOCSWINSZ, struct.pack("HHHH", height, width, 0, 0))
        if tell:
            os.killpg(self.process.pid, signal.SIGWINCH)

    def clear(self) -> None:
        """Discards the output so far."""
        with self._lock:
            self._raw.clear()

    @property
    def raw(self) -> str:
        with self._lock:
            return self._raw.decode(errors="replace")

    def lines(self, *, newest: bool = False) -> dict[int, str]:
        """The current text of each line, by line number from 1. With `newest`, only the most recently drawn frame."""
        found: dict[int, str] = {}
        row = 1
        parts = _MOVES.split(self.raw)
        found[1] = ""
        for at in range(1, len(parts), 3):
            row = int(parts[at] or 1)
            if newest and row == 1:
                found.clear()
            text = _OTHERS.sub("", parts[at + 2])
            found[row] = text.replace("\r", "").replace("\n", "")
        return found

    @property
    def text(self) -> str:
        return "\n".join(line for _, line in sorted(self.lines().items()))

    def press(self, typed: str | bytes) -> None:
        os.write(self._ours, typed.encode() if isinstance(typed, str) else typed)

    def wait_for(self, *words: str, gone: str = "") -> str:
        """Waits until the screen has all of these words (and not `gone`) and returns it. Fails the test on timeout."""
        began = time.monotonic()
        while True:
            text = self.text
            if all(word in text for word in words) and not (gone and gone in text):
                return text
            assert not overdue(began), f"timed out on {words} (without {gone!r}) in\n{text}"
            time.sleep(0.02)

    def end(self) -> int:
        """Waits until the program has exited and all its output is read, and returns the exit code."""
        code = self.process.wait(HUNG)
        for _ in range(2):  # the first poll may have started before the exit
            self._idle.clear()
            assert self._idle.wait(HUNG)
        return code

    @property
    def restored(self) -> bool:
        """Whether the terminal modes, the cursor and the main screen are restored."""
        last = self.raw.rfind(BACK)
        back = last > self.raw.rfind(ALTERNATE) and self.raw.rfind("\x1b[?25h") > self.raw.rfind("\x1b[?25l")
        return back and self.has_first_modes

    @property
    def has_first_modes(self) -> bool:
        return termios.tcgetattr(self._theirs) == self.modes
