"""Reads the table of runs of ``--grid-file``, as spreadsheets save it.

The header names the columns, and each further row is one run. Cells stay text. The one exception is a decimal comma,
which becomes a point because programs expect one. Whatever the reader changes or skips is reported as a note.

The separator may be a comma, a semicolon, a tab or ``|``, and a first line ``sep=;`` overrides its detection. Blank
rows and columns, titles above the header and the index column of pandas are skipped. A workbook must be saved as CSV
first.

`read` finds the separator, then the header, and then the columns. It decides about decimal commas last, for the whole
file, because one cell such as ``64,128`` could also be a list.
"""

from __future__ import annotations

import csv
import io
import json
import re
import unicodedata
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from config import documents
from config.documents import Unreadable
from coordination.jobs.limits import MAX_JOB_BYTES
from coordination.jobs.values.grid_syntax import MAX_NAMES, NAME, Rows, check_names, too_many_rows
from coordination.wording import count, few
from p2p.jobfile.job_start import Note

MOST_BYTES = 4 << 20
SEPARATORS = ",;\t|"
LOOKED_AT = 20  # rows that decide the separator
_WORKBOOKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")  # .xlsx, .ods and .numbers are ZIP files; the other is .xls
_IN_EXCEL = '(in Excel, choose "CSV UTF-8")'
_SEP_LINE = re.compile(r'"?sep=(.)"?[,;\t]*(?=[\r\n])', re.IGNORECASE)
_AS_TEXT = re.compile(r'="(.*)"')  # the formula that keeps Excel from turning 007 into 7
_COLOUR = re.compile(r"#[0-9a-fA-F]{6}")
_TOTAL = re.compile(r"(grand )?totals?:?", re.IGNORECASE)
_INDEX = re.compile(r"[0-9]+")
_SPACED = re.compile("[+-]?[0-9]{1,3}(?:[\u00a0\u202f][0-9]{3})+(?:[,.][0-9]+)?")
_WITHOUT_COMMA = re.compile(r"[+-]?[0-9]*(?:\.[0-9]*)?(?:[eE][+-]?[0-9]+)?")
_COMMA = re.compile(r"[+-]?[0-9]+,[0-9]+(?:[eE][+-]?[0-9]+)?")
_ONLY_DECIMAL = re.compile(r"[+-]?0,[0-9]{2,}|.*[eE].*")  # unlike 64,128 or 1,000
_GROUPED = re.compile(r"[+-]?[1-9][0-9]{0,2}(?:\.[0-9]{3})+(?:,[0-9]+)?")

_Columns = dict[str, list[str]]


class _Row(NamedTuple):
    line: int
    cells: list[str]
    has_hash: bool  # the line starts with #

    @property
    def filled(self) -> int:
        return sum(map(bool, self.cells))


def read(path: Path, note: Note) -> Rows:
    """The runs in a file. Raises OSError and Unreadable."""
    text = _decode(documents.read_bytes(path, MOST_BYTES))
    if declared := _SEP_LINE.match(text):
        text = text[declared.end() :]
    separator = declared[1] if declared else _separator(text)
    rows = _rows(text, separator)
    if not rows:
        raise Unreadable("is empty; it needs a header with the names, and one row for each run")
    header, *runs = rows[(titles := _title_rows(rows)) :]
    for title in rows[:titles]:
        note(f"line {title.line} is above the header and was skipped")
    runs = _without_comments(runs, note)
    columns = _columns(header, runs, note)
    if _TOTAL.fullmatch(runs[-1].cells[0]):
        note(f"line {runs[-1].line} looks like a row of totals, and is a run; to skip it, start it with #")
    _use_decimal_points(columns, [run.line for run in runs], separator, note)
    for name, cells in columns.items():
        if "" in cells:
            note(f"{name} is empty in line {runs[cells.index('')].line}, and is passed as empty text")
    lines: dict[tuple[str, ...], int] = {}
    for run, values in zip(runs, zip(*columns.values(), strict=True), strict=True):
        if values == tuple(columns):
            raise Unreadable("repeats the header; remove this line", run.line)
        if lines.setdefault(values, run.line) != run.line:
            raise Unreadable(f"is the same as line {lines[values]}; to repeat runs, add a column of seeds", run.line)
    grid = [dict(zip(columns, values, strict=True)) for values in lines]
    if len(json.dumps(grid, separators=(",", ":"))) > MAX_JOB_BYTES:
        raise Unreadable(too_many_rows(len(grid)))
    return grid


