"""Runs `top` on a terminal, and handles its modes, keys and signals.

The terminal is restored on every exit (key, exception, or SIGTERM and SIGHUP with exit code 128 + N) and on Ctrl-Z.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import sys
import termios
import time
import tty
from collections.abc import Iterator
from types import FrameType
from typing import Any

from rich.console import Console, Group
from rich.text import Text

from p2p.cli.top import draw
from p2p.cli.top.fetch import Fetcher
from p2p.cli.top.view import Action, TopView

TICK_SECONDS = 1.0  # maximum time between redraws, for ages and the clock
ESCAPE_SECONDS = 0.05  # a byte that comes later after an escape is a separate key
MAX_KEYS = 4_096
LEAST_WIDTH, LEAST_HEIGHT = 20, 6
_SEQUENCES = {
    b"\x1b[A": "up", b"\x1bOA": "up", b"\x1b[B": "down", b"\x1bOB": "down", b"\x1b[5~": "pgup", b"\x1b[6~": "pgdn",
    b"\x1b[H": "home", b"\x1bOH": "home", b"\x1b[1~": "home", b"\x1b[F": "end", b"\x1bOF": "end", b"\x1b[4~": "end",
    b"\r": "enter", b"\n": "enter", b"\t": "tab", b"\x1b[Z": "tab", b"\x7f": "backspace", b"\x08": "backspace",
    b"\x03": "ctrl-c", b"\x0c": "r",
}  # fmt: skip


class TerminatedBySignal(SystemExit):
    """A signal terminated the program."""


def keys(typed: bytes) -> tuple[list[str], bytes]:
    """The keys that were typed, and the rest: the beginning of an escape sequence that may be incomplete."""
    found: list[str] = []
    while typed:
        if typed.startswith(b"\x1b"):
            length = _sequence(typed)
            if length == 0:
                return found, typed
            sequence, typed = typed[:length], typed[length:]
            found.append(_SEQUENCES.get(sequence, "esc" if sequence == b"\x1b" else ""))
        else:
            sequence, typed = typed[:1], typed[1:]
            found.append(
                _SEQUENCES.get(sequence)
                or (sequence.decode("ascii") if sequence.isascii() and sequence.isalnum() else "")
            )
            if sequence == b"?":
                found[-1] = "?"
    return [key for key in found if key], b""


def _sequence(typed: bytes) -> int:
    """The length of the escape sequence at the beginning; 0 if it is incomplete."""
    if len(typed) == 1:
        return 0
    if typed[1:2] not in (b"[", b"O"):
        return 1  # the escape key, and then another
    for at in range(2, min(len(typed), 16)):
        if 0x40 <= typed[at] <= 0x7E:
            return at + 1
    return 0 if len(typed) < 16 else 1


class Screen:
    """One run of `top` on a terminal."""

    def __init__(self, fetcher: Fetcher, console: Console) -> None:
        self._fetcher, self._console, self._view = fetcher, console, TopView()
        self._in = sys.stdin.fileno()
        self._read_end, self._write_end = os.pipe()
        for end in (self._read_end, self._write_end):
            os.set_blocking(end, False)
        self._modes: list[Any] = termios.tcgetattr(self._in)
        self._style = draw.ASCII if console.options.ascii_only else draw.BarStyle()
        self._typed = b""
        self._stop_asked = False
        self._seen: object = None

    def changed(self) -> None:
        """Wake the main loop to redraw. Safe to call from any thread or signal handler."""
        with contextlib.suppress(OSError):  # the pipe is full, so the loop will wake anyway
            os.write(self._write_end, b"x")

    def run(self) -> int:
        """Run until the user quits. Raises Ended."""
        with self._signals():
            try:
                self._enter()
                self._fetcher.start()
                self._loop()
            finally:
                self._fetcher.stop()
                self._leave()
        return 0

    # -- modes and signals -------------------------------------------------------------------------------------------

    def _enter(self) -> None:
        tty.setcbreak(self._in)
        self._console.set_alt_screen(True)
        self._console.show_cursor(False)

    def _leave(self) -> None:
        """Restore the terminal. Every step is tried, because a terminal that hung up rejects output."""
        for step in (
            lambda: self._console.show_cursor(True),
            lambda: self._console.set_alt_screen(False),
            lambda: termios.tcsetattr(self._in, termios.TCSADRAIN, self._modes),
        ):
            with contextlib.suppress(OSError, termios.error):
                step()

    @contextlib.contextmanager
    def _signals(self) -> Iterator[None]:
        before = {
            number: signal.signal(number, handler)
            for number, handler in (
                (signal.SIGTERM, self._on_end),
                (signal.SIGHUP, self._on_end),
                (signal.SIGWINCH, self._on_resize),
                (signal.SIGTSTP, self._on_stop),
            )
        }
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)

    def _on_end(self, number: int, frame: FrameType | None) -> None:
        raise TerminatedBySignal(128 + number)

    def _on_resize(self, number: int, frame: FrameType | None) -> None:
        self.changed()

    def _on_stop(self, number: int, frame: FrameType | None) -> None:
        self._stop_asked = True
        self.changed()

    def _stop(self) -> None:
        """Suspend the process for Ctrl-Z, with the terminal restored until ``fg``."""
        self._stop_asked = False
        self._leave()
        os.kill(os.getpid(), signal.SIGSTOP)
        self._enter()
        self._seen = None

    # -- the loop ----------------------------------------------------------------------------------------------------

    def _loop(self) -> None:
        while True:
            self._draw()
            for key in self._wait():
                if self._execute(self._view.press(key, self._fetcher.state.picture)):
                    return
            if self._stop_asked:
                self._stop()

    def _execute(self, action: Action | None) -> bool:
        """Perform the action. Return True to quit."""
        fetcher, view = self._fetcher, self._view
        if action is not None and action.what == "quit":
            return True
        fetcher.paused, fetcher.jobs_state, fetcher.looked_at = view.paused, view.jobs_state, view.looking
        if action is not None and action.what == "cancel":
            fetcher.cancel(action.id)
        elif action is not None:
            fetcher.poke()
        return False

    def _wait(self) -> list[str]:
        """Waits for a key, new data or the next second. Returns the keys that were pressed."""
        ready, _, _ = select.select([self._in, self._read_end], [], [], TICK_SECONDS)
        if self._read_end in ready:
            with contextlib.suppress(BlockingIOError):
                os.read(self._read_end, 4_096)
        if self._in not in ready:
            return []
        typed = os.read(self._in, MAX_KEYS)
        if not typed:
            raise TerminatedBySignal(0)  # the terminal is gone
        pressed, rest = keys(self._typed + typed)
        if rest and not select.select([self._in], [], [], ESCAPE_SECONDS)[0]:
            pressed, rest = [*pressed, "esc"], b""
        self._typed = rest
        if pressed:
            self._fetcher.clear_message()
        return pressed

    def _draw(self) -> None:
        width, height = self._console.size
        state, view = self._fetcher.state, self._view
        if width < LEAST_WIDTH or height < LEAST_HEIGHT:
            lines = [Text("too small"[:width])]
        else:
            lines = draw.frame(view, state, width, height, now=time.monotonic(), style=self._style)
        if state.picture is not None:
            self._fetcher.visible = tuple(draw.visible_nodes(view, state.picture, height))
            self._fetcher.jobs_wanted = min(max(2 * height, 20), 200)
        shown = [(line.plain, tuple(line.spans), str(line.style)) for line in lines]
        if (shown, width, height) != self._seen:
            self._seen = (shown, width, height)
            self._console.update_screen(Group(*lines))
