"""Chooses the source for each file with metrics, and skips the samples that a restored file already had.

Those samples are in the snapshot's history. A program appends to a restored ``metrics.csv``, and repeats its whole log
in each ``trainer_state.json``, which would otherwise look like steps that start again.
"""

from __future__ import annotations

import time
import zlib
from array import array
from collections.abc import Sequence
from contextlib import suppress

from coordination.reads.experiments.curves import ReportedSample
from p2p.features.experiments.metrics import lightning, tensorboard, trainer_state
from p2p.features.experiments.metrics.source import MetricSource

RESTORED_SECONDS = 60.0  # of reading, for which the start of an attempt waits at most


def is_metric_file(name: str) -> bool:
    return name in (lightning.FILE, trainer_state.FILE) or tensorboard.IN_NAME in name


def update(sources: dict[str, MetricSource | None], paths: Sequence[str], most: int) -> bool:
    """Adds the sources for `paths`, which are all files that pass `is_metric_file`, oldest first. Returns False if
    there would be more than `most` sources."""
    runs: dict[str, list[str]] = {}
    new: dict[str, MetricSource] = {}
    # For a metric that Lightning writes to both, the CSV file wins, because its values have double precision.
    for path in sorted(paths, key=lambda path: not path.endswith(f"/{lightning.FILE}")):
        if path.endswith(f"/{trainer_state.FILE}"):
            runs.setdefault(trainer_state.run_folder(path), []).append(path)
        elif path not in sources:
            is_csv = path.endswith(f"/{lightning.FILE}")
            new[path] = lightning.MetricsCsv(path) if is_csv else tensorboard.EventFile(path)
    new |= {folder: trainer_state.TrainerStates() for folder in runs if folder not in sources}
    room = max(most - len(sources), 0)
    sources.update(list(new.items())[:room])
    for folder, states in runs.items():
        if isinstance(source := sources.get(folder), trainer_state.TrainerStates):
            source.paths = states
    return len(new) <= room


def checksums(paths: Sequence[str], most: int) -> dict[str, bytes]:
    """The checksums of the samples in restored files, by source. No writer continues an event file. Blocks."""
    sources: dict[str, MetricSource | None] = {}
    update(sources, [path for path in paths if tensorboard.IN_NAME not in path.rpartition("/")[2]], most)
    found, until = {key: array("I") for key in sources}, time.monotonic() + RESTORED_SECONDS
    for key, source in sources.items():
        with suppress(Exception):  # the attempt that wrote the file has warned about it
            while source and time.monotonic() < until and (samples := source.read(final=True)) is not None:
                found[key].extend(map(_checksum, samples))
    return {key: sums.tobytes() for key, sums in found.items()}


class RestoredSamples:
    """The samples of one source before the attempt started."""

    def __init__(self, checksums: bytes) -> None:
        self._checksums, self.skipped = array("I", checksums), 0

    def new_of(self, samples: list[ReportedSample]) -> list[ReportedSample]:
        for at, sample in enumerate(samples):
            if self.skipped == len(self._checksums) or self._checksums[self.skipped] != _checksum(sample):
                del self._checksums[self.skipped :]
                return samples[at:]
            self.skipped += 1
        return []


def _checksum(sample: ReportedSample) -> int:
    return zlib.crc32(repr(sorted(sample.numbers.items())).encode())
