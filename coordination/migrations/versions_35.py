"""The rules for versions that apply to the entries of 0.6.0 and earlier releases, and the step to the present ones.

The first entry with `descent` takes that step. It is written once all voters are upgraded, so until then this release
applies the old rules too (`coordination.queue.versions.names`). The texts are stored, so their wording never changes.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Mapping
from typing import Any

from coordination import job_warnings
from coordination.errors import Refused
from coordination.jobs.series import MARK
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices, publish_if
from coordination.queue import commands as c
from coordination.queue import origins, specs
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec
from coordination.queue.tables import file_times, job_notes, lineage
from coordination.queue.tables.files import MAX_VERSIONS, FileTable, Outputs, PutAnswer, Version
from coordination.queue.tables.job_notes import JobNotes
from coordination.queue.tables.kept_jobs import IS_PINNED
from coordination.queue.tables.tree_refs import INPUTS, TREE_REFS
from coordination.queue.versions import descent, keeping, making, series
from coordination.queue.versions.making import Failed, Withheld

# -- the step to the present rules -------------------------------------------------------------------------------------

_TAGGED = "SELECT name, version, tags, coalesce(job, '') FROM files LEFT JOIN lineage USING (name, version)"
_MADE = "SELECT name, version, job, made_from FROM lineage JOIN files USING (name, version) ORDER BY at_ms, 1, 2"
_STATES_OF_LOOPS = "SELECT seq, name, version FROM lineage JOIN jobs ON id = job WHERE name LIKE ? ORDER BY 2, 3"
_WITH_SOURCES = (
    "SELECT seq, spec FROM jobs WHERE instr(spec, '\"inputs\":{') OR instr(spec, '\"from\":{') "
    "OR seq IN (SELECT seq FROM job_notes WHERE body ->> 'published') ORDER BY seq"
)


def upgrade(run: RunStatement) -> None:
    """Derives the holds and the ancestors from what earlier releases have recorded. An ancestor is unknown if `keep`
    has deleted the version through which it was inherited."""
    for name, version, tags, job in run(_TAGGED).fetchall():
        if not (job and name.startswith(name_of(""))):  # a loop has given those tags itself
            given = set(tags.split()) - {f"job-{job}", origins.TAG}
            keeping.add_holds(run, name, version, sorted(given))
    made = run(_MADE).fetchall()
    has_sources = any('"job"' in made_from for *_, made_from in made)
    for _ in range(2 if has_sources else 1):  # the first round only finds the ancestors of the jobs in `from`
        _describe_versions(run, made)
        _describe_jobs(run)
    for seq, name, version in run(_STATES_OF_LOOPS, (name_of("%"),)).fetchall():
        descent.note_publication(run, seq, name, version)


def _describe_jobs(run: RunStatement) -> None:
    for seq, template in run("SELECT seq, template FROM arrays ORDER BY seq").fetchall():
        descent.note_job(run, seq, specs.of_template(template))
    for seq, stored in run(_WITH_SOURCES).fetchall():
        descent.note_job(run, seq, spec := specs.parsed(stored))
        if version := job_notes.of(run, seq).get("published"):
            descent.note_publication(run, seq, str(spec["publish"]), version)


def _describe_versions(run: RunStatement, made: list[tuple[str, int, str, str]]) -> None:
    for name, version, job, made_from in made:
        parts = []
        for read in json.loads(made_from):
            if "name" in read:
                parts.append(descent.of_versions(run, read["name"], choices.ranges_of(read["versions"])))
            else:
                parts += descent.of_jobs(run, read["job"])
        stored = run("SELECT spec FROM jobs WHERE id = ?", (job,)).fetchall()
        definition = making.definition_of(specs.parsed(stored[0][0]), {}) if stored else None
        ancestors = json.dumps(descent.merged(run, parts).highest)
        run("INSERT OR REPLACE INTO version_facts VALUES (?,?,?,?,?)", (name, version, ancestors, version, definition))


# -- publications ------------------------------------------------------------------------------------------------------


def publish(
    run: RunStatement, files: FileTable, seq: int, item: c.AttemptDone, now_ms: int, *, has_lineage: bool
) -> c.AttemptDone:
    """As `making.publish`. `has_lineage` is `Finish.lineage`."""
    spec, kind = run("SELECT spec, kind FROM jobs WHERE seq = ?", (seq,)).fetchone()
    job = specs.parsed(spec)
    if (name := job.get("publish")) is None:
        return item
    newest = files.newest(name)
    passed_on, notes = making.passed_on(job, item), job_notes.of(run, seq)
    try:
        left = _outputs_to_publish(run, kind, job, notes, passed_on, newest)
        tags = tuple(newest.tags.split()) if left.root == newest.root else making.tags_of(notes, item.id, item.attempt)
        command = c.PutFiles(now_ms, name, *left, newest.kind, tags, newest.copies, 0, **job["publisher"],
                             numbers_once=has_lineage, job=item.id if has_lineage else "",
                             times=Outputs.times_in(passed_on.outputs or b"{}"))  # fmt: skip
        if isinstance(made := put(run, files, command, now_ms), Refused):
            raise Failed(made.detail)
    except (Failed, publish_if.LacksNumber) as problem:
        return making.as_failed(item, name, problem)
    except Withheld as withheld:
        return making.as_withheld(run, seq, item, name, withheld)
    making.note_outcome(run, seq, made["version"], was_stale=False)
    if has_lineage and (caveat := making.stale_caveat(run, job, newest.version)):
        what = "was published, although" if made["created"] else "has the same content as its outputs, but"
        return making.warned(
            item, job_warnings.STALE_PUBLICATION(f"{name}@{made['version']} {what} {caveat}", name=name)
        )
    return item


def _outputs_to_publish(
    run: RunStatement, kind: str, job: StoredSpec, notes: JobNotes, item: c.AttemptDone, newest: Version
) -> Outputs:
    condition = job.get("publish_if")
    unmet = _unmet(condition, item.result, item.metrics) if isinstance(condition, dict) else []
    if stale := _why_stale(run, kind, job, notes, newest.version):
        raise Withheld("stale", stale)
    if unmet:
        raise Withheld("publish_if", " and ".join(unmet))
    left = making.whole_outputs(item, are_optional=condition == publish_if.HAS_OUTPUTS)
    making.check_not_dropped(run, job, job["publish"], left.root, newest)
    return left


def _why_stale(run: RunStatement, kind: str, job: StoredSpec, notes: JobNotes, newest: int) -> str:
    name = job["publish"]
    latest = [given for given in job.get("inputs", {}).values() if given.get("choice") == choices.LATEST]
    if own := [given for given in latest if given["name"] == name]:
        if dropped := making.first_dropped(run, latest):
            return f"it has read {dropped}, which was dropped by hand"
        if own[0]["version"] != newest:
            return making.outdated_start(name, own[0]["version"], newest)
    if MARK in job and series.is_superseded(run, kind, job[MARK], notes.get("uses", {})):
        return "the versions that triggered it have already been used"
    return ""


def _unmet(thresholds: Mapping[str, Mapping[str, float]], result: bytes | None, metrics: bytes | None) -> list[str]:
    """A number that the result lacked was taken from the metrics."""
    in_result, summaries = _parsed(result), _parsed(metrics)
    found = []
    for name, bounds in sorted(thresholds.items()):
        values = _at(in_result if isinstance(in_result, dict) else {"result": in_result}, name)
        if not values and isinstance(summaries, dict) and isinstance(summaries.get(name), list):
            values = summaries[name][:1]
        value = _number(values[0]) if values else math.nan
        if not math.isfinite(value):
            what = "is not a finite number" if values else "is neither in its result nor among its metrics"
            raise publish_if.LacksNumber(f"publish_if names {name}, which {what}")
        if value < bounds.get("min", -math.inf):
            found.append(f"{name} is {value!r}, below {bounds['min']!r}")
        elif value > bounds.get("max", math.inf):
            found.append(f"{name} is {value!r}, above {bounds['max']!r}")
    return found


def _number(value: Any) -> float:
    try:
        return math.nan if isinstance(value, bool) else float(value)
    except (TypeError, ValueError, OverflowError):
        return math.nan


def _parsed(raw: bytes | None) -> Any:
    try:
        return json.loads(raw or b"{}")
    except (ValueError, RecursionError):
        return {}


def _at(value: Any, name: str) -> list[Any]:
    if not isinstance(value, dict):
        return []
    if name in value:
        return [value[name]]
    inner = (_at(value[key], name[len(key) + 1 :]) for key in sorted(value) if name.startswith(f"{key}."))
    return next(filter(None, inner), [])


# -- uploads and deletions ---------------------------------------------------------------------------------------------

_IS_CHOSEN = "EXISTS (SELECT 1 FROM readings r WHERE r.name = f.name AND f.version BETWEEN r.first AND r.last)"
_BEYOND_NEWEST = (
    "DELETE FROM files AS f WHERE name = ?1 AND (version < ?3 OR ?3 = 0) "  # noqa: S608 - a constant
    "AND version <= (SELECT version FROM files WHERE name = ?1 ORDER BY version DESC LIMIT 1 OFFSET ?2) "
    f"AND NOT {_IS_CHOSEN}"
)
_VERSION_BEYOND = "SELECT version FROM lineage WHERE series = ? AND name = ? ORDER BY version DESC LIMIT 1 OFFSET ?"
_OLD_VERSIONS = (
    "SELECT f.version FROM lineage l CROSS JOIN files f USING (name, version) "  # noqa: S608 - constants
    "WHERE l.series = ? AND l.name = ? AND l.version <= ? "
    f"AND f.tags IN ('', 'job-' || l.job, 'job-' || l.job || ' {origins.TAG}') AND NOT {_IS_CHOSEN} "
    f"AND NOT EXISTS (SELECT 1 FROM {TREE_REFS} WHERE root = f.root AND role = '{INPUTS}' AND is_current) "
    f"AND NOT EXISTS (SELECT 1 FROM jobs j WHERE j.id = l.job AND {IS_PINNED}) ORDER BY l.version LIMIT ?"
)


def put(run: RunStatement, files: FileTable, command: c.PutFiles, now_ms: int) -> PutAnswer | Refused:
    """Content that equalled the newest version replaced that version's tags, whichever job or user had made it."""
    name, newest = command.name, files.newest(command.name)
    if newest.version and (refused := files.refusal(name, command.user, only_own=command.only_own)):
        return refused
    is_new = newest.root != command.root
    version = newest.version + is_new
    if is_new and command.numbers_once:
        version = files.next_number(name)
    if is_new and not files.has_room():
        return Refused(409, f"there are {MAX_VERSIONS} versions of files already; drop some first", field="name")
    if not command.numbers_once:  # the number of a dropped version is given again
        run("DELETE FROM dropped_versions WHERE name = ? AND version = ?", (name, version))
    at_ms = now_ms if is_new or not command.numbers_once else newest.at_ms
    tree = command.root, command.size, command.files
    row = Version(name, version, *tree, command.kind, " ".join(command.tags), command.copies, at_ms)
    if is_new:
        files.insert(row)
        file_times.put_for_version(run, name, version, command.times)
    else:
        run("INSERT OR REPLACE INTO files VALUES (?,?,?,?,?,?,?,?,?)", row)
    if not newest.version and command.user:
        run("INSERT OR REPLACE INTO file_users VALUES (?, ?)", (name, command.user))
    if is_new and command.job:
        lineage.add(run, name, version, command.job)
    if command.keep and command.numbers_once:
        run(_BEYOND_NEWEST, (name, command.keep, command.spares_from))
    elif command.keep:
        run("DELETE FROM files WHERE name = ? AND version <= ?", (name, version - command.keep))
    return {"name": name, "version": version, "created": is_new}


def trim(run: RunStatement, command: c.Trim, delete_jobs: Callable[[list[int]], None]) -> keeping.Trimmed:
    used, versions = dict(command.used), []
    for name in keeping.names_of(run, [command.series]):
        for (newest,) in run(_VERSION_BEYOND, (command.series, name, command.keep)).fetchall():
            last = min(newest, used.get(name, series.NO_LIMIT))
            versions += [(name, old) for (old,) in run(_OLD_VERSIONS, (command.series, name, last, keeping.AT_ONCE))]
    jobs = keeping.old_jobs(run, command.series, command.keep, spares_makers=False)
    return keeping.delete_versions(run, versions).plus(keeping.delete_jobs(run, jobs, delete_jobs))
