"""Adds new rows to the copy of a follower that writes to it, for example to delete or mark the rows that it has used.

Invariant: no row of the copy is overwritten, and a table that did not get all its new rows is reported.
"""

from __future__ import annotations

import json
import os
import sqlite3
import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack, closing
from time import monotonic

from p2p.features.components.sqlite import files, row_program
from p2p.features.components.sqlite.committed import SIDE_SUFFIXES, Busy
from p2p.features.components.sqlite.side_files import JOURNAL_MAGIC
from p2p.system import job_user
from p2p.transfer.content import read_fully

MOST_READ_SECONDS = 10.0
MOST_ADD_SECONDS = 120.0
MOST_DEFINITION_BYTES = 1 << 20  # of one entry in the schema
_STEPS_PER_TIME_CHECK = 1000


def last_rows(location: bytes) -> dict[str, int]:
    """The highest rowid of each table that has rowids, or 0 if it is empty. Empty if the database is unreadable.

    Only the main file is read. No lock is taken, and no side file is created."""
    deadline = monotonic() + MOST_READ_SECONDS
    try:
        with ExitStack() as stack:
            files.open_regular(stack, location)
            database = stack.enter_context(closing(row_program.connect(location, row_program.IMMUTABLE)))
            database.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, MOST_DEFINITION_BYTES)
            database.set_progress_handler(lambda: monotonic() > deadline, _STEPS_PER_TIME_CHECK)
            return row_program.last_rows(database)
    except row_program.FAILURES:
        return {}


def add_rows(location: bytes, newer: bytes, after: Mapping[str, int]) -> list[str]:
    """Inserts the rows of the standalone database `newer` whose rowid is above `after`, in one transaction.

    A table that `after` does not list gets all rows. Returns the tables that could not be brought up to date. Raises
    Busy instead of waiting for a lock, so it cannot be called within `locked`."""
    _check_files(location, newer)
    user = job_user.current()
    request = {"after": dict(after), "user": user and [user.uid, user.gid, user.groups]}
    try:
        with job_user.as_node():  # the job's user may have no access to the node's Python
            process = subprocess.run(
                [sys.executable, "-I", "-S", row_program.__file__, location, newer],
                input=json.dumps(request).encode(),
                env={name: value for name, value in os.environ.items() if name == "LD_LIBRARY_PATH"},
                capture_output=True,
                timeout=MOST_ADD_SECONDS,
                check=False,
            )
    except subprocess.TimeoutExpired:
        raise TimeoutError(f"Adding rows to the database took more than {MOST_ADD_SECONDS:g} s") from None
    if process.returncode == os.EX_TEMPFAIL:
        raise Busy("a connection to the database is in a transaction")
    if process.returncode:
        cause = process.stderr.decode(errors="replace").strip() or f"exit code {process.returncode}"
        raise OSError(f"Cannot add rows to the database: {cause}")
    return list(json.loads(process.stdout))


def _check_files(location: bytes, newer: bytes) -> None:
    with ExitStack() as stack:
        files.open_regular(stack, location)
        files.open_regular(stack, newer)
        handles = {suffix: files.open_if_present(stack, location + suffix) for suffix in SIDE_SUFFIXES}
        journal = handles[b"-journal"]
        if journal is not None and _names_super_journal(journal):
            raise Busy("the database is in a transaction with other databases")


def _names_super_journal(journal: int) -> bool:
    """Rolling such a journal back deletes the file that it names, which only the job itself may do."""
    offset = max(os.fstat(journal).st_size - len(JOURNAL_MAGIC), 0)
    return read_fully(journal, len(JOURNAL_MAGIC), offset) == JOURNAL_MAGIC
