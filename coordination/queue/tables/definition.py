"""The stored form of the applied jobs.yaml and of its history (`coordination.leader.definitions`).

They are records in the table ``access``. The entry that replaces or deletes the definition in force moves its record to
the history, and deletes the oldest one there. The folders of all these records are kept, copied and backed up alike.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, Self

from coordination.queue import commands as c

DEFINITION = "definition"  # the kind of the records with the files, which only voters store
KIND_NAMES = "kind_names"  # the kind of the record with the names of its job kinds, which every node stores
NAME = "jobs"  # of the definition in force
KEPT_VERSIONS = 10  # including the one in force
# The root of each uploaded folder, and its name for messages, with the newest version that has it.
FOLDERS = (
    f"SELECT folder || iif(record = '{NAME}', '', ' (version ' || version || ')') AS name, root FROM ("  # noqa: S608
    "SELECT f.key AS folder, json_extract(f.value, '$.working_dir') AS root, a.name AS record, "
    "max(json_extract(a.body, '$.version')) AS version "
    f"FROM access a, json_each(a.body, '$.folders') f WHERE a.kind = '{DEFINITION}' GROUP BY 1, 2)"
)


class Applied(NamedTuple):
    """`folders` has the fields of a job that runs in each uploaded folder, by the folder's name in `text`. A stored
    record may lack the fields after that."""

    version: int
    at_ms: int
    user: str | None
    text: str
    folders: Mapping[str, Mapping[str, Any]]
    summary: Mapping[str, Any] | None = None  # see `coordination.leader.definitions.past_definitions.VersionSummary`
    reverted_to: int | None = None  # the version whose file and folders it has, if it is a return to that one
    key: str = ""  # the idempotency key of that return
    raised_keeps: Mapping[str, int | None] = {}  # by kind: the `keep` that this return has left in force

    @classmethod
    def of(cls, body: str) -> Self:
        """Ignores the fields of later releases."""
        record = json.loads(body)
        return cls(**{name: record[name] for name in cls._fields if name in record})


def versions_in(records: Mapping[str, str]) -> list[Applied]:
    """Newest first. `records` has the bodies of the kind `DEFINITION` by name. If the history has the number of
    the definition in force too, the one in force stands for that number."""
    found = [Applied.of(body) for _, body in sorted(records.items(), key=lambda record: record[0] == NAME)]
    by_version = {applied.version: applied for applied in found}
    return [by_version[version] for version in sorted(by_version, reverse=True)]


def changes_for(
    applied: Applied | None, kind_names: Sequence[str], records: Mapping[str, str], *, replaced: str
) -> tuple[c.AccessChange, ...]:
    """The changes that put a definition in force, or with None the leader's file. `records` are as in `versions_in`.
    The changes are rejected unless `replaced` is the body of the definition in force."""
    changes = [
        c.AccessChange(DEFINITION, NAME, json.dumps(applied._asdict()) if applied else "", replaced),
        c.AccessChange(KIND_NAMES, NAME, json.dumps({"names": kind_names}) if applied else "", None),
    ]
    if applied is not None:  # no version may have taken its number in the meantime
        changes.append(c.AccessChange(DEFINITION, _name_in_history(applied.version), "", ""))
    moved = {_name_in_history(Applied.of(replaced).version): replaced} if replaced else {}
    staying = {_name_in_history(earlier.version) for earlier in versions_in(records)[: KEPT_VERSIONS - bool(applied)]}
    changes += (c.AccessChange(DEFINITION, name, body, None) for name, body in moved.items())
    changes += (c.AccessChange(DEFINITION, name, "", None) for name in sorted({*records, *moved} - staying - {NAME}))
    return tuple(changes)


def _name_in_history(version: int) -> str:
    return f"version/{version}"
