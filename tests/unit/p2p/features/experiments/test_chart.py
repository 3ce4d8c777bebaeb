"""Line charts drawn with terminal characters."""

from __future__ import annotations

import pytest

from coordination.wording import figure
from p2p.features.experiments.chart import COLOURS, ChartStyle, draw

DOWN = [(0.0, 3.0), (3.0, 0.0)]
UP = [(0.0, 0.0), (3.0, 3.0)]


def test_a_line_goes_from_corner_to_corner() -> None:
    drawing = draw([DOWN], 4, 2, ChartStyle())
    assert drawing.rows == ["⠑⢄", "  ⠑⢄"]
    assert drawing[1:] == (0, 3, 0, 3)


def test_without_colours_lines_use_letters_and_the_later_one_is_on_top() -> None:
    assert draw([DOWN, UP], 4, 4, ChartStyle()).rows == ["a  b", " ab", " ba", "b  a"]
    assert draw([DOWN], 4, 4, ChartStyle(braille=False)).rows == ["*", " *", "  *", "   *"]


def test_with_colours_each_line_has_its_own() -> None:
    first, second = (f"\x1b[{code}m" for code in COLOURS[:2])
    level = [[(0.0, 1.0), (3.0, 1.0)], [(0.0, 0.0), (3.0, 0.0)]]
    assert draw(level, 2, 1, ChartStyle(coloured=True)).rows == [f"{second}⣀⣀\x1b[0m"]
    assert draw(level, 2, 2, ChartStyle(coloured=True)).rows == [f"{first}⠉⠉\x1b[0m", f"{second}⣀⣀\x1b[0m"]


def test_constant_series_is_centred() -> None:
    drawing = draw([[(5.0, 2.0)]], 3, 3, ChartStyle(braille=False))
    assert drawing.rows == ["", " *", ""]
    assert (drawing.left, drawing.right, drawing.bottom, drawing.top) == (4.5, 5.5, 1.8, 2.2)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0, "0"), (0.5, "0.5"), (0.123456, "0.1235"), (12345.6, "12,346"), (-3.14159, "-3.142"), (100, "100"),
        (3.123e-5, "3.12e-05"), (2.5e12, "2.5e+12"), (0.99999, "1"),
    ],
)  # fmt: skip
def test_figures_are_formatted_for_reading(value: float, text: str) -> None:
    assert figure(value) == text
