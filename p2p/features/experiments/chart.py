"""Draws a line chart with terminal characters."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from operator import itemgetter
from typing import NamedTuple

Point = tuple[float, float]
# The eight dots of a braille character (Unicode, block "Braille Patterns"): by row, then by column.
_DOTS = ((0x01, 0x08), (0x02, 0x10), (0x04, 0x20), (0x40, 0x80))
_FIRST_BRAILLE = 0x2800
COLOURS = ("36", "33", "35", "32", "34", "31", "96", "93")  # SGR codes (ECMA-48 §8.3.117)
LETTERS = "abcdefgh"


class ChartStyle(NamedTuple):
    """Without colours, lines are distinguished by letters."""

    coloured: bool = False
    braille: bool = True


class Drawing(NamedTuple):
    """The rows of the plot, with SGR codes if coloured, and the limits of the axes."""

    rows: list[str]
    left: float
    right: float
    bottom: float
    top: float


def draw(lines: Sequence[Sequence[Point]], width: int, height: int, style: ChartStyle) -> Drawing:
    """`lines` have at least one point in all. A later line covers an earlier one where they meet."""
    xs = [x for line in lines for x, _ in line]
    ys = [y for line in lines for _, y in line]
    (left, right), (bottom, top) = _range(xs), _range(ys)
    fine = style.braille and (style.coloured or len(lines) == 1)
    across, down = (2, 4) if fine else (1, 1)
    cells: dict[tuple[int, int], tuple[int, int]] = {}  # (row, column) -> (dots, the line's number)
    for number, line in enumerate(lines):
        placed = [
            (
                round((x - left) / (right - left) * (width * across - 1)),
                round((top - y) / (top - bottom) * (height * down - 1)),
            )
            for x, y in line
        ]
        for column, row in _dots(placed):
            place = (row // down, column // across)
            dots, owner = cells.get(place, (0, number))
            dot = _DOTS[row % down][column % across] if fine else 0
            cells[place] = (dots | dot if owner == number else dot, number)
    rows = []
    for row in range(height):
        marks = [_mark(cells.get((row, column)), fine, len(lines)) for column in range(width)]
        rows.append("".join(_coloured(marks) if style.coloured else (mark for mark, _ in marks)).rstrip())
    return Drawing(rows, left, right, bottom, top)


def _range(values: Sequence[float]) -> tuple[float, float]:
    """The minimum and maximum, widened if they are equal."""
    low, high = min(values), max(values)
    if high - low > abs(high) * 1e-12:
        return low, high
    room = abs(low) * 0.1 or 1.0
    return low - room, high + room


def _dots(placed: Sequence[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    """Interpolate the dots between the points."""
    yield placed[0]
    for (x, y), (to_x, to_y) in pairwise(placed):
        steps = max(abs(to_x - x), abs(to_y - y))
        for step in range(1, steps + 1):
            yield round(x + (to_x - x) * step / steps), round(y + (to_y - y) * step / steps)


def _mark(found: tuple[int, int] | None, fine: bool, lines: int) -> tuple[str, int | None]:
    """The character of a cell, and the number of its line."""
    if found is None:
        return " ", None
    dots, number = found
    return chr(_FIRST_BRAILLE + dots) if fine else LETTERS[number % len(LETTERS)] if lines > 1 else "*", number


def _coloured(marks: Sequence[tuple[str, int | None]]) -> Iterator[str]:
    for number, some in groupby(marks, key=itemgetter(1)):
        text = "".join(mark for mark, _ in some)
        yield text if number is None else f"\x1b[{COLOURS[number % len(COLOURS)]}m{text}\x1b[0m"
