"""Recognises an SQLite database with its side files. SQLite applies those to whichever database is beside them."""

from __future__ import annotations

import stat
from contextlib import suppress
from pathlib import Path

_INDEX = "-shm"
_SUFFIXES = ("-wal", "-journal", _INDEX)
_HEADERS = (
    b"SQLite format 3\0",
    bytes.fromhex("377f0682"),  # a write-ahead log
    bytes.fromhex("377f0683"),  # the same, with big-endian checksums
    bytes.fromhex("d9d505f920a163d7"),  # a rollback journal
)


def main_file(path: str) -> str:
    """The database of which this path would be a side file, or else the path itself."""
    for suffix in _SUFFIXES:
        if path.endswith(suffix) and path.rpartition("/")[2] != suffix:
            return path.removesuffix(suffix)
    return path


def side_files(database: str) -> list[str]:
    return [database + suffix for suffix in _SUFFIXES]


def members(database: str) -> list[str]:
    return [database, *side_files(database)]


def holds_data(member: str, size: int) -> bool:
    """A mere reader creates an index and an empty log too."""
    return member == main_file(member) or (size > 0 and not member.endswith(_INDEX))


def has_header(file: Path) -> bool:
    """A log's header counts too, because its database may be empty or missing. Blocks."""
    with suppress(OSError):
        if stat.S_ISREG(file.lstat().st_mode):
            with file.open("rb") as opened:
                return opened.read(max(map(len, _HEADERS))).startswith(_HEADERS)
    return False
