"""The source for ``metrics.csv``, as the CSVLogger of Lightning writes it.

Each row has a step and some of the metrics. When a new metric appears, Lightning rewrites the file with the same rows
and another column. A file without a step column is some other table, and is ignored.
"""

from __future__ import annotations

import csv
import time
from contextlib import suppress

from coordination.reads.curves import Sample, step_name
from p2p.worker.job_metrics.source import Lines, Unreadable

FILE = "metrics.csv"


class MetricsCsv:
    kind = "csv"

    def __init__(self, path: str) -> None:
        self._lines = Lines(path)
        self.problems: dict[str, None] = {}
        self._header: list[str] = []
        self._row = 0  # rows read of this version of the file
        self._returned = 0  # rows returned of any version
        self._first_row = ""  # tells a rewritten file from a new one

    def read(self, *, final: bool) -> list[Sample] | None:
        if (lines := self._lines.read(final=final)) is None:
            return None
        rows = [_cells(line) for line in lines if line.strip()]
        if self._lines.at_start:
            self._header, self._row = [], 0
        if rows and not self._header:
            self._header = [name.strip() for name in rows.pop(0)]
        if step_name(self._header) is None:
            raise Unreadable
        now = time.time()
        return [Sample(now, numbers) for cells in rows if (numbers := self._if_new(cells))]

    def _if_new(self, cells: list[str]) -> dict[str, float]:
        numbers = {}
        for name, cell in zip(self._header, cells, strict=True) if len(cells) == len(self._header) else ():
            if name and cell:
                with suppress(ValueError):
                    numbers[name] = float(cell)
        if self._row == 0 and (first_row := repr(sorted(numbers.items()))) != self._first_row:
            self._first_row, self._returned = first_row, 0
        self._row += 1
        if self._row <= self._returned:
            return {}
        self._returned = self._row
        return numbers


def _cells(line: bytes) -> list[str]:
    try:
        return next(csv.reader([line.decode("utf-8-sig", "replace")]), [])
    except csv.Error:
        return []
