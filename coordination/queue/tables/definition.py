"""The stored form of an applied jobs.yaml (`coordination.leader.definitions`): two records in the table ``access``."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, Self

from coordination.queue import commands as c

DEFINITION = "definition"  # the kind of the record with the file, which only voters store
KIND_NAMES = "kind_names"  # the kind of the record with the names of its job kinds, which every node stores
NAME = "jobs"
# The name and the root of each uploaded folder.
FOLDERS = (
    "SELECT f.key AS folder, json_extract(f.value, '$.working_dir') AS root "  # noqa: S608 - constants
    f"FROM access a, json_each(a.body, '$.folders') f WHERE a.kind = '{DEFINITION}'"
)


class Applied(NamedTuple):
    """`folders` has the fields of a job that runs in each uploaded folder, by the folder's name in `text`."""

    version: int
    at_ms: int
    user: str | None
    text: str
    folders: Mapping[str, Mapping[str, Any]]

    @classmethod
    def of(cls, body: str) -> Self:
        """Ignores the fields of later releases."""
        record = json.loads(body)
        return cls(*(record[name] for name in cls._fields))


def changes_for(applied: Applied | None, kind_names: Sequence[str], *, replaced: str) -> tuple[c.AccessChange, ...]:
    """The changes that store a definition, or with None delete it. `replaced` is the body that must be stored now."""
    body = json.dumps(applied._asdict()) if applied else ""
    names = json.dumps({"names": kind_names}) if applied else ""
    return c.AccessChange(DEFINITION, NAME, body, replaced), c.AccessChange(KIND_NAMES, NAME, names, None)
