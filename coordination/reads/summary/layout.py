"""Fits sections of text into a number of lines and columns. Pure. All text that passes through here is escaped."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from coordination.widths import beginning, shorten_distinctly, width
from coordination.wording import plain

COLUMNS = 120
GAP = "  "


class Item(NamedTuple):
    """Lines that are shown together or not at all. `place` orders the items of a section on the screen."""

    lines: Sequence[str]
    place: int


class TextSection(NamedTuple):
    head: str
    items: Sequence[Item]  # the most important first
    weight: int  # its share of the lines, if not all sections fit

    def lines(self, count: int) -> list[str]:
        """With this many of its items."""
        shown = sorted(self.items[:count], key=lambda item: item.place)
        return ["", self.head, *(line for item in shown for line in item.lines)]


def share_lines(sections: Sequence[TextSection], room: int) -> list[int]:
    """How many items of each section fit. The section that has the fewest lines for its weight gets the next item."""
    room -= sum(len(section.lines(0)) for section in sections)
    counts, used = [0] * len(sections), [0] * len(sections)

    def next_size(at: int) -> int:
        return len(sections[at].items[counts[at]].lines) if counts[at] < len(sections[at].items) else room + 1

    while candidates := [at for at in range(len(sections)) if next_size(at) <= room]:
        at = min(candidates, key=lambda at: used[at] / sections[at].weight)
        size = next_size(at)
        room, used[at], counts[at] = room - size, used[at] + size, counts[at] + 1
    return counts


def table(rows: Sequence[Sequence[str]], *, numeric: Collection[int], most_first: int | None) -> list[str]:
    """Aligns the columns. With `most_first`, the first column is that wide at most, and each line has `COLUMNS`."""
    cells = [[plain(cell) for cell in row] for row in rows]
    if most_first is not None:
        short = shorten_distinctly((row[0] for row in cells), most_first)
        cells = [[short[row[0]], *row[1:]] for row in cells]
    widths = [max(map(width, column)) for column in zip(*cells, strict=True)]

    def padded(at: int, cell: str) -> str:
        padding = " " * (widths[at] - width(cell))
        return padding + cell if at in numeric else cell + padding

    lines = [GAP.join(padded(at, cell) for at, cell in enumerate(row)).rstrip() for row in cells]
    return lines if most_first is None else [beginning(line, COLUMNS) for line in lines]


def wrapped(start: str, text: str, *, indent: int, most_lines: int | None = None) -> list[str]:
    """The text after `start`, continued on indented lines."""
    lines: list[str] = []
    rest = " ".join(plain(text).split())
    while width(start + rest) > COLUMNS and len(lines) + 1 != most_lines:
        end = COLUMNS - width(start)
        while width(start + rest[:end]) > COLUMNS:
            end -= 1
        if (space := rest.rfind(" ", end // 2, end + 1)) > 0:
            end = space
        lines.append(start + rest[:end])
        start, rest = " " * indent, rest[end:].lstrip()
    return [*lines, beginning(start + rest, COLUMNS)]
