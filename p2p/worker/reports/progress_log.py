"""Logs the numbers in each attempt's ``progress.json`` over time, for `coordination.reads.experiments.curves`.

When the log exceeds `MOST_BYTES` it is thinned by half, which preserves the shape of the curve. ``progress.json`` is
read only once per heartbeat. A job that needs every report kept writes ``reports.jsonl`` (`p2p.client.in_job`), which
is then used instead (`report_file`). Charts also get the metrics that were read from a job's other files and its output
(`p2p.features.experiments.metrics`).
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from config.atomic_files import write_atomically
from coordination.jobs.experiments.number_text import with_numbers
from coordination.reads.experiments.curves import ReportedSample, has_too_many, numbers_of
from p2p.job_folder.small_files import MAX_PROGRESS_BYTES, last_bytes, read_json
from p2p.worker.reports.report_file import FLAGS, TICK_SECONDS, TOO_LARGE, TOO_MANY, ReportFiles, SampleWindow, gaps_in

FILE = ".progress.jsonl"
MOST_BYTES = 1 << 20
PROGRESS = "progress.json"
COLLECTED = ".metrics.jsonl"
TOO_MANY_COLLECTED = "it has too many values of metrics, so the beginning of some curves is missing"


class Reported(NamedTuple):
    """An attempt's numbers over time, its last full report, and what was skipped."""

    samples: list[ReportedSample]
    last: Any = None
    gaps: tuple[str, ...] = ()


def add(folder: Path, at_ms: int, progress: bytes) -> None:
    """Appends the numbers of a ``progress.json``. Disk errors only leave a gap in the curve. Blocks."""
    if not (numbers := numbers_of(with_numbers(json.loads(progress)))):
        return
    line = json.dumps([at_ms, numbers], separators=(",", ":")).encode() + b"\n"
    with suppress(OSError):
        handle = os.open(folder / FILE, os.O_WRONLY | os.O_APPEND | os.O_CREAT | FLAGS, 0o644)
        try:
            os.write(handle, line)
            size = os.fstat(handle).st_size
        finally:
            os.close(handle)
        if size > MOST_BYTES:
            _thin_out(folder / FILE)


def _thin_out(file: Path) -> None:
    """Drops samples so that the rest are evenly spaced in time."""
    samples = _samples(file)
    least = (samples[-1].at - samples[0].at) / (len(samples) / 2) if samples else 0.0
    kept = samples[:1]
    for sample in samples[1:]:
        if sample.at - kept[-1].at >= least:
            kept.append(sample)
    lines = (json.dumps([round(sample.at * 1000), sample.numbers], separators=(",", ":")) for sample in kept)
    write_atomically(file, "".join(f"{line}\n" for line in lines).encode())


def read(folder: Path, files: ReportFiles | None = None, wanted: SampleWindow | None = None) -> Reported | None:
    """Reads an attempt's reports, or returns None if its folder is gone. `files` is a cache. Without a window, the
    samples are those for a chart: they may be thinned, and they include the collected metrics. Blocks."""
    if not folder.is_dir():
        return None
    files = files or ReportFiles()
    own = _own_reports(folder, files, wanted)
    collected, skipped = files.read(folder, None, COLLECTED) if wanted is None else (None, [])
    if collected is None:
        return own
    samples = sorted([*own.samples, *collected], key=lambda sample: sample.at)
    return Reported(samples, own.last, (*own.gaps, *([TOO_MANY_COLLECTED] if TOO_LARGE in skipped else [])))


def _own_reports(folder: Path, files: ReportFiles, wanted: SampleWindow | None) -> Reported:
    samples, skipped = files.read(folder, wanted)
    if samples is not None:
        return Reported(samples, samples[-1].numbers if samples else None, tuple(skipped))
    samples, file = _samples(folder / FILE), folder / PROGRESS
    last, problems = _last_progress(file)
    with suppress(OSError):
        at = file.stat().st_mtime
        if (numbers := numbers_of(with_numbers(last))) and (not samples or at > samples[-1].at + TICK_SECONDS):
            samples.append(ReportedSample(at, numbers))  # since the last heartbeat
    if wanted is not None:
        samples = [sample for sample in samples if sample.at > wanted.after][: wanted.limit]
    return Reported(samples, last, (*skipped, *problems))


def gaps(folder: str) -> list[str]:
    """Describes the reported data that is missing from a finished attempt's curves. Blocks."""
    found = gaps_in(folder)
    return found if found is not None else _last_progress(f"{folder}/{PROGRESS}")[1]


def _last_progress(file: str | Path) -> tuple[Any, list[str]]:
    """The content of ``progress.json``, and what of it cannot be drawn."""
    try:
        body = read_json(file, MAX_PROGRESS_BYTES)
    except (OSError, ValueError) as problem:
        return None, [str(problem)]
    last = json.loads(body) if body is not None else None
    return last, [TOO_MANY] if has_too_many(last) else []


def _samples(file: Path) -> list[ReportedSample]:
    samples: list[ReportedSample] = []
    for line in last_bytes(file, 2 * MOST_BYTES).splitlines():
        with suppress(ValueError, TypeError):  # a partial line after a crash
            at_ms, reported = json.loads(line)
            at, numbers = at_ms / 1000, numbers_of(reported)
            if samples and at <= samples[-1].at:
                if numbers == samples[-1].numbers:
                    continue  # a restarted node reads the same file again
                # The file was replaced between reading its time and its content.
                at = samples[-1].at + TICK_SECONDS
            samples.append(ReportedSample(at, numbers))
    return samples
