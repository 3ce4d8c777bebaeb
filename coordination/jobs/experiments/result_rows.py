"""The client's side of ``GET /results``: the request, and the response as flat rows for CSV and pandas. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import urlencode

from coordination.errors import InvalidInput
from coordination.jobs.experiments.objective import Notation

MOST_IDS = 250  # they must fit into a request line
FIELDS = ("id", "name", "state", "stopped_early", "attempts", "duration_seconds", "gpu_hours")
PARTS = ("last", "min", "max", "step")
UNFINISHED = ("waiting", "pending", "claimed", "running")

NUMBER = re.compile(r"[-+]?([0-9]+(?:\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?")
# Spreadsheets skip leading white space, and some accept the full-width forms of these characters.
_FORMULA = re.compile(r"[\t\r]|\s*[-=+@\uff0d\uff1d\uff0b\uff20]")
# A spreadsheet that splits at semicolons or tabs ignores our quotes, and starts a cell after each of these.
_INNER_CELL = re.compile(r'(?<=[;\t\r\n])[ "]*[-=+@\uff0d\uff1d\uff0b\uff20][^;\t\r\n]*')
_NEEDS_QUOTES = re.compile(r'[",;\t\r\n]')
_NO_VALUES = (None,) * len(PARTS)


def path(ids: Sequence[str], *, desc: bool = False, metrics: Sequence[str] = (), **query: str | int | None) -> str:
    """The path of the request. Parameters that are None are omitted. Raises InvalidInput."""
    if not 0 < len(ids) <= MOST_IDS:
        raise InvalidInput("jobs", f"must be 1 to {MOST_IDS} jobs or arrays, not {len(ids)}")
    query = {"jobs": ",".join(ids), "desc": 1 if desc else None, "metrics": ",".join(metrics) or None, **query}
    return f"/results?{urlencode({name: value for name, value in query.items() if value is not None}, safe=',')}"


def parse_sort(text: str) -> Notation:
    """Raises InvalidInput."""
    try:
        return Notation.parse(text)
    except ValueError as error:
        raise InvalidInput("sort", str(error)) from None


def unfinished(results: Mapping[str, Any]) -> int:
    """The number of runs that have not finished."""
    return sum(results["counts"].get(state, 0) for state in UNFINISHED)


def in_display_order(response: Mapping[str, Any], field: str) -> list[Any]:
    """The `metrics` of ``/results`` or the `charts` of ``/curves``, for a screen."""
    places = {name: place for place, name in enumerate(response["display_order"])}
    return sorted(response[field], key=lambda metric: places.get(metric["name"], 0))


def flat(results: Mapping[str, Any]) -> tuple[list[str], Iterator[list[Any]]]:
    """The column names, and the cells of each run. A metric has the columns ``NAME_last``, ``NAME_min``, ``NAME_max``
    and ``NAME_step``. A parameter's column has its name, or ``params.NAME`` if another column has that."""
    params = results["params"]
    metrics = [metric["name"] for metric in results["metrics"] if metric["included"]]
    metric_columns = [f"{name}_{part}" for name in metrics for part in PARTS]

    def cells(run: Mapping[str, Any]) -> list[Any]:
        row = [*(run[field] for field in FIELDS), *map(run["params"].get, params)]
        for summary in map(run["metrics"].get, metrics):
            row += map(summary.get, PARTS) if summary else _NO_VALUES
        return row

    return [*FIELDS, *_param_columns(params, {*FIELDS, *metric_columns}), *metric_columns], map(cells, results["runs"])


def _param_columns(params: Sequence[str], others: set[str]) -> Iterator[str]:
    taken = others | set(params)
    for name in params:
        column = name
        while name in others and column in taken:
            column = f"params.{column}"
        taken.add(column)
        yield column


def csv_line(cells: Iterable[Any]) -> str:
    """One record of a CSV file (RFC 4180), without the line ending. Text that a spreadsheet would evaluate as a formula
    gets a leading apostrophe. Numbers with a sign stay numbers."""
    return ",".join(["" if cell is None else _csv_text(cell) if isinstance(cell, str) else str(cell) for cell in cells])


def _csv_text(text: str) -> str:
    if _FORMULA.match(text) and not NUMBER.fullmatch(text):
        text = f"'{text}"
    if not _NEEDS_QUOTES.search(text):
        return text
    text = _INNER_CELL.sub(lambda cell: cell[0] if NUMBER.fullmatch(cell[0].strip()) else f"'{cell[0]}", text)
    return '"{}"'.format(text.replace('"', '""'))
