"""The tables ``series`` and ``used_versions``: what the jobs of each series (`coordination.jobs.series`) have done.

A series has used all versions of a name up to one number. That number only grows, and no version's number is given
twice, so no version is skipped or used twice.
"""

from __future__ import annotations

import json
from collections.abc import Mapping

from coordination.jobs.records import Input
from coordination.jobs.series import JobSeries, SeriesMark, series_of
from coordination.jobs.values import choices
from coordination.queue.rows import RunStatement

NO_LIMIT = 1 << 62
_USED = "SELECT params, version FROM used_versions WHERE kind = ? AND name = ? AND (series = ? OR axes <> ?)"
_UNUSED = "SELECT count(*) FROM (SELECT 1 FROM files WHERE name = ? AND version > ? AND version <= ? LIMIT ?)"


def note_submitted(run: RunStatement, kind: str, mark: SeriesMark, now_ms: int) -> None:
    run(
        "INSERT OR IGNORE INTO series (key, kind, axes) VALUES (?,?,?)", (mark["key"], kind, series_of(kind, mark).axes)
    )
    if mark["by"] == "populator":
        run("UPDATE series SET populated_ms = ? WHERE key = ?", (now_ms, mark["key"]))


def note_completed(run: RunStatement, kind: str, mark: SeriesMark, *, was_stale: bool) -> None:
    """Uses up the job's trigger."""
    run("UPDATE series SET stale_starts = iif(?, stale_starts + 1, 0) WHERE key = ?", (was_stale, mark["key"]))
    if was_stale or is_superseded(run, kind, mark):
        return
    columns = (mark["key"], series_of(kind, mark).axes, json.dumps(mark["params"]))
    for name, (_, last) in mark.get("uses", {}).items():
        run("INSERT OR REPLACE INTO used_versions VALUES (?,?,?,?,?,?)", (kind, name, *columns, last))


def last_used(run: RunStatement, series: JobSeries, name: str) -> int:
    """The last version of a name that a series has used, or one that it continues. 0 if there is none."""
    rows = run(_USED, (series.kind, name, series.key, series.axes)).fetchall()
    return max((int(version) for params, version in rows if series.continues(json.loads(params))), default=0)


def count_unused(run: RunStatement, name: str, used: int, most: int, last: int = NO_LIMIT) -> int:
    """The number of versions after `used` and up to `last`, counted no further than `most`."""
    return int(run(_UNUSED, (name, used, last, most)).fetchall()[0][0])


def uses_of(run: RunStatement, kind: str, mark: SeriesMark, inputs: Mapping[str, Input]) -> dict[str, list[int]]:
    """The value of `SeriesMark.uses` for a triggered job whose inputs are chosen now."""
    names = {*mark["after"], *(given["name"] for given in inputs.values() if given.get("choice") == choices.NEW)}
    uses = {}
    for name in sorted(names):
        used = last_used(run, series_of(kind, mark), name)
        (newest,) = run("SELECT coalesce(max(version), 0) FROM files WHERE name = ?", (name,)).fetchall()[0]
        of_name = [given for given in inputs.values() if given.get("name") == name]
        if of_name and all(given.get("was_newest") for given in of_name):  # a plain name is chosen at submission
            newest = of_name[0]["version"]
        uses[name] = [used, max(used, newest)]
    return uses


def is_due(run: RunStatement, mark: SeriesMark) -> bool:
    """Whether the trigger of a job with `uses` is due for those versions."""
    uses = mark["uses"]
    return all(
        count_unused(run, name, uses[name][0], least, uses[name][1]) >= least for name, least in mark["after"].items()
    )


def is_superseded(run: RunStatement, kind: str, mark: SeriesMark) -> bool:
    """Whether another job has used this job's trigger, as happens before an old job is retried."""
    return any(last_used(run, series_of(kind, mark), name) > used for name, (used, _) in mark.get("uses", {}).items())
