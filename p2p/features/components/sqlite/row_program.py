"""The SQL behind `rows`. As a program it adds rows to a copy, and it imports only the standard library.

Writing needs a process of its own. SQLite takes POSIX locks, which the node would lose as soon as any of its threads
closed the same file. A process also bounds the time and memory that a job's triggers can use.
"""

# ruff: noqa: S608 - names cannot be parameters, so they are quoted

from __future__ import annotations

import json
import os
import sqlite3
import sys
from collections.abc import Mapping
from contextlib import ExitStack, closing

IMMUTABLE = "mode=ro&immutable=1"
FAILURES = (OSError, sqlite3.Error, UnicodeError, MemoryError)
MOST_HEAP_BYTES = 1 << 30
MOST_MESSAGE_CHARACTERS = 500
_BUSY_CODES = (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_PROTOCOL)
_TABLE_CODES = (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH)  # leave other tables usable
# The tables in which FTS and R*Tree store a virtual table have its name and one of these suffixes.
_FTS_SUFFIXES = ("config", "content", "data", "docsize", "idx", "segdir", "segments", "stat")
_SHADOW_SUFFIXES = (*_FTS_SUFFIXES, "node", "parent", "rowid")


def main() -> int:
    location, newer = map(os.fsencode, sys.argv[1:])
    request = json.load(sys.stdin)
    if request["user"] is not None:  # a process does not inherit the file permissions of the node's thread
        uid, gid, groups = request["user"]
        os.setgroups(groups)
        os.setgid(gid)
        os.setuid(uid)
    try:
        with closing(connect(location, "mode=rw")) as database:
            database.execute(f"PRAGMA hard_heap_limit = {MOST_HEAP_BYTES}")
            database.execute("ATTACH ? AS newer", (_uri(newer, IMMUTABLE),))
            json.dump(_add_rows(database, request["after"]), sys.stdout)
    except FAILURES as error:
        sys.stderr.write(str(error)[:MOST_MESSAGE_CHARACTERS])
        return os.EX_TEMPFAIL if _code(error) in _BUSY_CODES else 1
    return 0


def connect(location: bytes, options: str) -> sqlite3.Connection:
    """SQLite follows links, and a running job can replace its file with one at any time."""
    folder, name = os.path.split(location)
    expected = os.path.realpath(folder).rstrip(b"/") + b"/" + name
    database = sqlite3.connect(_uri(expected, options), uri=True, timeout=0, isolation_level=None)
    with ExitStack() as on_failure:
        on_failure.callback(database.close)
        database.text_factory = bytes
        [(_, _, opened)] = database.execute("PRAGMA database_list")
        database.text_factory = str
        if opened != expected:
            raise OSError("The database is a symbolic link")
        on_failure.pop_all()
    return database


def last_rows(database: sqlite3.Connection) -> dict[str, int]:
    last = {}
    for table, rowid in _tables(database, "main").items():
        if rowid is not None:
            (highest,) = database.execute(f"SELECT max({rowid}) FROM {_quoted(table)}").fetchone()
            last[table] = highest or 0
    return last


def _add_rows(database: sqlite3.Connection, after: Mapping[str, int]) -> list[str]:
    database.execute("BEGIN EXCLUSIVE")
    tables = _tables(database, "newer")
    _mute_source_triggers(database, tables)
    incomplete = []
    for table, rowid in tables.items():
        try:
            _match_definition(database, table)
            if rowid is None or not _insert(database, table, rowid, after.get(table)):
                incomplete.append(table)
        except sqlite3.Error as error:
            if _code(error) not in _TABLE_CODES or not database.in_transaction:
                raise
            incomplete.append(table)
    database.execute("COMMIT")
    return sorted(incomplete)


