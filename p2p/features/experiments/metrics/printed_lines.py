"""Splits a job's output into the lines that patterns are applied to, and recognizes progress bars. Pure."""

from __future__ import annotations

import re
from typing import NamedTuple

ESCAPE = re.compile(r"\x1b(?:\[[0-?]{0,40}[ -/]{0,4}[@-~]|\([A-Z])")  # colours and cursor movements
_CLEARED = re.compile(r"\r?(?:\x1b\[2K\r?|\x1b\[[01]?G)+")  # how rich starts a line again
_ERASED = re.compile(r"\r +\r(?=[^\r\n]*\n)")  # tqdm erases its bar to print an ordinary line
_LINE_END = re.compile(r"(\r\n|\n|[\r\x08]+)")  # Keras redraws its bar with backspaces
_EPOCH = re.compile(r"epoch[ :=#\[(]{0,6}(\d{1,9})(?!\.?\d|%)(?: ?(?:/|of) ?\d{1,9})?", re.IGNORECASE)
_HEADING = re.compile(rf"\W{{0,40}}{_EPOCH.pattern}\W{{0,40}}", re.IGNORECASE)
_BAR = re.compile(r"\d%\||[━█]{3}|\d \[[=>.]{10}")
_FRACTION = re.compile(r"(?<![\d./])(\d{1,12}) ?/ ?(\d{1,12})(?![\d./])")
_PERCENT = re.compile(r"(?<![\d.])(\d{1,3})(?:\.\d{1,3})?%")
_OPENING = re.compile(r"\D{1,40}")
_NUMBER = re.compile(r"-?\d[\d.]*(?:e[-+]?\d+)?")


class PrintedLine(NamedTuple):
    text: str
    is_redrawn: bool
    is_ended: bool  # by a line feed
    heading: int | None  # the number in the last line of its stream such as "Epoch 3/10"

    @property
    def is_bar(self) -> bool:
        return self.is_redrawn or _BAR.search(self.text) is not None

    @property
    def epoch(self) -> int | None:
        return int(found[1]) if (found := _EPOCH.search(self.text)) else self.heading

    @property
    def position(self) -> tuple[int, int] | None:
        """How much of a bar is done, and its total."""
        text = _EPOCH.sub("", self.text, count=1)
        if found := _FRACTION.search(text):
            return int(found[1]), int(found[2])
        return (int(found[1]), 100) if (found := _PERCENT.search(text)) else None


class Printed(NamedTuple):
    """A value that a pattern has found."""

    value: float
    line: PrintedLine
    order: int  # of the line, in its stream
    at: float
    stream: str
    step: float | None = None  # the last one in the same stream; NaN if that was masked


def lines_of(text: str, heading: int | None = None) -> list[PrintedLine]:
    """The lines without escape sequences. `heading` is that of the previous line."""
    text = _ERASED.sub("\n", ESCAPE.sub("", _CLEARED.sub("\r \r", text)))
    parts, lines = ["\n", *_LINE_END.split(text), "\n"], []
    for before, line, after in zip(parts[::2], parts[1::2], parts[2::2], strict=False):
        for part in _separated(line) if line.strip() else ():
            heading = int(found[1]) if (found := _HEADING.fullmatch(part)) else heading
            lines.append(
                PrintedLine(part, not (before.endswith("\n") and after.endswith("\n")), after.endswith("\n"), heading)
            )
    return lines


def _separated(line: str) -> list[str]:
    """Unbuffered Python writes a text and its line feed separately, so the same line of several ranks may be joined."""
    if (opening := _OPENING.match(line)) is None or line.count(opening[0]) < 2:
        return [line]
    parts = [opening[0] + part for part in line.split(opening[0])[1:]]
    shape = _NUMBER.sub("0", parts[0])
    is_joined = "0" in shape and shape[-1] not in " \t,;" and any(map(str.isalpha, shape))
    return parts if is_joined and all(_NUMBER.sub("0", part) == shape for part in parts) else [line]
