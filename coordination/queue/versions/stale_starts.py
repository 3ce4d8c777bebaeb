"""Finds out what has happened to the versions that a job read, while it ran.

A training that started from ``net@7`` must not replace ``net@8``, and a gauntlet must not undo a roll-back that came
after its start. The texts are stored, so their wording must never change.
"""

from __future__ import annotations

from coordination.jobs.records import Input
from coordination.jobs.series import MARK
from coordination.jobs.values import choices
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec
from coordination.queue.tables import lineage
from coordination.queue.versions import series


def why_stale(run: RunStatement, kind: str, job: StoredSpec, newest: int) -> str:
    """Why the job must not publish, or "". `newest` is the present version of the name that it publishes, or 0."""
    name = job["publish"]
    latest = [given for given in job.get("inputs", {}).values() if given.get("choice") == choices.LATEST]
    if own := [given for given in latest if given["name"] == name]:
        if dropped := _first_dropped(run, latest):
            return f"it has read {dropped}, which was dropped by hand"
        if own[0]["version"] != newest:
            return f"it started from {_shown(name, own[0]['version'])}, but the newest is now {_shown(name, newest)}"
    if MARK in job and series.is_superseded(run, kind, job[MARK]):
        return "the versions that triggered it have already been used"
    return ""


def doubt(run: RunStatement, job: StoredSpec, newest: int) -> str:
    """What a job that does publish has missed, or "". `newest` is the version that it replaces."""
    name = job["publish"]
    named = [given for given in job.get("inputs", {}).values() if "name" in given]
    if dropped := _first_dropped(run, [given for given in named if given["name"] == name or "choice" in given]):
        return f"it has read {dropped}, which was dropped by hand"
    read = [given["version"] for given in named if given["name"] == name and "root" in given]
    if read and newest not in read:
        remedy = f"the input {name}@latest would prevent that"
        return f"it started from {name}@{max(read)}, and the newest was {_shown(name, newest)}; {remedy}"
    if "rerun_of" in job and (replaced := lineage.of_version(run, name, newest)):
        for given in named:
            for used in replaced["made_from"]:
                if (
                    "choice" in given
                    and used.get("name") == given["name"]
                    and _last(used["versions"]) > given["version"]
                ):
                    return f"it is a rerun, and {name}@{newest} was made from a newer version of {given['name']}"
    return ""


def _last(versions: str) -> int:
    return max((last for _, last in choices.ranges_of(versions)), default=0)


def dropped_version_with(run: RunStatement, name: str, root: str) -> int:
    """The last version of a name with this content that was dropped by hand, or 0."""
    query = "SELECT coalesce(max(version), 0) FROM dropped_versions WHERE name = ? AND content = ?"
    return int(run(query, (name, root)).fetchall()[0][0])


def _first_dropped(run: RunStatement, inputs: list[Input]) -> str:
    query = "SELECT version FROM dropped_versions WHERE name = ? AND version BETWEEN ? AND ? ORDER BY version LIMIT 1"
    for given in inputs:
        ranges = choices.ranges_of(given["versions"]) if "versions" in given else [(given["version"], given["version"])]
        for first, last in ranges:
            for (version,) in run(query, (given["name"], first, last)).fetchall():
                return f"{given['name']}@{version}"
    return ""


def _shown(name: str, version: int) -> str:
    return f"{name}@{version}" if version else f"no version of {name}"