def _insert(database: sqlite3.Connection, table: str, rowid: str, after: int | None) -> bool:
    """Returns whether the copy now has all new rows. A row that it already has with the same values is no clash."""
    if _rowid_name(database, "main", table) != rowid:
        return False
    name = _quoted(table)
    columns = [rowid, *map(_quoted, _columns(database, "newer", table))]
    listed = ", ".join(columns)
    is_same = " AND ".join(f"own.{column} IS source.{column} COLLATE BINARY" for column in columns)
    missing = f"FROM newer.{name} AS source WHERE NOT EXISTS (SELECT 1 FROM main.{name} AS own WHERE {is_same})"
    new = missing if after is None else f"{missing} AND source.{rowid} > {after:d}"
    (expected,) = database.execute(f"SELECT count(*) {new}").fetchone()
    inserted = database.execute(f"INSERT OR IGNORE INTO main.{name} ({listed}) SELECT {listed} {new}").rowcount
    # 0 also stands for an empty table, so a row up to 0 may be either consumed or new.
    if after == 0 and database.execute(f"SELECT 1 {missing} AND source.{rowid} <= 0 LIMIT 1").fetchall():
        return False
    return bool(inserted == expected)


def _match_definition(database: sqlite3.Connection, table: str) -> None:
    """Creates the table with its indexes, or adds the columns that the source has gained."""
    own = {column.lower() for column in _columns(database, "main", table)}
    if not own:
        query = "SELECT sql FROM newer.sqlite_master WHERE tbl_name = ? AND type = ? AND sql LIKE 'CREATE %'"
        for kind in ("table", "index"):
            for (statement,) in database.execute(query, (table, kind)).fetchall():
                database.execute(statement)
        return
    for column, definition in _columns(database, "newer", table).items():
        if column.lower() not in own:
            database.execute(f"ALTER TABLE main.{_quoted(table)} ADD COLUMN {_quoted(column)} {definition}")


def _mute_source_triggers(database: sqlite3.Connection, tables: Mapping[str, str | None]) -> None:
    """The source's triggers have already written to the rows that are copied, and must not do so twice."""
    triggers = {name for (name,) in database.execute("SELECT name FROM newer.sqlite_master WHERE type = 'trigger'")}

    def authorize(action: int, table: str | None, _column: str | None, _schema: str | None, trigger: str | None) -> int:
        if trigger in triggers and action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE) and tables.get(table or ""):
            return sqlite3.SQLITE_IGNORE
        return sqlite3.SQLITE_OK

    database.set_authorizer(authorize)


def _tables(database: sqlite3.Connection, schema: str) -> dict[str, str | None]:
    """The job's tables, each with the name of its rowid. That is None if the table cannot be copied by rowid."""
    query = f"SELECT CAST(name AS TEXT), rootpage FROM {schema}.sqlite_master WHERE type = 'table' AND name NOT NULL"
    root_pages = dict(database.execute(query))
    virtual = {table for table, root_page in root_pages.items() if not root_page}
    tables = {}
    for table in root_pages:
        owner, _, suffix = table.rpartition("_")
        if table.startswith("sqlite_") or (owner in virtual and suffix in _SHADOW_SUFFIXES):
            continue
        tables[table] = None if table in virtual else _rowid_name(database, schema, table)
    return tables


def _rowid_name(database: sqlite3.Connection, schema: str, table: str) -> str | None:
    """A name of the rowid that no column hides."""
    taken = {row[1].lower() for row in database.execute(f"PRAGMA {schema}.table_xinfo({_quoted(table)})")}
    for name in ("_rowid_", "rowid", "oid"):
        if name in taken:
            continue
        try:
            database.execute(f"SELECT {name} FROM {schema}.{_quoted(table)} LIMIT 0")
        except sqlite3.Error as error:
            if _code(error) != sqlite3.SQLITE_ERROR:
                raise
            return None  # WITHOUT ROWID
        return name
    return None


def _columns(database: sqlite3.Connection, schema: str, table: str) -> dict[str, str]:
    """The type and default of each column that is not generated."""
    columns = {}
    for _, name, kind, _, default, _ in database.execute(f"PRAGMA {schema}.table_info({_quoted(table)})"):
        columns[name] = kind if default is None else f"{kind} DEFAULT {default}"
    return columns


def _code(error: BaseException) -> int:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _uri(location: bytes, options: str) -> str:
    return f"file:%{location.hex('%')}?{options}"


if __name__ == "__main__":
    sys.exit(main())
