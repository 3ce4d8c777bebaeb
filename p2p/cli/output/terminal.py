"""Writes tables, colours and progress bars to the terminal, and escapes control characters.

On a terminal, headings are bold, states are coloured unless NO_COLOR is set, and long columns are truncated to fit.
Output to a pipe or file is never truncated or coloured. Names, errors and commands are untrusted: control characters
are shown as ``\\x1b``, and rich markup is not interpreted.
"""

from __future__ import annotations

import io
import os
import re
import select
import stat
import sys
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TextIO

from coordination.widths import beginning, shorten_distinctly
from coordination.widths import width as _width
from coordination.wording import plain as plain
from p2p.cli.output.open_line import STDERR_LINE, shares_stderr
from p2p.system.portable import is_broken_pipe

_BOLD, _DIM, _RED, _GREEN, _YELLOW, _CYAN = "1", "2", "31", "32", "33", "36"
STYLES = {
    "alive": _GREEN, "completed": _GREEN, "running": _CYAN, "claimed": _CYAN, "leader": _BOLD,
    "failed": _RED, "dead": _RED, "critical": _RED, "cancelled": _YELLOW, "suspect": _YELLOW,
    "warning": _YELLOW, "waiting": _DIM, "left": _DIM,
}  # fmt: skip
GAP, MIN_WIDE = 2, 16
MOST_PADDING = 60  # maximum padded width of a cell in a pipe
NOTHING = "-"
WARNED = ", warning"  # after a state that would otherwise look fine
COLOURED = frozenset({"STATE", "ROLE", "SEVERITY"})  # columns whose words have `STYLES`
NAMES = frozenset({"NAME", "NODE", "JOB", "LABELS"})  # columns whose values may differ in any part


@dataclass(frozen=True, slots=True)
class Table:
    """Rows of untrusted text under a heading. These fields refer to columns by their heading:

    - `wide`: columns that may be truncated on a terminal.
    - `least`: wide column -> the width below which spare columns are dropped instead (default: MIN_WIDE).
    - `spare`: columns to drop, first to last, if the terminal is still too narrow.
    - `instead`: dropped column -> the column whose empty cells then show its values.
    """

    head: Sequence[str]
    rows: Sequence[Sequence[str]]
    wide: tuple[str, ...] = ()
    spare: tuple[str, ...] = ()
    instead: Mapping[str, str] = field(default_factory=dict)
    least: Mapping[str, int] = field(default_factory=dict)

    def without(self, names: Collection[str]) -> Table:
        head = list(self.head)
        from_ = {head.index(into): head.index(name) for name, into in self.instead.items() if name in names}
        kept = [at for at, name in enumerate(head) if name not in names]
        rows = [[row[from_.get(at, at) if row[at] == NOTHING else at] for at in kept] for row in self.rows]
        return replace(self, head=[head[at] for at in kept], rows=rows)


def colours(stream: TextIO) -> bool:
    """Whether this stream is a terminal whose user wants colours."""
    return is_terminal(stream) and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def is_terminal(stream: TextIO) -> bool:
    return bool(stream.isatty())


def is_redirected() -> bool:
    """Whether standard output is neither a terminal nor the null device."""
    if is_terminal(sys.stdout):
        return False
    return sys.platform == "win32" or not os.path.samestat(os.fstat(sys.stdout.fileno()), os.stat(os.devnull))  # noqa: PTH116


def can_redraw() -> bool:
    """Whether stderr is a terminal on which progress can be drawn in place."""
    return is_terminal(sys.stderr) and os.environ.get("TERM") != "dumb"


def open_closed() -> None:
    """Replaces streams that were closed (``p2pctl jobs >&-``), for which Python has None, by /dev/null. Characters that
    a stream cannot encode (on a latin-1 terminal) are written as ``\\u2026``."""
    sys.stdin = sys.stdin or open(os.devnull, encoding="utf-8")  # noqa: PTH123, SIM115 - as long as we run
    sys.stdout = sys.stdout or open(os.devnull, "w", encoding="utf-8")  # noqa: PTH123, SIM115
    sys.stderr = sys.stderr or open(os.devnull, "w", encoding="utf-8")  # noqa: PTH123, SIM115
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def out(text: str) -> bool:
    """Write a line to stdout. Return False if the reader has closed it."""
    return write(text, sys.stdout)


def err(text: str) -> None:
    write(text, sys.stderr)


def say(text: str) -> None:
    """Print a message of p2pctl on stderr. The text may be untrusted."""
    err(f"p2pctl: {plain(text)}")


