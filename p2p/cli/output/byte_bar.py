"""Shows the progress of file transfers: a bar on a terminal, and a periodic line otherwise.

Any thread may count bytes, and one thread displays the count. Nothing is shown in the first second or with ``--json``.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from coordination.wording import size_of
from p2p.cli.output import terminal

SHOWN_AFTER_SECONDS = 1.0
DRAW_SECONDS = 0.1
LINE_SECONDS = 10.0  # between two lines where there is no terminal


class Bytes:
    """A thread-safe count of transferred and expected bytes."""

    def __init__(self, what: str) -> None:
        self.what, self.come, self.total = what, 0, 0
        self.said = ""
        self._lock = threading.Lock()

    def expect(self, size: int) -> None:
        with self._lock:
            self.total += size

    def add(self, size: int) -> None:
        with self._lock:
            self.come += size

    def say(self, text: str) -> None:
        """Set the description of the current step."""
        self.said = terminal.plain(text)


@contextmanager
def counting(what: str, *, quiet: bool = False) -> Iterator[Bytes]:
    """Show the progress of transfers inside the block, unless `quiet`."""
    count, over = Bytes(what), threading.Event()
    if quiet:
        yield count
        return
    shown = threading.Thread(target=_show, args=(count, over), daemon=True, name="bar")
    shown.start()
    try:
        yield count
    finally:
        over.set()
        shown.join()


def _show(count: Bytes, over: threading.Event) -> None:
    if over.wait(SHOWN_AFTER_SECONDS):
        return
    if terminal.can_redraw():
        _draw(count, over)
        return
    began, before = time.monotonic() - SHOWN_AFTER_SECONDS, 0
    while not over.wait(LINE_SECONDS):
        speed = size_of((count.come - before) / LINE_SECONDS)
        before = count.come
        of = f" of {size_of(count.total)}" if count.total else ""
        seconds = time.monotonic() - began
        terminal.err(
            f"p2pctl: {count.what}: {size_of(count.come)}{of}, {speed}/s, for {seconds:.0f} s {count.said}".rstrip()
        )


def _draw(count: Bytes, over: threading.Event) -> None:
    """The bar disappears at the end."""
    from rich.progress import (
        BarColumn,
        DownloadColumn,
        Progress,
        SpinnerColumn,
        TextColumn,
        TimeRemainingColumn,
        TransferSpeedColumn,
    )

    shown = terminal.console(sys.stderr)
    columns = (
        SpinnerColumn("line" if shown.options.ascii_only else "dots"),
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
        TimeRemainingColumn(),
        TextColumn("{task.fields[said]}", markup=False),
    )
    # Lines that are printed meanwhile go above the bar, unless they go into a file.
    on_terminal = terminal.is_terminal(sys.stdout)
    with Progress(*columns, console=shown, transient=True, redirect_stdout=on_terminal) as bar:
        task = bar.add_task(count.what, total=None, said="")
        while not over.wait(DRAW_SECONDS):
            bar.update(task, completed=count.come, total=count.total or None, said=count.said)
