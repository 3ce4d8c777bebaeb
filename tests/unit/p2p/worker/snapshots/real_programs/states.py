"""The state of a program's folder, which has a fingerprint for each path.

A fingerprint has the content and the mode, or the target of a link. A SQLite database counts by its recovered rows,
and as absent without any. The followed folder counts by its first game, because the node adds later ones at any time.
"""

from __future__ import annotations

import shutil
import sqlite3
import stat
import tempfile
import zlib
from contextlib import closing
from pathlib import Path

from tests.unit.p2p.worker.snapshots.real_programs.contents import Content

GAMES = "games"  # the followed folder
SQLITE_SUFFIXES = ("", "-journal", "-wal", "-shm")


def file_fingerprint(summary, mode):
    return f"{summary}, mode {mode:o}"


def folder_fingerprint(mode):
    return f"folder, mode {mode:o}"


def is_folder(fingerprint):
    return fingerprint.startswith("folder")


def link_fingerprint(target):
    return f"link to {target}"


def games_fingerprint(first_name):
    return f"games from {first_name}"


def rows_fingerprint(connection):
    if not connection.execute("SELECT 1 FROM sqlite_master").fetchall():
        return None
    connection.create_function("crc32", 2, zlib.crc32)
    [(rows, last, checksum)] = connection.execute("SELECT count(*), max(id), sum(crc32(moves, id)) FROM games")
    return f"{rows} rows up to {last}, checksum {checksum:x}" if rows else None


def mode_of(path):
    return stat.S_IMODE(Path(path).lstat().st_mode)


def _rows_in(database):
    """Recovers a copy, so that the files stay as they are."""
    with tempfile.TemporaryDirectory() as folder:
        for path in filter(Path.exists, (Path(f"{database}{suffix}") for suffix in SQLITE_SUFFIXES)):
            shutil.copyfile(path, Path(folder, path.name))
        return _recovered(Path(folder, database.name))


def _recovered(path):
    try:
        with closing(sqlite3.connect(path)) as connection:
            connection.execute("PRAGMA synchronous = OFF")
            [(verdict,)] = connection.execute("PRAGMA integrity_check(1)")
            return rows_fingerprint(connection) if verdict == "ok" else f"corrupt: {verdict}"
    except sqlite3.DatabaseError as error:
        return f"corrupt: {error}"


def _fingerprint(path):
    if path.is_symlink():
        return link_fingerprint(path.readlink())
    if path.is_dir():
        return folder_fingerprint(mode_of(path))
    return file_fingerprint(Content.of_file(path).summary, mode_of(path))


def plain_paths(folder, databases):
    """The paths below a folder by their names, without those of the `databases` and the games."""
    of_sqlite = {name + suffix for name in databases for suffix in SQLITE_SUFFIXES}
    paths = {str(path.relative_to(folder)): path for path in folder.rglob("*")}
    return {name: path for name, path in paths.items() if name not in of_sqlite and name.partition("/")[0] != GAMES}


def state_of(folder, databases):
    state = {name: _rows_in(folder / name) for name in databases if (folder / name).exists()}
    state |= {name: _fingerprint(path) for name, path in plain_paths(folder, databases).items()}
    if (folder / GAMES).exists():
        state[GAMES] = games_fingerprint(min(path.name for path in (folder / GAMES).iterdir()))
    return present(state)


def without_modes(state):
    return {name: fingerprint.partition(", mode ")[0] for name, fingerprint in state.items()}


def present(state):
    return {name: value for name, value in state.items() if value is not None}