def write(text: str, to: TextIO, *, end: str = "\n") -> bool:
    """Writes a line. When the reader has closed the stream (``p2pctl jobs | head``), this and all later output is
    discarded, and the call that notices it returns False."""
    encoding = to.encoding or "utf-8"
    text = text.encode(encoding, "backslashreplace").decode(encoding)
    try:
        with STDERR_LINE.interrupted() if shares_stderr(to.fileno) else nullcontext("") as start:
            # One write, or another thread's text could come between a line and its end on an unbuffered stream.
            print(start + text + end, file=to, end="", flush=True)
    except OSError as error:
        if not is_broken_pipe(error):
            raise
        silence(to)
        return False
    return True


def log_writer(descriptor: int) -> Callable[[bytes], None]:
    """`write_bytes` for a job's output, which may stop in the middle of a line. Pass ``b""`` at the end of each log."""
    unchanged = partial(write_bytes, descriptor)
    if shares_stderr(lambda: descriptor):
        return partial(STDERR_LINE.write_log, unchanged, on_terminal=is_terminal(sys.stderr))
    if is_terminal(sys.stderr) and stat.S_ISFIFO(os.fstat(descriptor).st_mode):
        return partial(STDERR_LINE.write_piped_log, unchanged)
    return unchanged


def write_bytes(descriptor: int, data: bytes) -> None:
    """Blocks until all is written. Raises BrokenPipeError."""
    left = memoryview(data)
    while left:
        try:
            left = left[os.write(descriptor, left) :]
        except BlockingIOError:
            select.select([], [descriptor], [])


