"""Finds out what has happened to the versions that a job read, while it ran.

A training that started from ``net@7`` must not replace ``net@8``, and a gauntlet must not undo a roll-back that came
after its start. The texts are stored, so their wording must never change.
"""

from __future__ import annotations

from coordination.jobs.records import Input
from coordination.jobs.series import MARK
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec
from coordination.queue.tables import lineage
from coordination.queue.tables.files import Version
from coordination.queue.versions import descent, series


def why_stale(run: RunStatement, seq: int, kind: str, job: StoredSpec, name: str, newest: Version) -> str:
    """Why job number `seq` must not publish `name`, whose present version is `newest`, or ""."""
    ancestors = descent.of_job(run, seq)
    if cut := descent.first_cut(run, ancestors):
        return f"it descends from {cut.name}@{ancestors.highest[cut.name]}, which was withdrawn or dropped"
    inputs = list(job.get("inputs", {}).values())
    own = [given for given in inputs if given.get("name") == name and not choices.is_window(given.get("choice", ""))]
    if name.startswith(name_of("")) or any(_follows_name(job, given) for given in own):
        if dropped := first_dropped(run, [given for given in inputs if given.get("choice") == choices.LATEST]):
            return f"it has read {dropped}, which was dropped by hand"
        if is_behind(run, seq, own, name, newest):
            return outdated_start(name, max((given["version"] for given in own), default=0), newest.version)
    if MARK in job and series.is_superseded(run, kind, job[MARK]):
        return "the versions that triggered it have already been used"
    return ""


def is_behind(run: RunStatement, seq: int, own: list[Input], name: str, newest: Version) -> bool:
    """Whether a job has neither started from the newest version through its inputs `own`, nor published it last."""
    known = [given.get("newest", given["version"]) for given in own] or [0]
    is_own = descent.publications(run, seq).get(name) == newest.version
    return not (newest.version in known or newest.root in (given.get("root") for given in own) or is_own)


def _follows_name(job: StoredSpec, given: Input) -> bool:
    """False if the user has named the version by its number. A rerun has numbers that its user never wrote."""
    return "choice" in given or "was_newest" in given or "published_by" in given or "rerun_of" in job


def outdated_start(name: str, read: int, newest: int) -> str:
    return f"it started from {_shown(name, read)}, but the newest is now {_shown(name, newest)}"


def caveat(run: RunStatement, job: StoredSpec, newest: int) -> str:
    """What a job that does publish has missed, or "". `newest` is the version that it replaces."""
    name = job["publish"]
    named = [given for given in job.get("inputs", {}).values() if "name" in given]
    if dropped := first_dropped(run, [given for given in named if given["name"] == name or "choice" in given]):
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


def first_dropped(run: RunStatement, inputs: list[Input]) -> str:
    query = "SELECT version FROM dropped_versions WHERE name = ? AND version BETWEEN ? AND ? ORDER BY version LIMIT 1"
    for given in inputs:
        for first, last in descent.ranges_of(given):
            for (version,) in run(query, (given["name"], first, last)).fetchall():
                return f"{given['name']}@{version}"
    return ""


def _shown(name: str, version: int) -> str:
    return f"{name}@{version}" if version else f"no version of {name}"
