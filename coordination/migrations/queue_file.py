"""Brings ``state.db`` of any release to the present schema, with the statements of ``queue_file.sql``.

This runs whenever the file is opened, and so also for a restored backup and for a snapshot from the leader.
"""

from __future__ import annotations

import re
from functools import cache
from importlib import resources
from typing import Any

import apsw

from coordination.errors import Refused

_ADDITIONS = "-- also:"
_STEP = re.compile(r"^-- to: (\d+)$", re.MULTILINE)


def upgrade(db: apsw.Connection, path: str, schema_version: int) -> None:
    """Raises Refused for a schema that no steps lead from."""
    row: Any = db.execute("SELECT value FROM meta WHERE key = 'schema'").fetchone()
    version = int(row[0])
    needed = range(version + 1, schema_version + 1)
    if version > schema_version or any(step not in steps() for step in needed):
        raise Refused(409, f"{path} has queue schema {version}; this build reads {schema_version}")
    if needed:
        with db:
            for step in needed:
                db.execute(steps()[step])
            db.execute("UPDATE meta SET value = ? WHERE key = 'schema'", (schema_version,))
    db.execute(_script().partition(_ADDITIONS)[2])


@cache
def steps() -> dict[int, str]:
    """The script that leads to each schema version from the one before."""
    parts = _STEP.split(_script().partition(_ADDITIONS)[0])[1:]
    return {int(version): script for version, script in zip(parts[::2], parts[1::2], strict=True)}


@cache
def _script() -> str:
    return resources.files(__package__).joinpath("queue_file.sql").read_text(encoding="utf-8")
