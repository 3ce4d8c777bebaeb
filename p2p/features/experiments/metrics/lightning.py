"""The source for ``metrics.csv``, as the CSVLogger of Lightning and other programs write it.

Each row has a step and some of the metrics. When a new metric appears, Lightning rewrites the file with the same rows
and another column. A file without a step column may be another table, with one row for each class, and is not read.
"""

from __future__ import annotations

import csv
import re
from collections import Counter
from typing import NamedTuple

from coordination.jobs.experiments.number_text import is_number_like, number_in_cell
from coordination.reads.experiments.curves import STEPS, ReportedSample, step_name
from p2p.features.experiments.metrics.source import LONGEST_LINE, TOO_LONG, GrowingFileLines, UnreadableSource

FILE = "metrics.csv"
MOST_TITLES = 100  # lines before the header
NO_STEP = "was not read, because it has no column named step or epoch"
_MISSING = frozenset({"", "-", "--", "na", "n/a", "#n/a", "<na>", "none", "null"})
_OF_TOTAL = re.compile(r"\s*(\d+) ?/ ?\d+\s*")
_DATE_OR_TIME = re.compile(r"\s*\d+[-/:.]\d")
DELIMITERS = ",;\t|"
# Other names of a step column, in lower case and without separators. The first one that a table has is its step.
_SPELLINGS = {name.replace("_", ""): name for name in STEPS} | {
    spelling: name
    for name, spellings in (
        ("step", "steps globalsteps trainstep trainingstep numsteps totalsteps"),
        ("step", "timestep timesteps totaltimesteps numtimesteps envstep envsteps"),
        ("epoch", "epochs ep epochnum epochidx currentepoch"),
        ("iteration", "iter iters iterations it itr iternum niter trainingiteration"),
        ("step", "update updates numupdates episode episodes round generation batch batchidx"),
    )
    for spelling in spellings.split()
}
_INDEX = ("", "Unnamed: 0")  # the first column, as pandas writes it


class CsvHeader(NamedTuple):
    names: list[str]  # empty for a column that is not read
    delimiter: str
    step: str  # one of `STEPS`
    is_indexed: bool  # the steps are only the numbers of the rows


def header_in(line: str) -> CsvHeader | None:
    """None unless the line names a step column and another one."""
    for delimiter in sorted(DELIMITERS, key=line.count, reverse=True):
        names = [cell.strip(" \t'\"") for cell in cells_of(line.lstrip("# "), delimiter)]
        if len(names) < 2 or not any(names):
            continue
        step, is_indexed = step_name(names), False
        if step is None:
            spelled = {re.sub(r"[\W_]", "", name.rpartition("/")[2].lower()): at for at, name in enumerate(names)}
            if spelling := next((candidate for candidate in _SPELLINGS if candidate in spelled), None):
                step = names[spelled[spelling]] = _SPELLINGS[spelling]
            elif names[0] in _INDEX and names[1]:
                step, names[0], is_indexed = "step", "step", True
        if step is not None:
            return CsvHeader(["" if name in _INDEX else name for name in names], delimiter, step, is_indexed)
    return None


def cells_of(line: str, delimiter: str) -> list[str]:
    if '"' in line:
        try:
            return next(csv.reader([line], delimiter=delimiter, skipinitialspace=True), [])
        except csv.Error:
            pass
    return line.split(delimiter)


class _OtherTable(Exception):
    """The file has no curves."""


