"""The source for ``reports.jsonl`` and ``progress.json``, which a job writes for the cluster.

As in `progress_log`, ``progress.json`` is used only while ``reports.jsonl`` has no samples.
"""

from __future__ import annotations

import json
import math
import os
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from coordination.job_warnings import JobWarning
from coordination.jobs.experiments.number_text import unread_in, with_numbers
from coordination.reads.experiments.curves import TOTALS, WHOLE, ReportedSample, numbers_of, step_name
from p2p.features.experiments.metrics.endings import Endings
from p2p.features.experiments.metrics.source import TOO_LONG, GrowingFileLines
from p2p.job_folder.small_files import MAX_PROGRESS_BYTES, last_bytes, read_json
from p2p.worker.reports import progress_log
from p2p.worker.reports.report_file import REPORTS, looks_valid, parse

MOST_ENDINGS = 1_000  # names in one file; more than a job can have as metrics


class OwnReports:
    kind = "reports"

    def __init__(self, folder: str, printed: Collection[str] = ()) -> None:
        """`printed` has the names of the metrics that the job also prints."""
        self._printed = printed
        self._reports, self._logged = (
            GrowingFileLines(f"{folder}/{REPORTS}"),
            GrowingFileLines(f"{folder}/{progress_log.FILE}"),
        )
        self._progress_path = f"{folder}/{progress_log.PROGRESS}"
        self.problems: dict[str, None] = {}
        self._endings: Endings = {REPORTS: {}, progress_log.PROGRESS: {}}
        self._steps: dict[tuple[str, str], tuple[str, float]] = {}  # of the endings, by file and name
        self._has_reports = False
        self._progress_ms = 0  # the time of the newest progress that was returned
        self._last_progress: Mapping[str, float] | None = None

    def read(self, *, final: bool) -> list[ReportedSample] | None:
        if (lines := self._reports.read(final=final)) is not None:
            return self._reported(lines)
        if self._has_reports:
            return None
        if (lines := self._logged.read(final=False)) is not None:
            return [sample for line in lines for sample in self._logged_progress(line)]
        before, samples = self._last_progress, self._current_progress()
        if samples and (lines := self._reports.read(final=final)) is not None:  # both files were written meanwhile
            self._last_progress = before
            return self._reported(lines)
        return samples or None

    def endings(self) -> Endings:
        """Call when everything is read. The last ``progress.json`` counts even beside ``reports.jsonl``, unless it
        is from an earlier step."""
        try:
            self._note(progress_log.PROGRESS, self._read_progress())
        except (OSError, ValueError):
            self._endings[progress_log.PROGRESS] = dict.fromkeys(self._endings[progress_log.PROGRESS], math.nan)
            self._note_unreadable(last_bytes(Path(self._progress_path), MAX_PROGRESS_BYTES), progress_log.PROGRESS)
        progress = self._endings[progress_log.PROGRESS]
        current = {name: value for name, value in progress.items() if not self._is_outdated(name)}
        return self._endings | {progress_log.PROGRESS: current}

    def _is_outdated(self, name: str) -> bool:
        shown, reported = self._steps.get((progress_log.PROGRESS, name)), self._steps.get((REPORTS, name))
        return shown is not None and reported is not None and shown[0] == reported[0] and shown[1] < reported[1]

    def _note(self, file: str, report: Any) -> None:
        endings, values = self._endings[file], dict(_values(report))
        axis = step_name(values)
        step = ("", math.nan) if axis is None else (axis, values[axis])
        for name, value in values.items():
            if name in endings or len(endings) < MOST_ENDINGS:
                endings[name], self._steps[file, name] = value, step

    def _note_unreadable(self, text: bytes, file: str) -> None:
        """The text may have had a newer value of each metric that it mentions."""
        for name in [*self._printed, *self._endings[REPORTS], *self._endings[progress_log.PROGRESS]]:
            if name.rpartition(".")[2].encode(errors="replace") in text:
                self._endings[file][name] = math.nan
                self._steps.pop((file, name), None)

    def _reported(self, lines: list[bytes]) -> list[ReportedSample]:
        samples = []
        if self._reports.has_skipped and not lines:  # a part of a line that is too long
            self._endings[REPORTS] = dict.fromkeys(self._endings[REPORTS], math.nan)
        for line in lines:
            try:
                report = parse(line)
            except ValueError:
                self._note_unreadable(line, REPORTS)
                if looks_valid(line.strip()):  # `report_file` warns about the others
                    self.problems[f"has lines in {REPORTS} that are not JSON, which were skipped"] = None
                continue
            if isinstance(report, dict):
                report.pop("at", None)
            if not self.problems and b'"' in line and (unread := next(unread_in(report), None)):
                self.problems[f"has a value of {unread[0][:40]!r} that is not a number: {unread[1][:40]!r}"] = None
            self._note(REPORTS, report)
            samples += _samples(report, self._reports.written_at)
        if self._reports.has_skipped:
            self.problems[TOO_LONG] = None
        if samples and not self._has_reports:
            self._has_reports = True
            self._endings[progress_log.PROGRESS].clear()  # it is not followed any longer
            if samples[0].numbers == self._last_progress:  # a job may write each report to both files
                del samples[0]
        return samples

    def _logged_progress(self, line: bytes) -> list[ReportedSample]:
        try:
            at_ms, numbers = parse(line)
            return self._progress(at_ms, numbers) if at_ms > self._progress_ms else []
        except (ValueError, TypeError):
            return []

    def _current_progress(self) -> list[ReportedSample]:
        try:
            at_ms = os.lstat(self._progress_path).st_mtime_ns // 1_000_000
            report = self._read_progress()
        except (OSError, ValueError):
            return []  # absent or half-written
        return self._progress(at_ms, report)

    def _read_progress(self) -> Any:
        """Raises OSError and ValueError."""
        not_finite: list[JobWarning] = []
        report = with_numbers(json.loads(read_json(self._progress_path, MAX_PROGRESS_BYTES, not_finite) or b"null"))
        return _with_nan(report) if not_finite else report

    def _progress(self, at_ms: int, report: Any) -> list[ReportedSample]:
        self._note(progress_log.PROGRESS, report)
        samples = _samples(report, at_ms / 1000)
        if not samples or (at_ms <= self._progress_ms and samples[0].numbers == self._last_progress):
            return []
        self._progress_ms, self._last_progress = at_ms, samples[0].numbers
        return samples


def _with_nan(report: Any) -> Any:
    """`read_json` has replaced the numbers that are not finite with null."""
    if isinstance(report, dict):
        return {key: _with_nan(value) for key, value in report.items()}
    return math.nan if report is None else report


def _values(report: Any, name: str = "") -> Iterator[tuple[str, float]]:
    """Like `numbers_of`, but with NaN for each value that is not a number."""
    if isinstance(report, dict):
        for key, value in report.items():
            yield from _values(value, f"{name}.{key}" if name else key)
    elif type(report) in (int, float):
        yield name or WHOLE, report
    elif name:
        yield name, math.nan


def _samples(report: Any, at: float) -> list[ReportedSample]:
    """The report as one sample or none."""
    numbers = numbers_of(report, finite=False, most=None)
    if step_name(numbers) is not None:
        numbers = {name: value for name, value in numbers.items() if name not in TOTALS}
    return [ReportedSample(at, numbers)] if numbers else []
