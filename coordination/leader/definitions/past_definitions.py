"""The last applied definitions: what each has changed, and which one a version's number means. Pure."""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import accumulate
from typing import Annotated, cast

from typing_extensions import TypedDict

from coordination.errors import Refused
from coordination.leader.definitions.changes import DefinitionChange
from coordination.queue.tables.definition import KEPT_VERSIONS, Applied
from coordination.responses import At, says

MAX_LIST_BYTES = 16 << 10  # of each list of changes that is stored with a version


class VersionSummary(TypedDict):
    """What a version has changed in the definition that was in force before it."""

    changes: list[DefinitionChange]
    changed_files: Annotated[list[DefinitionChange], says("the changes of its code, with paths such as game/play.py")]
    unlisted_changes: Annotated[int, says("number of further changes of both sorts, which are too many to store")]


class DefinitionVersion(VersionSummary):
    """An applied definition."""

    version: int
    in_force: bool
    applied_at: At
    user: Annotated[str | None, says("who has applied it; null if the caller had no name")]
    reverted_to: Annotated[int | None, says("the version to which it has returned, if any")]
    changes_known: Annotated[bool, says("false if it was stored without its changes")]


class DefinitionHistory(TypedDict):
    """The definitions to which the cluster can return."""

    versions: Annotated[list[DefinitionVersion], says("the last ten, newest first")]


def summary_of(changes: Sequence[DefinitionChange], changed_files: Sequence[DefinitionChange]) -> VersionSummary:
    listed, listed_files = _first(changes), _first(changed_files)
    unlisted = len(changes) - len(listed) + len(changed_files) - len(listed_files)
    return {"changes": listed, "changed_files": listed_files, "unlisted_changes": unlisted}


def _first(changes: Sequence[DefinitionChange]) -> list[DefinitionChange]:
    sizes = accumulate(len(json.dumps(change)) for change in changes)
    return [change for change, size in zip(changes, sizes, strict=True) if size <= MAX_LIST_BYTES]


def stored_summary(applied: Applied) -> VersionSummary:
    return cast(VersionSummary, applied.summary or summary_of((), ()))


def listed(versions: Sequence[Applied], in_force: Applied | None) -> DefinitionHistory:
    return {
        "versions": [
            {
                "version": applied.version,
                "in_force": in_force is not None and applied.version == in_force.version,
                "applied_at": applied.at_ms / 1000,
                "user": applied.user,
                "reverted_to": applied.reverted_to,
                "changes_known": applied.summary is not None,
                **stored_summary(applied),
            }
            for applied in versions
        ]
    }


def find(versions: Sequence[Applied], version: int) -> Applied:
    """Raises Refused (404). A return to the oldest version pushes that one out of the history, and must still be
    repeatable. It has the same file and folders, so it stands in."""
    matches = [applied for applied in versions if version in (applied.version, applied.reverted_to)]
    if matches:
        return matches[-1]
    if not versions:
        raise Refused(404, f"there is no version {version}, because no definition has been applied", field="version")
    numbers = ", ".join(str(applied.version) for applied in reversed(versions))
    raise Refused(404, f"there is no version {version} among the last {KEPT_VERSIONS}: {numbers}", field="version")
