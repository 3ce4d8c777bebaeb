"""Parses a batch script: its interpreter, its ``#SBATCH`` lines, and the lines that need a warning.

Slurm reads only the ``#SBATCH`` lines before the first command. An unquoted ``#`` starts a comment in such a line.
`options` interprets the options.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from itertools import takewhile
from typing import NamedTuple

from config.documents import Unreadable, decode

MARK = "#SBATCH"
_MISTYPED_MARK = re.compile(r"\s*#SBATCH\s+-", re.IGNORECASE)
_FOREIGN_MARK = re.compile(r"#(?:PBS|BSUB)\s")
_COMMENT = re.compile(rb"\s*#(?!!|SBATCH)")
_MODULES = re.compile(r"^\s*(?:module|ml)\s", re.MULTILINE)
_VARIABLE = re.compile(r"\$\{?([A-Za-z_][A-Za-z0-9_]*)")
_TYPED_DASH = re.compile("[\u2010-\u2015\u2212]")


class SbatchLine(NamedTuple):
    """The words of one ``#SBATCH`` line."""

    number: int
    words: list[str]


class ParsedScript(NamedTuple):
    """`late` has the numbers of ``#SBATCH`` lines after the first command, which Slurm ignores. `mistyped` lines are
    indented or not in capitals, and `foreign` ones are for another scheduler. `recoded` comments were not UTF-8."""

    text: str
    lines: list[SbatchLine]
    late: list[int]
    mistyped: Sequence[int] = ()
    foreign: Sequence[int] = ()
    recoded: Sequence[int] = ()

    def mentions(self, word: str) -> bool:
        """Whether this pattern occurs as a word outside comment lines."""
        return re.search(rf"(?m)^(?![^\S\n]*#).*\b{word}\b", self.text) is not None

    @property
    def loads_modules(self) -> bool:
        return _MODULES.search(self.text) is not None

    @property
    def variables(self) -> set[str]:
        """The names of the variables that it reads."""
        return set(_VARIABLE.findall(self.text))


def from_bytes(raw: bytes) -> ParsedScript:
    """Like `read`. Comment lines may be in any encoding, because a shell does not read them."""
    try:
        text = decode(raw)
    except Unreadable:
        if b"\0" in raw:
            raise
    else:
        return read(text)
    rows = raw.splitlines(keepends=True)
    valid = [row.decode(errors="replace").encode() if _COMMENT.match(row) else row for row in rows]
    recoded = [number for number, (row, new) in enumerate(zip(rows, valid, strict=True), 1) if row != new]
    return read(decode(b"".join(valid)))._replace(recoded=recoded)


def read(text: str) -> ParsedScript:
    """Raises Unreadable, with the line."""
    text = _with_line_feeds(text)
    if re.match(r"#![^\S\n]*[^\s]", text) is None:
        raise Unreadable("is not a batch script: its first line must name an interpreter, such as #!/bin/bash", 1)
    lines: list[SbatchLine] = []
    late: list[int] = []
    mistyped: list[int] = []
    foreign: list[int] = []
    has_begun = False
    for number, row in enumerate(text.split("\n"), 1):
        if row.startswith(MARK):
            if has_begun:
                late.append(number)
            else:
                lines.append(SbatchLine(number, _words(row.removeprefix(MARK), number)))
        elif _MISTYPED_MARK.match(row):
            (late if has_begun else mistyped).append(number)
        elif _FOREIGN_MARK.match(row) and not has_begun:
            foreign.append(number)
        has_begun = has_begun or _is_command(row)
    return ParsedScript(text, lines, late, mistyped, foreign)


def _with_line_feeds(text: str) -> str:
    """A lone CR before the first command shows that the file uses it as a line end. Elsewhere it may be data."""
    text = text.replace("\r\n", "\n")
    header = takewhile(lambda row: not _is_command(row), text.split("\n"))
    return text.replace("\r", "\n") if any("\r" in row for row in header) else text


def _is_command(row: str) -> bool:
    return bool(row.strip()) and not row.lstrip().startswith("#")


def _words(text: str, number: int) -> list[str]:
    if dash := _TYPED_DASH.search(text.partition("#")[0].partition("=")[0]):
        raise Unreadable(f"has a typographic dash {dash[0]!r}; replace it with a plain -", number)
    try:
        words = shlex.split(text, comments=True)
    except ValueError as error:
        raise Unreadable(f"cannot be read: {str(error).lower()}", number) from None
    if words and words[0] in ("hetjob", "packjob"):
        raise Unreadable("heterogeneous jobs are not supported; submit each part as a separate job", number)
    return words