class MetricsCsv:
    kind = "csv"

    def __init__(self, path: str) -> None:
        self._lines = GrowingFileLines(path, any_unicode=True)
        self.problems: dict[str, None] = {}
        self._kinds: set[str] = set()  # of the problems
        self._header: CsvHeader | None = None
        self._titles, self._is_ignored = 0, False
        self._row = 0  # rows read of this version of the file
        self._returned = 0  # rows returned of any version
        self._first_row = ""  # tells a rewritten file from a new one
        self._numeric: set[str] = set()  # the columns that have had a number
        self._words: dict[str, str] = {}  # the first one of each column
        self._labels: tuple[float | None, dict[str, str]] = (None, {})  # the step and the words of the last row

    def read(self, *, final: bool) -> list[ReportedSample] | None:
        try:
            return None if self._is_ignored else self._read(final)
        except _OtherTable as error:  # unlike Unreadable, it does not make the metrics of other files incomplete
            self.problems[str(error)], self._is_ignored = None, True
            return None

    def _read(self, final: bool) -> list[ReportedSample] | None:
        if (lines := self._lines.read(final=final)) is None:
            if final:
                self._check_end()
            return None
        if self._lines.at_start:
            self._header, self._row, self._titles = None, 0, 0
        if self._lines.has_skipped:
            if self._header is None:
                raise UnreadableSource(f"was not read, because its header is longer than {LONGEST_LINE >> 20} MiB")
            self.problems[TOO_LONG] = None
        samples, cut = [], len(lines) - 1 if self._lines.is_unterminated else None
        for n, line in enumerate(raw.decode().removeprefix("\ufeff") for raw in lines):
            if "\ufffd" in line:
                self._warn("encoding", "has bytes that are not UTF-8, which were replaced; write it as UTF-8")
            if not line.strip(" \t,;"):
                continue
            if self._header is None:
                self._header, self._titles = header_in(line), self._titles + 1
                if self._titles > MOST_TITLES:
                    raise _OtherTable(NO_STEP)
            elif (numbers := self._numbers(self._header, line, may_be_cut=n == cut)) and self._is_new(numbers):
                samples.append(ReportedSample(self._lines.written_at, numbers))
        for name in sorted(self._numeric.intersection(self._words)):
            self._warn_of_text(name, self._words[name])
        return samples

    def _check_end(self) -> None:
        if self._header is None and self._titles:
            raise _OtherTable(NO_STEP)
        if self._header is not None and self._row and self._numeric <= {self._header.step} and not self.problems:
            raise _OtherTable("has no numbers besides its steps")

    def _is_new(self, numbers: dict[str, float]) -> bool:
        if self._row == 0 and (first_row := repr(sorted(numbers.items()))) != self._first_row:
            self._first_row, self._returned = first_row, 0
        self._row += 1
        is_new, self._returned = self._row > self._returned, max(self._row, self._returned)
        return is_new

    def _numbers(self, header: CsvHeader, line: str, *, may_be_cut: bool) -> dict[str, float]:
        cells, numbers, texts = cells_of(line, header.delimiter), {}, {}
        for name, cell in zip(header.names, cells, strict=False):
            if name and cell:
                try:
                    numbers[name] = float(cell)
                except ValueError:
                    texts[name] = cell.strip()
        if not numbers and (repeated := header_in(line)) is not None and not repeated.is_indexed:
            self._header = repeated  # a program that resumed has appended to the file
            return {}
        if line.startswith("#") or (header.is_indexed and not numbers and not cells[0]):
            return {}
        if len(cells) != len(header.names) and not self._is_usable(header, cells, may_be_cut=may_be_cut):
            return {}
        if self._row == 0 and (twice := _duplicate(header.names)):
            self._warn("twice", f"has several columns named {twice[:40]!r}, and only the last one is read")
        if texts and not self._add_texts(header, texts, numbers):
            return {}
        self._numeric.update(numbers)
        return numbers

    def _is_usable(self, header: CsvHeader, cells: list[str], *, may_be_cut: bool) -> bool:
        """For a row with another number of cells than the header."""
        if any(map(str.strip, cells[len(header.names) :])):
            self._warn("long", "has rows with more cells than its header, which were skipped")
            return False
        if any(header.names[len(cells) :]):
            if may_be_cut:
                self._warn("cut", "ends in an incomplete row, which was skipped")
                return False
            self._warn("short", "has rows with fewer cells than its header, which were read as its first columns")
        return True

    def _add_texts(self, header: CsvHeader, texts: dict[str, str], numbers: dict[str, float]) -> bool:
        """Adds the cells that are numbers in another notation, and returns whether the row is usable."""
        labels = {}
        for name, text in texts.items():
            is_step = name == header.step
            if text.lower() in _MISSING:
                continue
            decimal_comma = False if is_step else header.delimiter == ";" or None
            done = found[1] if is_step and (found := _OF_TOTAL.fullmatch(text)) else text
            if (number := number_in_cell(done, decimal_comma=decimal_comma)) is not None:
                numbers[name] = number
            elif header.is_indexed and self._row == 0 and not is_number_like(text) and not _DATE_OR_TIME.match(text):
                raise _OtherTable(NO_STEP)
            elif is_step or is_number_like(text):
                self._warn_of_text(name, text)
                if is_step:
                    return False
            else:
                self._words.setdefault(name, text)
                if not _DATE_OR_TIME.match(text):
                    labels[name] = text
        self._check_labels(numbers.get(header.step), labels, numbers)
        return True

    def _check_labels(self, step: float | None, labels: dict[str, str], numbers: dict[str, float]) -> None:
        """A column such as ``split`` may say that the rows of one step belong to different curves."""
        before, self._labels = self._labels, (step, labels)
        if step is not None and step == before[0] and len(numbers) > 1:
            for name in (name for name, label in labels.items() if before[1].get(name, label) != label):
                self._warn(
                    "mixed", f"has a row for each {name[:40]!r} of a step, and their values are mixed in one curve"
                )

    def _warn_of_text(self, name: str, text: str) -> None:
        self._warn("text", f"has values that are not numbers and were skipped, such as {text[:40]!r} of {name[:40]!r}")

    def _warn(self, kind: str, problem: str) -> None:
        if kind not in self._kinds:
            self._kinds.add(kind)
            self.problems[problem] = None


def _duplicate(names: list[str]) -> str | None:
    return next((name for name, count in Counter(names).items() if name and count > 1), None)