def silence(stream: TextIO) -> None:
    """Discard all further output to a stream whose reader has closed it."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, stream.fileno())
    os.close(nowhere)


def show(what: Iterable[str | Table]) -> None:
    """Write lines and tables to stdout. Control characters are escaped here, so that no command can omit that."""
    lines: list[str] = []
    room = _room()
    for block in what:
        if isinstance(block, Table):
            lines += aligned(block, room=room, coloured=colours(sys.stdout))
        else:
            lines += [plain(line) for line in block.split("\n")]
    if lines:
        out("\n".join(lines))


class StreamedTable:
    """A table that is printed in pieces: the heading once, then rows. Columns are as wide as the widest cell so far.
    Columns that were left out of the first piece stay out."""

    def __init__(self) -> None:
        self._widths: list[int] = []
        self._left_out: frozenset[str] = frozenset()

    def show(self, piece: Table) -> bool:
        """Write rows to stdout. Return False if the reader has closed it."""
        room = _room()
        first = not self._widths
        if first and room is not None:
            self._left_out = left_out(piece, room)
        piece = replace(piece.without(self._left_out), spare=())
        lines = aligned(piece, room=room, coloured=colours(sys.stdout), min_widths=self._widths)
        rows = [[plain(cell) for cell in line] for line in (piece.head, *piece.rows)]
        self._widths = _widths(rows, self._widths)
        return out("\n".join(lines if first else lines[1:]))


def left_out(table: Table, room: int) -> frozenset[str]:
    """The spare columns that do not fit into `room` characters; columns without content are the first to go."""
    rows = [[plain(cell) for cell in line] for line in (table.head, *table.rows)]
    needs = {
        name: MIN_WIDE if name in table.instead.values() else _least(table, name, width)
        for name, width in zip(table.head, _widths(rows, ()), strict=True)
    }
    silent = {name for at, name in enumerate(table.head) if all(row[at] in (NOTHING, "") for row in rows[1:])}
    removed: set[str] = set()
    for name in sorted(table.spare, key=lambda name: name not in silent):
        if sum(needs.values()) + GAP * (len(needs) - 1) <= room:
            break
        removed.add(name)
        del needs[name]
    return frozenset(removed)


def aligned(
    table: Table, *, room: int | None = None, coloured: bool = False, min_widths: Sequence[int] = ()
) -> list[str]:
    """Format the table with columns as wide as their content, and at least `min_widths`. With `room`, drop spare
    columns and truncate wide ones to fit. If that is not enough the line wraps, because ids are never truncated.
    Without `room`, a very long cell shifts only its own line."""
    if room is not None:
        table = table.without(left_out(table, room))
    columns = list(zip(table.head, *table.rows, strict=True))
    escaped = [{cell: plain(cell) for cell in set(column)} for column in columns]  # a long table repeats most cells
    widths = [max(map(_width, texts.values())) for texts in escaped]
    widths = [max(pair) for pair in zip(widths, min_widths, strict=True)] if min_widths else widths
    if room is not None:
        widths = _cut(table, widths, room)

    def formatted(column: Sequence[str], texts: Mapping[str, str], width: int) -> list[str]:
        full = width if room is not None else min(width, MOST_PADDING)
        if not coloured and "".join(texts.values()).isascii() and max(map(len, texts.values())) <= width:
            return [texts[cell].ljust(full) for cell in column]  # the usual case, and much faster
        name, *cells = column
        short = shorten_distinctly({texts[cell] for cell in cells}, width) if name in NAMES and room is not None else {}

        def padded(cell: str, *, is_head: bool = False) -> str:
            text = cell if _width(cell) <= width else short.get(cell) or beginning(cell, width)
            code = "" if not coloured else _BOLD if is_head else _style(name, text)
            pad = " " * (full - _width(text))
            return f"\x1b[{code}m{text}\x1b[0m{pad}" if code else text + pad

        shown = {cell: padded(text) for cell, text in texts.items()}
        return [padded(texts[name], is_head=True), *map(shown.__getitem__, cells)]

    return [(" " * GAP).join(cells).rstrip() for cells in zip(*map(formatted, columns, escaped, widths), strict=True)]


def _least(table: Table, name: str, width: int) -> int:
    """The minimum width of a column whose content is `width` wide."""
    return min(width, table.least.get(name, MIN_WIDE)) if name in table.wide else width


def _cut(table: Table, widths: list[int], room: int) -> list[int]:
    """Divide the remaining width among the wide columns: first their minimum widths, then their full widths."""
    wide = [at for at, name in enumerate(table.head) if name in table.wide]
    left = room - sum(widths) - GAP * (len(widths) - 1) + sum(widths[at] for at in wide)
    cut = [0 if at in wide else width for at, width in enumerate(widths)]
    for wanted in (
        {at: min(widths[at], MIN_WIDE) for at in wide},
        {at: _least(table, table.head[at], widths[at]) for at in wide},
        {at: widths[at] for at in wide},
    ):
        for number, at in enumerate(sorted(wide, key=lambda at: wanted[at] - cut[at])):
            more = min(wanted[at] - cut[at], max(left // (len(wide) - number), 0))
            cut[at] += more
            left -= more
    return [max(width, min(widths[at], MIN_WIDE)) if at in wide else width for at, width in enumerate(cut)]


def _widths(rows: Sequence[Sequence[str]], min_widths: Sequence[int]) -> list[int]:
    """The width of each column. The cells are escaped already."""
    found = [max(map(_width, column)) for column in zip(*rows, strict=True)]
    return [max(pair) for pair in zip(found, min_widths, strict=True)] if min_widths else found


def _style(column: str, text: str) -> str:
    """The SGR code of a cell (ECMA-48 §8.3.117)."""
    word = "warning" if text.endswith(WARNED) else re.split(r"[ ,]", text, maxsplit=1)[0]
    return STYLES.get(word, "") if column in COLOURED else ""


def _room() -> int | None:
    """The width of stdout, or None if that is not a terminal."""
    if not is_terminal(sys.stdout):
        return None
    import shutil  # slow to import

    return shutil.get_terminal_size().columns


def console(stream: TextIO) -> Any:
    """A rich console without markup, emoji or highlighting."""
    from rich.console import Console

    write("", stream, end="")  # a bar would erase a job's unfinished line
    return Console(
        file=stream, markup=False, emoji=False, highlight=False, no_color=not colours(stream), soft_wrap=False
    )


class Bar:
    """A progress bar on stderr. Does nothing if stderr is not a terminal."""

    def __init__(self, bar: Any = None, task: Any = None) -> None:
        self._bar, self._task = bar, task

    def done(self, count: int) -> None:
        if self._bar is not None:
            self._bar.update(self._task, completed=count)

    def say(self, text: str) -> None:
        """Set the description of the current step."""
        if self._bar is not None:
            self._bar.update(self._task, said=plain(text))


@contextmanager
def progress(what: str, total: int | None) -> Iterator[Bar]:
    """Shows the progress of something that may take longer than a second. It disappears at the end."""
    if not can_redraw():
        yield Bar()
        return
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

    count = [BarColumn(), MofNCompleteColumn()] if total is not None and total > 1 else []
    text = [TextColumn("{task.description}", markup=False), TextColumn("{task.fields[said]}", markup=False)]
    shown = console(sys.stderr)
    spinner = SpinnerColumn("line" if shown.options.ascii_only else "dots")
    with Progress(spinner, *text, *count, TimeElapsedColumn(), console=shown, transient=True) as bar:
        yield Bar(bar, bar.add_task(what, total=total, said=""))


@contextmanager
def into_a_file(what: str) -> Iterator[Bar]:
    """`progress` for output that is written to stdout piece by piece, shown only if stdout is a file. On a terminal the
    output itself shows the progress. The program behind a pipe (``| less``) may draw on the terminal too."""
    try:
        is_file = stat.S_ISREG(os.fstat(sys.stdout.fileno()).st_mode)
    except (OSError, ValueError):
        is_file = False
    if not is_file:
        yield Bar()
        return
    with progress(what, None) as bar:
        yield bar


@contextmanager
def busy(what: str) -> Iterator[None]:
    """Show a spinner if the block takes longer than a second."""
    if not can_redraw():
        yield
        return
    over = threading.Event()

    def show_later() -> None:
        if not over.wait(1.0):
            with progress(what, None):
                over.wait()

    thread = threading.Thread(target=show_later, daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
