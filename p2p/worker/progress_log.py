"""Keeps what each attempt has reported in its ``progress.json`` over time, in a file of its folder: a line each time.

Only the numbers are kept, for `coordination.reads.curves`. The file has at most `MOST_BYTES`: then every other line
goes, so that a month of training takes no more room than a day, and its curve keeps its shape.

Between two heartbeats a job may report many times. One that wants every report to be kept writes them itself, a JSON
object a line, into ``reports.jsonl`` (`p2p.client.in_job`). Then that file counts alone; `report_file` reads it.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from coordination.reads.curves import Sample, has_too_many, numbers_of
from p2p.worker.allocations import MAX_PROGRESS_BYTES, read_json
from p2p.worker.report_file import FLAGS, TICK_SECONDS, TOO_MANY, ReportFiles, Window, gaps_in

FILE = ".progress.jsonl"
MOST_BYTES = 1 << 20
PROGRESS = "progress.json"


class Reported(NamedTuple):
    """What an attempt has reported: its numbers over time, the whole of what it reported last, and what was skipped."""

    samples: list[Sample]
    last: Any = None
    gaps: tuple[str, ...] = ()


def add(folder: Path, at_ms: int, progress: bytes) -> None:
    """Keeps the numbers of a ``progress.json`` that was written at that time. Blocks. Without room on the disk nothing
    is kept: a curve with a gap harms nobody."""
    if not (numbers := numbers_of(json.loads(progress))):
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
    """Of lines that are close to each other in time one stays, so that all of the story is equally dense."""
    samples = _samples(file)
    least = (samples[-1].at - samples[0].at) / (len(samples) / 2) if samples else 0.0
    kept = samples[:1]
    for sample in samples[1:]:
        if sample.at - kept[-1].at >= least:
            kept.append(sample)
    draft = file.with_suffix(".new")
    lines = (json.dumps([round(sample.at * 1000), sample.numbers], separators=(",", ":")) for sample in kept)
    draft.write_text("".join(f"{line}\n" for line in lines))
    draft.replace(file)


def read(folder: Path, files: ReportFiles | None = None, wanted: Window | None = None) -> Reported | None:
    """What is known of the attempt in that folder; None if there is no such folder. `files` remembers what was read
    before. Without a window, the samples may be thinned to as many as a chart needs. Blocks."""
    if not folder.is_dir():
        return None
    samples, skipped = (files or ReportFiles()).read(folder, wanted)
    if samples is not None:
        return Reported(samples, samples[-1].numbers if samples else None, tuple(skipped))
    samples, file = _samples(folder / FILE), folder / PROGRESS
    last, problems = _last_progress(file)
    with suppress(OSError):
        at = file.stat().st_mtime
        if (numbers := numbers_of(last)) and (not samples or at > samples[-1].at + TICK_SECONDS):
            samples.append(Sample(at, numbers))  # since the last heartbeat
    if wanted is not None:
        samples = [sample for sample in samples if sample.at > wanted.after][: wanted.limit]
    return Reported(samples, last, (*skipped, *problems))


def gaps(folder: str) -> list[str]:
    """What the curves of a finished attempt lack of what it has reported. Blocks."""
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


def _end_of(file: Path, most: int) -> bytes:
    """The last so many bytes of a file; none if it cannot be read."""
    try:
        handle = os.open(file, os.O_RDONLY | FLAGS)
        with open(handle, "rb") as lines:  # noqa: PTH123 - a handle
            lines.seek(max(os.fstat(handle).st_size - most, 0))
            return lines.read(most)
    except OSError:
        return b""


def _samples(file: Path) -> list[Sample]:
    raw = _end_of(file, 2 * MOST_BYTES)
    samples: list[Sample] = []
    for line in raw.splitlines():
        with suppress(ValueError, TypeError):  # half a line, of a machine that died
            at_ms, told = json.loads(line)
            at, numbers = at_ms / 1000, numbers_of(told)
            if samples and at <= samples[-1].at:
                if numbers == samples[-1].numbers:
                    continue  # a node that has started anew reads the same file again
                # The file was replaced between a look at its time and at its content.
                at = samples[-1].at + TICK_SECONDS
            samples.append(Sample(at, numbers))
    return samples
