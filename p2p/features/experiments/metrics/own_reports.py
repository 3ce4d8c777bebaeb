"""The source for ``reports.jsonl`` and ``progress.json``, which a job writes for the cluster.

As in `progress_log`, ``progress.json`` is used only while ``reports.jsonl`` has no samples.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from typing import Any

from coordination.jobs.experiments.number_text import unread_in, with_numbers
from coordination.reads.experiments.curves import TOTALS, ReportedSample, numbers_of, step_name
from p2p.features.experiments.metrics.source import TOO_LONG, GrowingFileLines
from p2p.worker.reports import progress_log
from p2p.worker.reports.report_file import REPORTS, looks_valid, parse
from p2p.worker.reports.small_files import MAX_PROGRESS_BYTES, read_json


class OwnReports:
    kind = "reports"

    def __init__(self, folder: str) -> None:
        self._reports, self._logged = (
            GrowingFileLines(f"{folder}/{REPORTS}"),
            GrowingFileLines(f"{folder}/{progress_log.FILE}"),
        )
        self._progress_path = f"{folder}/{progress_log.PROGRESS}"
        self.problems: dict[str, None] = {}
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

    def _reported(self, lines: list[bytes]) -> list[ReportedSample]:
        samples = []
        for line in lines:
            try:
                report = parse(line)
            except ValueError:
                if looks_valid(line.strip()):  # `report_file` warns about the others
                    self.problems[f"has lines in {REPORTS} that are not JSON, which were skipped"] = None
                continue
            if isinstance(report, dict):
                report.pop("at", None)
            if not self.problems and b'"' in line and (unread := next(unread_in(report), None)):
                self.problems[f"has a value of {unread[0][:40]!r} that is not a number: {unread[1][:40]!r}"] = None
            samples += _samples(report, self._reports.written_at)
        if self._reports.has_skipped:
            self.problems[TOO_LONG] = None
        if samples and not self._has_reports:
            self._has_reports = True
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
            body = read_json(self._progress_path, MAX_PROGRESS_BYTES)
        except (OSError, ValueError):
            return []  # absent or half-written
        return self._progress(at_ms, with_numbers(json.loads(body or b"null")))

    def _progress(self, at_ms: int, report: Any) -> list[ReportedSample]:
        samples = _samples(report, at_ms / 1000)
        if not samples or (at_ms <= self._progress_ms and samples[0].numbers == self._last_progress):
            return []
        self._progress_ms, self._last_progress = at_ms, samples[0].numbers
        return samples


def _samples(report: Any, at: float) -> list[ReportedSample]:
    """The report as one sample or none."""
    numbers = numbers_of(report, finite=False, most=None)
    if step_name(numbers) is not None:
        numbers = {name: value for name, value in numbers.items() if name not in TOTALS}
    return [ReportedSample(at, numbers)] if numbers else []
