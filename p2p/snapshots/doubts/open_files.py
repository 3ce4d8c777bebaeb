"""Tells a file that is being saved from a *stream*, which stays open between saves.

A database, a memory map and an archive of games are streams, and waiting until they are closed is futile. Time counts
by sequence (`names.sequence_of`), because a program opens its next shard as soon as it has closed the last.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from p2p.snapshots import names, timing
from p2p.snapshots.names import FileRole


class Opened(NamedTuple):
    """A file that is open for writing. A database or a lock file `stays_open`."""

    size: int
    is_mapped: bool = False
    stays_open: bool = False


class _Since(NamedTuple):
    at: float
    size: int


class OpenFiles:
    """The open files of one attempt at the last check, without its logs."""

    def __init__(self) -> None:
        self.saving: dict[bytes, int] = {}  # sizes, by path
        self.streams: set[bytes] = set()  # sequences
        self._since: dict[bytes, _Since] = {}  # by sequence: since when every check has found one of its files open
        self._saved: set[bytes] = set()  # the sequences that a snapshot has found changed and closed

    def note(self, files: Mapping[bytes, Opened], now: float) -> None:
        first = {names.sequence_of(path): _Since(now, file.size) for path, file in files.items()}
        self._since = {sequence: self._since.get(sequence, since) for sequence, since in first.items()}
        self.streams |= {names.sequence_of(path) for path, file in files.items() if self._stays(path, file, now)}
        self.saving = {path: file.size for path, file in files.items() if not self.is_stream(path)}

    def note_snapshot(self, changed_sequences: Iterable[bytes]) -> None:
        self._saved.update(sequence for sequence in changed_sequences if sequence not in self._since)
        self.streams &= self._since.keys()

    def is_stream(self, path: bytes) -> bool:
        return bool(self.streams) and names.sequence_of(path) in self.streams

    def _stays(self, path: bytes, file: Opened, now: float) -> bool:
        sequence = names.sequence_of(path)
        seconds, growth = now - self._since[sequence].at, file.size - self._since[sequence].size
        is_like_save = sequence in self._saved or is_model(path) or growth > seconds * timing.SAVE_BYTES_PER_SECOND
        if file.is_mapped:
            limit = timing.LONGEST_QUIET_SECONDS if is_like_save else timing.SHORT_SAVE_SECONDS
        else:
            limit = timing.LONGEST_SAVE_SECONDS if is_like_save else timing.LONGEST_QUIET_SECONDS
        return file.stays_open or seconds >= limit


def is_model(path: bytes) -> bool:
    name = names.name_of(path)
    if names.has_temporary_suffix(name):
        name = name.rpartition(b".")[0]
    return names.is_weights(name) and names.role_of(name) is FileRole.WEIGHTS