def _decode(raw: bytes) -> str:
    if raw.startswith(_WORKBOOKS):
        raise Unreadable(f"is a spreadsheet workbook; save the sheet as CSV {_IN_EXCEL}")
    try:
        return documents.decode(raw).removesuffix("\x1a")
    except Unreadable as error:
        raise Unreadable(f"{error.sentence} {_IN_EXCEL}", error.line) from None


def _rows(text: str, separator: str, limit: int | None = None) -> list[_Row]:
    """The rows that are not blank."""
    lines = io.StringIO(text, newline="").readlines()
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=True)
    rows, line = [], 1
    try:
        for cells in islice(reader, limit):
            rows.append(_Row(line, [_cell(cell) for cell in cells], lines[line - 1].lstrip().startswith("#")))
            line = reader.line_num + 1
    except csv.Error as error:
        raise Unreadable(f'is not CSV ({error}); a quote inside a quoted cell is written as ""', line) from None
    return [row for row in rows if row.filled]


def _cell(text: str) -> str:
    formula = _AS_TEXT.fullmatch(text := text.strip())
    return formula[1] if formula else text


def _separator(text: str) -> str:
    """The separator that splits a line into the most names. Names contain no separator, unlike values. A line
    above a row that is as wide is preferred, because a title may contain commas."""

    def names(separator: str) -> int:
        for limit in (LOOKED_AT, 1):  # a quoting error further down is reported later
            with suppress(Unreadable):
                rows = _rows(text.lstrip(), separator, limit)
                table = rows[_title_rows(rows) if rows else 0 :]
                table[1:] = _without_comments(table[1:], lambda _: None)
                header, below, *_ = [row.cells for row in table] + [[], []]
                found = sum(bool(NAME.fullmatch(_name(cell))) for cell in header if set(cell).isdisjoint(SEPARATORS))
                is_table = found and 1 < len(header) <= len(below)
                return found + (len(header) > 1) + (MAX_NAMES if is_table else 0)
        return 0

    best = max(SEPARATORS, key=names)
    # A file of one column shows its separator only by what it leaves without quotes.
    return ";" if names(best) == 1 and '"' not in text and ";" not in text else best


def _title_rows(rows: list[_Row]) -> int:
    """The number of rows above the header. A title has a single cell, which is not the only name of the table, or
    is a comment. numpy starts its header with #, so a comment that is as wide as the table is the header."""
    width = next((row.filled for row in rows if not row.has_hash), 0)
    wide = next((at for at, row in enumerate(rows) if row.filled > 1 and (not row.has_hash or row.filled == width)), 0)
    is_header = all(NAME.fullmatch(_name(cell)) for cell in rows[wide].cells if cell)
    return wide if is_header and wide < len(rows) - 1 else 0


def _without_comments(runs: list[_Row], note: Note) -> list[_Row]:
    """Drops the lines that start with #, unless that is part of a value, as in a colour."""
    plain = [run for run in runs if not run.has_hash]
    if runs and not plain:
        note("every run starts with #, which is passed as part of its first value")
        return runs
    has_words = not all(_WITHOUT_COMMA.fullmatch(run.cells[0]) for run in plain)
    skipped = {run.line for run in runs if run.has_hash and not (has_words and _COLOUR.fullmatch(run.cells[0]))}
    if skipped:
        which = f"{count(len(skipped), 'line')} with # at the start ({few(sorted(skipped))})"
        note(f"skipped {which}; to pass such a value, put it in double quotes")
    return [run for run in runs if run.line not in skipped]


def _name(heading: str) -> str:
    """``Learning Rate`` -> ``Learning_Rate``. A heading that cannot become a name is returned as it is."""
    if NAME.fullmatch(heading):
        return heading
    decomposed = unicodedata.normalize("NFKD", heading.replace("ß", "ss"))
    unaccented = "".join(char for char in decomposed if not unicodedata.combining(char))
    name = "_".join(re.findall(r"[A-Za-z0-9_.-]+", unaccented))[:64]
    return name if NAME.fullmatch(name) else heading


