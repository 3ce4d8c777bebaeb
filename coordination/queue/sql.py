"""Loads the schema, the migrations, and the named statements of ``queries.sql`` (as in ``procrastinate/sql/``)."""

from __future__ import annotations

import re
from functools import cache
from importlib import resources

_NAME = re.compile(r"^-- name: (\w+)", re.MULTILINE)
_ALSO = "-- also:"
_TO = re.compile(r"^-- to: (\d+)$", re.MULTILINE)


@cache
def statements() -> dict[str, str]:
    """Name -> statement."""
    text = resources.files("coordination.queue").joinpath("queries.sql").read_text(encoding="utf-8")
    parts = _NAME.split(text)[1:]
    named: dict[str, str] = {}
    for name, body in zip(parts[::2], parts[1::2], strict=True):
        _, _, statement = body.partition("\n")
        assert name not in named, f"queries.sql names {name} twice"
        named[name] = " ".join(statement.split())
    return named


@cache
def migrations() -> dict[int, str]:
    """The migration scripts: version -> the script that leads to it from the version before."""
    text = resources.files("coordination.queue").joinpath("migrations.sql").read_text(encoding="utf-8")
    parts = _TO.split(text.partition(_ALSO)[0])[1:]
    return {int(version): script for version, script in zip(parts[::2], parts[1::2], strict=True)}


@cache
def additions() -> str:
    """The script that creates any missing tables that were added without a new schema version."""
    return (
        resources.files("coordination.queue").joinpath("migrations.sql").read_text(encoding="utf-8").partition(_ALSO)[2]
    )


@cache
def schema() -> str:
    """The script that creates an empty queue."""
    return resources.files("coordination.queue").joinpath("schema.sql").read_text(encoding="utf-8")
