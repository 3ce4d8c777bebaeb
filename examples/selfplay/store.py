"""The store, where self-play publishes its games for the other steps.

It has one directory per game and one file per finished `play`. A file's name includes every parameter that determines
its games, so a retried job replaces its own file. Files are written atomically, so readers and writers need no lock.
The oldest files are deleted when there are more than `MAX_FILES`.

The store is outside the jobs' directories: `--store`, else `$SELFPLAY_STORE`, else `p2p-orchestrator/selfplay` in the
user's data directory. Put it on a shared disk to use one store for the whole cluster.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from .errors import ExampleError
from .games import GameRecord

MAX_FILES = 200
"""Game files kept for each game."""
STALE_SECONDS = 3600
"""An unfinished copy this old was left by a process that was killed."""


def default_store() -> Path:
    """`$SELFPLAY_STORE`, else a folder in the user's data folder (`$XDG_DATA_HOME`). Raises `ExampleError`."""
    if given := os.environ.get("SELFPLAY_STORE"):
        return Path(given)
    if data := os.environ.get("XDG_DATA_HOME"):
        return Path(data) / "p2p-orchestrator" / "selfplay"
    try:
        return Path.home() / ".local" / "share" / "p2p-orchestrator" / "selfplay"
    except RuntimeError:
        raise ExampleError("--store: required, because this user has no home directory") from None


class Store:
    """The games under `root`. Directories are created on first publication."""

    def __init__(self, root: Path, *, max_files: int = MAX_FILES) -> None:
        self.root = root
        self._max_files = max_files

    def publish(self, game: str, source: Path, name: str) -> Path:
        """Copies `source` into the store as `name`, replacing any such file, and prunes. Returns the new path."""
        folder = self.root / game
        folder.mkdir(parents=True, exist_ok=True)
        handle, aside = tempfile.mkstemp(prefix=".", suffix=".part", dir=folder)
        try:
            with os.fdopen(handle, "wb") as copy, source.open("rb") as original:
                shutil.copyfileobj(original, copy)
            Path(aside).chmod(0o644)  # mkstemp's 0600 would hide the games from other users of a shared store
            target = Path(aside).replace(folder / name)
        except BaseException:
            Path(aside).unlink(missing_ok=True)
            raise
        # From here on another writer may already have pruned the new file, so it is not touched again.
        self._prune(folder)
        return target

    def newest(self, game: str, count: int) -> list[Path]:
        """The paths of the `count` newest files, newest first."""
        return self._by_age(self.root / game)[:count]

    def records(self, game: str, count: int) -> tuple[list[GameRecord], int, int]:
        """(games of the `count` newest files, files read, files skipped).

        A file pruned since it was listed is no loss; one that is not a games file is skipped and counted, since one
        bad file must not stop every evaluation.
        """
        records: list[GameRecord] = []
        read = skipped = 0
        for path in self.newest(game, count):
            try:
                records.extend(list(read_games(path, game=game)))  # all of a file or none of it
                read += 1
            except FileNotFoundError:
                continue
            except ExampleError:
                skipped += 1
        return records, read, skipped

    def _prune(self, folder: Path) -> None:
        for path in self._by_age(folder)[self._max_files :]:
            path.unlink(missing_ok=True)  # another writer may prune at the same time
        for path in folder.glob(".*.part"):
            if time.time() - _modified(path) / 1e9 > STALE_SECONDS:
                path.unlink(missing_ok=True)

    def _by_age(self, folder: Path) -> list[Path]:
        aged = [(_modified(path), path.name, path) for path in folder.glob("*.jsonl") if not path.name.startswith(".")]
        return [path for modified, _name, path in sorted(aged, reverse=True) if modified]


def read_games(path: Path, *, game: str) -> Iterator[GameRecord]:
    """The games of a file. Raises `ExampleError` at a line that is not a record of `game`."""
    with path.open(encoding="utf-8", errors="replace") as lines:
        for number, line in enumerate(lines, start=1):
            try:
                record = GameRecord.from_json(json.loads(line))
            except (ValueError, KeyError, TypeError) as error:
                raise ExampleError(f"line {number} of {path} is not a game record ({error!r})") from error
            if record.game != game:
                raise ExampleError(f"line {number} of {path} is a game of {record.game}, not of {game}")
            yield record


def _modified(path: Path) -> int:
    """The modification time in nanoseconds, or 0 if the file was deleted."""
    try:
        return path.stat().st_mtime_ns
    except FileNotFoundError:
        return 0
