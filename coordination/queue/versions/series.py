"""The tables ``series`` and ``used_versions``: what the jobs of each series (`coordination.jobs.series`) have done.

A series has used all versions of a name up to one number. Only a roll-back lowers that number, and no version's number
is given twice, so no version is skipped or used twice.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from coordination.jobs.records import Input
from coordination.jobs.series import JobSeries, SeriesMark, series_of
from coordination.jobs.values import choices
from coordination.queue.rows import RunStatement
from coordination.queue.tables.job_notes import JobNotes

FormerNames = Mapping[str, Sequence[str]]  # by kind: the kinds whose state it has taken over
NO_LIMIT = 1 << 62
# The outcomes of ``tracked_jobs``. That of an unfinished job is empty.
COMPLETED = "completed"
UNSUCCESSFUL = "unsuccessful"
_USED = "SELECT series, params, version FROM used_versions WHERE kind = ? AND name = ? AND (series = ? OR axes <> ?)"
_UNUSED = "SELECT count(*) FROM (SELECT 1 FROM files WHERE name = ? AND version > ? AND version <= ? LIMIT ?)"
_UNUSED_CONTENTS = (
    "SELECT count(*) FROM (SELECT DISTINCT coalesce(same_as, version) AS first FROM files "
    "LEFT JOIN version_facts USING (name, version) WHERE name = ?1 AND version > ?2 AND version <= ?3 AND first > ?2 "
    "LIMIT ?4)"
)


def note_submitted(run: RunStatement, kind: str, mark: SeriesMark, now_ms: int) -> None:
    run(
        "INSERT OR IGNORE INTO series (key, kind, axes) VALUES (?,?,?)", (mark["key"], kind, series_of(kind, mark).axes)
    )
    if mark["by"] == "populator":
        run("UPDATE series SET populated_ms = ? WHERE key = ?", (now_ms, mark["key"]))


def note_completed(run: RunStatement, kind: str, mark: SeriesMark, notes: JobNotes) -> None:
    """Uses up the job's trigger."""
    was_stale, uses = notes.get("was_stale", False), notes.get("uses", {})
    run("UPDATE series SET stale_starts = iif(?, stale_starts + 1, 0) WHERE key = ?", (was_stale, mark["key"]))
    if was_stale or is_superseded(run, kind, mark, uses):
        return
    columns = (mark["key"], series_of(kind, mark).axes, json.dumps(mark["params"]))
    for name, (_, last) in uses.items():
        run("INSERT OR REPLACE INTO used_versions VALUES (?,?,?,?,?,?)", (kind, name, *columns, last))


def position(run: RunStatement, series: JobSeries, name: str, former_names: FormerNames | None = None) -> int | None:
    """The last version of a name that a series has used, or one that it continues. None if it has never used any.
    `former_names` are by default the stored ones."""
    former_names = stored_former_names(run) if former_names is None else former_names
    return max(positions(run, series, name, former_names).values(), default=None)


def positions(run: RunStatement, series: JobSeries, name: str, former_names: FormerNames) -> dict[tuple[str, str], int]:
    """The rows of ``used_versions`` that count for a series, by their kind and key."""
    return {
        (kind, key): int(version)
        for kind in names_of_kind(former_names, series.kind)
        for key, params, version in run(_USED, (kind, name, series._replace(kind=kind).key, series.axes)).fetchall()
        if series.continues(json.loads(params))
    }


def last_used(run: RunStatement, series: JobSeries, name: str, former_names: FormerNames | None = None) -> int:
    return position(run, series, name, former_names) or 0


def count_unused(run: RunStatement, name: str, used: int, most: int, last: int = NO_LIMIT, *, in_window: bool) -> int:
    """The number of versions after `used` and up to `last`, counted no further than `most`. A version that equals the
    one before it is news only for a job that reads the name `in_window`."""
    return int(run(_UNUSED if in_window else _UNUSED_CONTENTS, (name, used, last, most)).fetchall()[0][0])


def uses_of(run: RunStatement, kind: str, mark: SeriesMark, inputs: Mapping[str, Input]) -> dict[str, list[int]]:
    """The note `uses` for a triggered job whose inputs are chosen now."""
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


def is_due(run: RunStatement, mark: SeriesMark, uses: Mapping[str, list[int]], inputs: Mapping[str, Input]) -> bool:
    """Whether the trigger of a job is due for the versions that it `uses`."""
    windows = {given["name"] for given in inputs.values() if choices.is_window(given.get("choice", ""))}
    return all(
        count_unused(run, name, uses[name][0], least, uses[name][1], in_window=name in windows) >= least
        for name, least in mark["after"].items()
    )


def is_superseded(run: RunStatement, kind: str, mark: SeriesMark, uses: Mapping[str, list[int]]) -> bool:
    """Whether the series has moved since this job's inputs were chosen: another job has used its trigger, as happens
    before an old job is retried, or a roll-back has rewound it."""
    return any(last_used(run, series_of(kind, mark), name) != used for name, (used, _) in uses.items())


def stored_former_names(run: RunStatement) -> FormerNames:
    """The leader stores them with the rules of `keeping`."""
    return next((json.loads(text) for (text,) in run("SELECT former_names FROM keep_rules", ()).fetchall()), {})


def names_of_kind(former_names: FormerNames, kind: str) -> Sequence[str]:
    """The present name of a kind, and its former ones. A job from before a renaming asks with one of those."""
    if kind in former_names:
        return (kind, *former_names[kind])
    return next(((present, *former) for present, former in former_names.items() if kind in former), (kind,))
