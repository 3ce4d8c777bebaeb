"""The output formats of ``squeue`` and ``sinfo``: ``-o "%.18i %j"`` and ``-O jobid:.18,name``."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeVar

from p2p.cli.output import terminal
from p2p.features.slurm.queries.querying import unknown
from p2p.system.errors import Usage

Row = TypeVar("Row")
USUAL_WIDTH = 20  # of -O
_CODE = re.compile(r"%(#|[.-]?[0-9]{0,4})(all|.?)((?:[^%]|%%)*)", re.DOTALL)
_PREFIX = re.compile(r"(?:[^%]|%%)*")
_NAME = re.compile(r"([^:]*)(?::(\.?[0-9]{0,4})(.*))?", re.DOTALL)


class Field(NamedTuple):
    """A field's code for ``-o``, its names for ``-O``, and the key of its value. `absent` replaces an empty value."""

    code: str
    names: str
    heading: str
    key: str
    absent: str = ""
    is_whole: bool = False  # never truncated


class FormatColumn(NamedTuple):
    field: Field
    size: str  # such as ``9``, or ``.9`` to align right; ``#`` fits the widest value
    suffix: str


class OutputFormat(NamedTuple):
    prefix: str
    columns: list[FormatColumn]


def by_codes(text: str, fields: Sequence[Field]) -> OutputFormat:
    """Parses ``-o``. Raises Usage."""
    prefix = _PREFIX.match(text)
    assert prefix is not None
    found = _CODE.findall(text, prefix.end())
    columns = [
        FormatColumn(coded(code, fields, "--format"), size, rest.replace("%%", "%")) for size, code, rest in found
    ]
    return OutputFormat(prefix[0].replace("%%", "%"), columns)


def coded(code: str, fields: Sequence[Field], option: str) -> Field:
    for field in fields:
        if code and field.code == code:
            return field
    codes = " ".join(f"%{field.code}" for field in fields if field.code)
    raise Usage(f"{option}: %{code[:20]} is not supported", f"use {codes}")


def by_names(text: str, fields: Sequence[Field]) -> OutputFormat:
    """Parses ``-O``. Raises Usage."""
    known = {name.lower(): field for field in fields for name in field.names.split()}
    columns = []
    for part in filter(None, text.split(",")):
        match = _NAME.fullmatch(part)
        assert match is not None
        if (field := known.get(match[1].strip().lower())) is None:
            raise unknown("--Format", match[1], [name for field in fields for name in field.names.split()])
        columns.append(FormatColumn(field, str(USUAL_WIDTH) if match[2] is None else match[2], match[3] or ""))
    return OutputFormat("", columns)


def chosen(codes: str | None, names: str | None, fields: Sequence[Field], usual: str) -> OutputFormat:
    """The format of ``-o`` or ``-O``, or else the `usual` one. Raises Usage."""
    if codes and names:
        raise Usage("--format: cannot be combined with --Format")
    return by_names(names, fields) if names else by_codes(codes or usual, fields)


def lines(format: OutputFormat, rows: Iterable[Row], value: Callable[[Row, str], str], *, headed: bool) -> list[str]:
    """Formats the rows. `value` returns the text of a row for a field's key."""
    fields = [column.field for column in format.columns]
    table = [[terminal.plain(value(row, field.key)) or field.absent for field in fields] for row in rows]
    heading = [field.heading for field in fields]
    widths = [
        max(len(cells[at]) for cells in (heading, *table)) if column.size == "#" else int(column.size.lstrip(".-") or 0)
        for at, column in enumerate(format.columns)
    ]
    return [
        format.prefix + "".join(map(_cell, cells, format.columns, widths))
        for cells in ([heading, *table] if headed else table)
    ]


def _cell(text: str, column: FormatColumn, width: int) -> str:
    text = text[:width] if width and not column.field.is_whole else text
    return (text.rjust(width) if column.size.startswith(".") else text.ljust(width)) + column.suffix
