"""The combinations of params that a kind's `populate.vary` asks for, in either of its forms. Pure."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import product
from typing import Annotated, Any

from pydantic import Field, TypeAdapter, WrapValidator

from config.credentials import NUMBER
from coordination.jobs.field_types import Scalar, ShortWord, StrictModel
from coordination.wording import param_text

MAX_ROWS = 1_000
Row = Mapping[str, Any]
_Lists = dict[ShortWord, Annotated[list[Scalar], Field(min_length=1)]]
_Rows = Annotated[list[dict[ShortWord, Scalar]], Field(min_length=1, max_length=MAX_ROWS)]
_LISTS: TypeAdapter[Any] = TypeAdapter(_Lists, config=StrictModel.model_config)
_ROWS: TypeAdapter[Any] = TypeAdapter(_Rows, config=StrictModel.model_config)


def _in_its_form(value: Any, _as_union: Any) -> Any:
    """A union would report the errors of both forms."""
    return (_ROWS if isinstance(value, list) else _LISTS).validate_python(value)


Vary = Annotated[_Lists | _Rows, WrapValidator(_in_its_form)]


class Variants:
    """A variant has one row of each *table*. A list is one table, and a mapping has a table for each param.

    `identifying` are the params that name a variant's series. In a list, the others can change within a series."""

    def __init__(self, vary: Vary, defaults: Row, in_names: Collection[str]) -> None:
        """`in_names` are the params in the kind's names of files. Raises ValueError."""
        self._tables: list[Sequence[Row]]
        if isinstance(vary, list):
            self._tables = [_completed(vary, defaults)]
            self.identifying = _identifying(self._tables[0], in_names)
        else:
            self._tables = [[{name: value} for value in vary[name]] for name in sorted(vary)]
            self.identifying = set(vary)
        self.names = {name for table in self._tables for name in table[0]}
        self.cycle = math.prod(map(len, self._tables))  # counts repeated rows
        self.count = math.prod(len(_distinct(table, self.names)) for table in self._tables)

    def at(self, place: int) -> dict[str, Any]:
        """The variant at this place of the cycle. Each table takes its next row, like the digits of a counter."""
        params: dict[str, Any] = {}
        for table in self._tables:
            place, row = divmod(place, len(table))
            params |= table[row]
        return params

    def distinct(self, only: Collection[str] | None = None) -> Iterator[dict[str, Any]]:
        """Each variant once, or the first of those that are equal in `only` these params."""
        for rows in product(*(_distinct(table, self.names if only is None else only) for table in self._tables)):
            yield {name: value for row in rows for name, value in row.items()}

    def texts(self) -> dict[str, list[str]]:
        """The values of each param."""
        return {name: [param_text(row[name]) for row in table] for table in self._tables for name in table[0]}

    def has_series(self, texts: Mapping[str, str]) -> bool:
        """Whether these are the `identifying` params of a variant."""
        return texts.keys() == self.identifying and all(
            any(all(texts[name] == param_text(row[name]) for name in row.keys() & texts.keys()) for row in table)
            for table in self._tables
        )


def _completed(rows: Sequence[Row], defaults: Row) -> list[Row]:
    """The rows with the same keys, in the order in which they were first written."""
    names = dict.fromkeys(name for row in rows for name in row)
    for number, row in enumerate(rows, 1):
        if missing := [name for name in names if name not in row and name not in defaults]:
            remedy = "add it to this row, or give it a default in `params`"
            raise ValueError(f"row {number} has no {missing[0]}, which another row has; {remedy}")
    return [{name: row[name] if name in row else defaults[name] for name in names} for row in rows]


def _identifying(rows: Sequence[Row], in_names: Collection[str]) -> set[str]:
    """The params in names, and as many others as tell the rows apart: words before numbers, and else as written. There
    is at least one, so that a row that is added later does not continue the series of a single row."""
    in_order = sorted(rows[0], key=lambda name: all(NUMBER.fullmatch(param_text(row[name])) for row in rows))
    chosen = {name for name in in_order if name in in_names}
    for name in in_order:
        if len(_distinct(rows, {*chosen, name})) > len(_distinct(rows, chosen)):
            chosen.add(name)
    return chosen or set(in_order[:1])


def _distinct(rows: Sequence[Row], names: Collection[str]) -> list[Row]:
    found: dict[tuple[str, ...], Row] = {}
    for row in rows:
        found.setdefault(tuple(param_text(value) for name, value in row.items() if name in names), row)
    return list(found.values())
