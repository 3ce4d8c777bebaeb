"""The state of a program's folder, and the history of those states that the program logs.

A state has a fingerprint for each path. A SQLite database counts by its recovered rows, and as absent without any.
Each line of a history is one operation: a list of successive changes, in which None deletes a path.
"""

from __future__ import annotations

import json
import sqlite3
import zlib
from contextlib import closing

PAGE_BYTES = 4096
FOLDER = "folder"
SQLITE_SUFFIXES = ("", "-journal", "-wal", "-shm")


def page_checksum(content, page):
    return zlib.crc32(content[page * PAGE_BYTES : (page + 1) * PAGE_BYTES]) * (page + 1)


def checksum_of(content):
    """A sum over the pages, so that a small write to a large file is cheap to log."""
    return sum(page_checksum(content, page) for page in range(len(content) // PAGE_BYTES + 1))


def file_fingerprint(size, checksum):
    return f"{size} bytes, checksum {checksum:x}"


def rows_fingerprint(connection):
    if not connection.execute("SELECT 1 FROM sqlite_master").fetchall():
        return None
    connection.create_function("crc32", 2, zlib.crc32)
    [(rows, last, checksum)] = connection.execute("SELECT count(*), max(id), sum(crc32(moves, id)) FROM games")
    return f"{rows} rows up to {last}, checksum {checksum:x}" if rows else None


def _recovered(path):
    try:
        with closing(sqlite3.connect(path)) as connection:
            connection.execute("PRAGMA synchronous = OFF")
            [(verdict,)] = connection.execute("PRAGMA integrity_check(1)")
            return rows_fingerprint(connection) if verdict == "ok" else f"corrupt: {verdict}"
    except sqlite3.DatabaseError as error:
        return f"corrupt: {error}"


def state_of(folder, databases):
    """Recovers the `databases`, which changes their files."""
    state = {name: _recovered(folder / name) for name in databases if (folder / name).exists()}
    of_sqlite = {name + suffix for name in databases for suffix in SQLITE_SUFFIXES}
    for path in folder.rglob("*"):
        name = str(path.relative_to(folder))
        if path.is_dir():
            state[name] = FOLDER
        elif name not in of_sqlite:
            content = path.read_bytes()
            state[name] = file_fingerprint(len(content), checksum_of(content))
    return _present(state)


def _present(state):
    return {name: fingerprint for name, fingerprint in state.items() if fingerprint is not None}


class History:
    """Reads what one run has logged. Operation 0 is the state that the run found."""

    def __init__(self, path):
        self._path = path
        self._offset = 0
        self._lines = []

    def completed(self):
        """The number of the last operation that has certainly happened, because a later one is logged."""
        if self._path.exists():
            with self._path.open("rb") as file:
                file.seek(self._offset)
                *lines, unfinished = file.read().split(b"\n")
                self._offset = file.tell() - len(unfinished)
            self._lines += lines
        return len(self._lines) - 2

    def _states(self):
        self.completed()
        state = {}
        for number, line in enumerate(self._lines):
            for change in json.loads(line):
                state = _present(state | change)
                yield number, state

    def first_state(self):
        return next(self._states())[1]

    def number_of(self, state):
        """The last operation that led to this state. Fails if the folder never had it."""
        numbers = [number for number, logged in self._states() if logged == state]
        assert numbers, f"the folder never had this state:\n{self._explain(state)}"
        return numbers[-1]

    def _explain(self, state):
        number, nearest = min(self._states(), key=lambda entry: len(entry[1].items() ^ state.items()))
        lines = [f"the nearest is that of operation {number} in {self._path}"]
        for name in sorted({name for name, _ in nearest.items() ^ state.items()}):
            matches = [other for other, logged in self._states() if logged.get(name) == state.get(name)]
            closest = min(matches, key=lambda other: abs(other - number), default=None)
            lines.append(f"{name} is {state.get(name)} (as in operation {closest}) instead of {nearest.get(name)}")
        return "\n".join(lines)