def _columns(header: _Row, runs: list[_Row], note: Note) -> _Columns:
    """The cells of each named column."""
    named = {at: _name(heading) for at, heading in enumerate(header.cells) if heading}
    try:
        check_names(list(named.values()))
    except ValueError as error:
        raise Unreadable(f"the header must name the columns, but {error}", header.line) from None
    name, times = Counter(named.values()).most_common(1)[0]
    if times > 1:
        raise Unreadable(f"has two columns named {name}", header.line)
    if not runs:
        raise Unreadable("has a header but no runs", header.line)
    for at, name in named.items():
        if name != header.cells[at]:
            note(f"the column {header.cells[at][:80]!r} is {{{name}}}")
    has_index = 0 not in named and all(_INDEX.fullmatch(run.cells[0]) for run in runs)  # as pandas and R write it
    if has_index:
        note("column 1 has no name, and was skipped as an index")
    for run in runs:
        if len(run.cells) <= max(named):
            raise Unreadable(f"has no cell for {named[max(named)]}", run.line)
        for at, cell in enumerate(run.cells):
            if _SPACED.fullmatch(cell):
                raise Unreadable(f"{cell} has a thousands separator; format the cells without one", run.line)
            if cell and at not in named and not (at == 0 and has_index):
                advice = "name the column, or put a value that contains the separator in double quotes"
                raise Unreadable(f"{cell[:40]!r} is in column {at + 1}, which has no name; {advice}", run.line)
    return {name: [run.cells[at] for run in runs] for at, name in named.items()}


# -- decimal commas ----------------------------------------------------------------------------------------------------


def _use_decimal_points(columns: _Columns, lines: Sequence[int], separator: str, note: Note) -> None:
    """Replaces the decimal commas in columns of numbers, if the file uses them. `lines` has the line of each run.
    Raises Unreadable."""
    numbers = {
        name: cells
        for name, cells in columns.items()
        if all(_COMMA.fullmatch(cell) or _WITHOUT_COMMA.fullmatch(cell) or _GROUPED.fullmatch(cell) for cell in cells)
    }
    commas = {name: found for name, cells in numbers.items() if (found := [cell for cell in cells if "," in cell])}
    others = (cell for name, cells in numbers.items() if name not in commas for cell in cells)
    has_points = any("." in cell and not _GROUPED.fullmatch(cell) for cell in others)
    if any(_is_decimal(cell, separator, has_points) for found in commas.values() for cell in found):
        _check_decimal_marks(numbers, commas, lines)
        for name, found in commas.items():
            columns[name] = [cell.replace(",", ".") for cell in columns[name]]
            note(f"{name} has decimal commas: {found[0][:40]} is passed as {found[0][:40].replace(',', '.')}")
        return
    for name, cells in numbers.items():
        if name in commas:
            note(f"{name} has values such as {commas[name][0][:40]}, which are passed with their comma")
        elif not has_points and (grouped := next(filter(_GROUPED.fullmatch, cells), None)):
            read = f"read as {float(grouped):g}" if grouped.count(".") == 1 else "do not read as a number"
            note(f"{name} has values such as {grouped[:40]}, which programs {read}; remove any thousands separators")


def _is_decimal(cell: str, separator: str, has_points: bool) -> bool:
    """Semicolons suggest decimal commas. But if other columns have decimal points, 64,64 is rather a list."""
    is_likely = separator == ";" and (not has_points or cell.lstrip("+-").startswith("0,"))
    return is_likely or _ONLY_DECIMAL.fullmatch(cell) is not None


def _check_decimal_marks(numbers: _Columns, commas: _Columns, lines: Sequence[int]) -> None:
    for name, cells in numbers.items():
        for line, cell in zip(lines, cells, strict=True):
            if _GROUPED.fullmatch(cell) or ("." in cell and name in commas):
                advice = "write all numbers with the same decimal mark, and without thousands separators"
                raise Unreadable(f"{name} is {cell[:40]}, but other numbers have a decimal comma; {advice}", line)
