"""Decides which versions are kept, deletes the others, and reports the readers that have missed some.

The invariant: a *held* version is never deleted automatically. A `keep` only counts, so without holds it would delete
the model that a job is reading, a batch that no trainer has seen, or the last good model after a bad deploy. A kind's
`keep`, ``files put --keep``, a loop's state and the expiry of withdrawn versions therefore all ask `_is_held`. No hold
grows with age: a user places it, or it belongs to an unfinished job, to a reader's position, or to one of the few
stored definitions.

A kind's `keep` takes effect as follows:

1. The leader derives `KeepRules` from the definition, and stores them in the queue with `commands.SetKeepRules`
   (`coordination.leader.versions.trimming`). Every deletion follows that copy, so an edited file or another leader's
   file deletes nothing before the leader has accepted the change.
2. The leader asks `surplus` and `old_jobs` whether a series has anything to delete, and proposes a `TrimSeries`.
3. `trim_series` applies that entry. It asks both again, so whatever was claimed, pinned or tagged in between is safe.

The `keep` of an upload or a loop is part of the entry that makes the version (`trim_name`).

A job can still miss a version. A reader of ``@new`` holds its unused versions only while it is in the definition, and a
period such as ``@last30d`` holds none. Such a job runs, because waiting would bring nothing back. `missed_by` finds the
gap when the job is claimed, and the job gets a warning. Operators do not read the warnings of recurring work, so the
table ``missed_versions`` also raises an alert.
"""

# ruff: noqa: S608 - the statements are built from constants

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from coordination import job_warnings
from coordination.jobs.records import Input
from coordination.jobs.series import JobSeries
from coordination.jobs.values import choices
from coordination.queue.rows import RunStatement
from coordination.queue.tables.kept_jobs import IS_PINNED
from coordination.queue.tables.tree_refs import INPUTS, ROLES_OF_JOB_TABLES, recorded_by_jobs
from coordination.queue.versions.choosing import shortened
from coordination.queue.versions.series import COMPLETED, NO_LIMIT, UNSUCCESSFUL, last_used

AT_ONCE = 500  # versions of a name, and jobs of an outcome
WITHDRAWN_MS = 86_400_000  # how long a withdrawn version stays
PIN = ""  # the tag of a pin in ``version_holds``
# Conditions on the version `f`.
_IS_MARKED = "EXISTS (SELECT 1 FROM version_holds h WHERE h.name = f.name AND h.version = f.version {})"
_IS_NEWEST_OF_TAG = (
    f"AND (h.tag = '{PIN}' OR NOT EXISTS (SELECT 1 FROM version_holds n JOIN files USING (name, version) "
    "WHERE n.name = h.name AND n.tag = h.tag AND n.version > h.version))"
)
_JOB_IS_PINNED = (
    "EXISTS (SELECT 1 FROM lineage m JOIN jobs j ON j.id = m.job "
    f"WHERE m.name = f.name AND m.version = f.version AND {IS_PINNED})"
)
_IS_READ = (
    "EXISTS (SELECT 1 FROM readings r WHERE r.name = f.name AND f.version BETWEEN r.first AND r.last) "
    "OR EXISTS (SELECT 1 FROM needed_files n CROSS JOIN job_descent d USING (seq) WHERE n.root = f.root "
    "AND instr(d.inputs, ' ' || f.name || '@' || f.version || ' ') "
    "AND (EXISTS (SELECT 1 FROM jobs WHERE seq = n.seq AND finished_ms IS NULL) "
    "OR EXISTS (SELECT 1 FROM arrays WHERE seq = n.seq AND finished_ms IS NULL)))"
)
_LAST_OF_DEFINITION = (
    "SELECT version FROM version_facts CROSS JOIN files USING (name, version) "
    "WHERE name = ? AND definition = ? ORDER BY version DESC LIMIT 1"
)
_JOB_BEYOND = "SELECT place FROM tracked_jobs WHERE outcome = ? AND series = ? ORDER BY place DESC LIMIT 1 OFFSET ?"
# A loop continues from the records of its newest iteration, which may also be retried. Their keys share a prefix.
_IS_IN_NEWEST_ITERATION = (
    "coalesce(1 = instr("
    "coalesce(j.unique_key, (SELECT unique_key FROM arrays WHERE id = substr(j.id, 1, instr(j.id, '.') - 1))), "
    "(SELECT substr(unique_key, 1, length(unique_key) - length('last')) FROM jobs WHERE grp = j.grp "
    "AND grp >= 'loops/' AND grp < 'loops0' AND unique_key LIKE grp || '/%/last' ORDER BY seq DESC LIMIT 1)), 0)"
)
_OLD_JOBS = (
    "SELECT j.seq FROM tracked_jobs t CROSS JOIN jobs j USING (seq) "
    f"WHERE t.outcome = ? AND t.series = ? AND t.place <= ? AND NOT {IS_PINNED} AND NOT {_IS_IN_NEWEST_ITERATION} "
    "AND NOT (? AND EXISTS (SELECT 1 FROM lineage WHERE job = j.id)) ORDER BY t.place LIMIT ?"
)
_ATTEMPTS = "SELECT id, attempt FROM jobs WHERE seq IN (SELECT value FROM json_each(?1))"
# A working directory or an input may just have been uploaded again for a new job, so those are left to the nodes.
_RESULTS = recorded_by_jobs(*set(ROLES_OF_JOB_TABLES.values()) - {INPUTS})
_TIMES = "SELECT root FROM version_times WHERE name = ? AND version = ? AND root IS NOT NULL"
_NOTE_TRIMMED = (
    "INSERT INTO trimmed_names SELECT name, version, at_ms FROM files WHERE name = ? AND version = ? "
    "ON CONFLICT DO UPDATE SET version = excluded.version, at_ms = excluded.at_ms WHERE excluded.version > version"
)


class Surplus(NamedTuple):
    versions: list[tuple[str, int]]  # to delete
    unused: list[str]  # the names with versions that stay only because a reader of ``@new`` has not used them


class Trimmed(NamedTuple):
    """What an entry has deleted."""

    deleted: int  # versions and jobs
    attempts: dict[str, int]  # the newest of each deleted job
    roots: list[str]  # of the versions, and of the jobs' results and logs; something else may still need them

    def plus(self, other: Trimmed) -> Trimmed:
        roots = sorted({*self.roots, *other.roots})
        return Trimmed(self.deleted + other.deleted, self.attempts | other.attempts, roots)


# -- the rules ---------------------------------------------------------------------------------------------------------


class KeepRules(NamedTuple):
    """What the definitions and schedules say about versions: each kind's `keep`, and the holds that they place."""

    keeps: Mapping[str, int | None] = {}  # by kind
    former_names: Mapping[str, Sequence[str]] = {}
    readers: Mapping[str, Sequence[JobSeries]] = {}  # by name: the series that read it through ``@new``
    numbers: Mapping[str, Sequence[int]] = {}  # by name: the versions that a definition or a schedule names
    definitions: Sequence[int] = ()  # the stored ones, with 0 for the nodes' own files
    in_force: int = 0  # which of them
    continued: Sequence[str] = ()  # the names from which a trainer continues

    @property
    def text(self) -> str:
        return json.dumps(self._asdict(), sort_keys=True, separators=(",", ":"))


NO_RULES = KeepRules()


def store_rules(run: RunStatement, text: str) -> None:
    """Two fields also get a column of their own, because claims and triggers need them."""
    rules = _parsed_rules(text)
    run("INSERT OR REPLACE INTO keep_rules VALUES (1,?,?,?)", (rules.in_force, json.dumps(rules.former_names), text))


def rules_in_force(run: RunStatement) -> KeepRules:
    return stored_rules(run) or NO_RULES


def stored_rules(run: RunStatement) -> KeepRules | None:
    """None until the leader has stored its first rules."""
    return next((_parsed_rules(text) for (text,) in run("SELECT body FROM keep_rules", ()).fetchall()), None)


def definition_in_force(run: RunStatement) -> int | None:
    return next((int(version) for (version,) in run("SELECT in_force FROM keep_rules", ()).fetchall()), None)


@lru_cache(maxsize=2)
def _parsed_rules(text: str) -> KeepRules:
    fields = json.loads(text)
    readers = {
        name: [JobSeries(kind, tuple(map(tuple, params))) for kind, params in of_name]
        for name, of_name in fields["readers"].items()
    }
    return KeepRules(**fields | {"readers": readers})


# -- holds -------------------------------------------------------------------------------------------------------------


def _is_held(*, every_tag: bool = True, by_readers: bool = True) -> str:
    """The SQL condition that the version `f` is held: a definition needs it, it is tagged or pinned, its job is pinned,
    or an unfinished job reads it. The parameter ``:named`` is from `_named_versions`. The callers of a `keep` add the
    hold of the readers of ``@new``, by deleting nothing after `slowest_reader`."""
    holds = [
        "f.version IN (SELECT value FROM json_each(:named))",
        _IS_MARKED.format("" if every_tag else _IS_NEWEST_OF_TAG),
        _JOB_IS_PINNED,
    ]
    return f"({' OR '.join([*holds, _IS_READ] if by_readers else holds)})"


def _named_versions(run: RunStatement, rules: KeepRules, name: str) -> str:
    """As JSON: the versions that a definition names by their number, and the last one that each definition made."""
    last = [row[0] for number in rules.definitions for row in run(_LAST_OF_DEFINITION, (name, number)).fetchall()]
    return json.dumps([*rules.numbers.get(name, ()), *last])


def slowest_reader(run: RunStatement, rules: KeepRules, name: str) -> tuple[int, str]:
    """The last version of a name that all its readers of ``@new`` have used, and the series that is furthest behind."""
    readers = rules.readers.get(name, ())
    return min(((last_used(run, of, name, rules.former_names), of.key) for of in readers), default=(NO_LIMIT, ""))


def held_versions(run: RunStatement, name: str, first: int, last: int) -> list[int]:
    """The versions in this range that the `keep` of an upload would spare, whatever its number."""
    rules = rules_in_force(run)
    query = (
        "SELECT version FROM files f WHERE name = :name AND version BETWEEN :first AND :last "
        f"AND (version > :used OR {_is_held(every_tag=False)})"
    )
    values = {"name": name, "first": first, "last": last, "used": slowest_reader(run, rules, name)[0]}
    return [version for (version,) in run(query, values | {"named": _named_versions(run, rules, name)}).fetchall()]


def add_holds(run: RunStatement, name: str, version: int, tags: Iterable[str]) -> None:
    for tag in tags:
        run("INSERT OR IGNORE INTO version_holds VALUES (?,?,?)", (name, version, tag))


def change_marks(
    run: RunStatement, name: str, version: int, *, add: Sequence[str] = (), remove: Sequence[str] = ()
) -> None:
    """Adds and removes a user's tags, or the `PIN`. The version may be withdrawn."""
    add_holds(run, name, version, add)
    for tag in remove:
        run("DELETE FROM version_holds WHERE name = ? AND version = ? AND tag = ?", (name, version, tag))
    for table in ("files", "withdrawn_versions") if add or remove else ():
        for (tags,) in run(f"SELECT tags FROM {table} WHERE name = ? AND version = ?", (name, version)).fetchall():
            changed = (tag for tag in dict.fromkeys((*tags.split(), *add)) if tag != PIN and tag not in remove)
            run(f"UPDATE {table} SET tags = ? WHERE name = ? AND version = ?", (" ".join(changed), name, version))


# -- a kind's `keep` ---------------------------------------------------------------------------------------------------


def trim_series(run: RunStatement, kind: str, key: str, delete_records: Callable[[list[int]], None]) -> Trimmed:
    """Deletes some of the surplus of a series, by the stored rules."""
    rules = rules_in_force(run)
    if (keep := rules.keeps.get(kind)) is None:
        return Trimmed(0, {}, [])
    keys = series_of_kind(run, rules, kind).get(key, [])
    of_versions = _delete_surplus(run, surplus(run, rules, keys, keep).versions)
    jobs = [seq for recorded_as in keys for seq in old_jobs(run, recorded_as, keep)]
    return of_versions.plus(delete_jobs(run, jobs, delete_records))


def surplus(run: RunStatement, rules: KeepRules, keys: Sequence[str], keep: int, *, in_full: bool = False) -> Surplus:
    """The versions of one series that are beyond `keep` and not held. `in_full` gives all that this `keep` deletes
    once the present jobs have finished."""
    found = Surplus([], [])
    is_of_series, values = _is_of(keys)
    query = (
        f"SELECT version FROM lineage CROSS JOIN files f USING (name, version) WHERE {is_of_series} AND name = :name "
        f"AND version <= :last AND NOT {_is_held(by_readers=not in_full)} ORDER BY version LIMIT :most"
    )
    for name in names_of(run, keys):
        if edge := edge_of_series(run, keys, name, keep):
            used, _ = slowest_reader(run, rules, name)
            limits = {"name": name, "last": min(edge, used), "most": -1 if in_full else AT_ONCE}
            rows = run(query, values | limits | {"named": _named_versions(run, rules, name)}).fetchall()
            found.versions.extend((name, version) for (version,) in rows)
            if used < edge:
                found.unused.append(name)
    return found


def old_jobs(run: RunStatement, key: str, keep: int, *, spares_makers: bool = True, most: int = AT_ONCE) -> list[int]:
    """The numbers of the jobs of a series that are beyond `keep`. The job that made a version stays with it, because
    users need its record and its logs to judge that version."""
    return [
        seq
        for outcome in (COMPLETED, UNSUCCESSFUL)
        for (edge,) in run(_JOB_BEYOND, (outcome, key, keep)).fetchall()
        for (seq,) in run(_OLD_JOBS, (outcome, key, edge, spares_makers, most)).fetchall()
    ]


def series_of_kind(run: RunStatement, rules: KeepRules, kind: str) -> dict[str, list[str]]:
    """The keys of a kind's series, also of earlier definitions. Each has the keys under which its versions are
    recorded, which differ if the kind was renamed."""
    found = defaultdict(list)
    for name in (kind, *rules.former_names.get(kind, ())):
        for (key,) in run("SELECT key FROM series WHERE kind = ? ORDER BY key", (name,)).fetchall():
            found[kind + key.removeprefix(name)].append(key)
    return found


def names_of(run: RunStatement, keys: Iterable[str]) -> list[str]:
    """The names that these series have published."""
    names = set()
    for key in keys:
        name = ""
        while name := run("SELECT min(name) FROM lineage WHERE series = ? AND name > ?", (key, name)).fetchall()[0][0]:
            names.add(name)
    return sorted(names)


def _is_of(keys: Sequence[str]) -> tuple[str, dict[str, str]]:
    """A condition on ``lineage``, with its parameters. For a single key, SQLite reads the index without sorting."""
    values = {f"key{n}": key for n, key in enumerate(keys)}
    return f"series IN ({', '.join(f':{name}' for name in values)})", values


def edge_of_series(run: RunStatement, keys: Sequence[str], name: str, keep: int) -> int:
    """The newest version that is beyond `keep`, or 0."""
    is_of_series, values = _is_of(keys)
    query = f"SELECT version FROM lineage WHERE {is_of_series} AND name = :name ORDER BY 1 DESC LIMIT 1 OFFSET :keep"
    return next((int(edge) for (edge,) in run(query, values | {"name": name, "keep": keep}).fetchall()), 0)


# -- the `keep` of an upload or a loop ---------------------------------------------------------------------------------


def trim_name(run: RunStatement, name: str, keep: int, *, is_upload: bool) -> None:
    """Deletes the versions of a name that are beyond `keep`, where 0 keeps all. Also notes the `keep`, so that a change
    of the definition can be checked against it."""
    run("DELETE FROM name_keeps WHERE name = ?", (name,))
    if keep:
        run("INSERT INTO name_keeps VALUES (?,?,?)", (name, keep, is_upload))
        _delete_surplus(run, surplus_of_name(run, rules_in_force(run), name, keep, is_upload=is_upload))


def surplus_of_name(
    run: RunStatement, rules: KeepRules, name: str, keep: int, *, is_upload: bool, in_full: bool = False
) -> list[tuple[str, int]]:
    """As `surplus`. A script may give the same tag to every upload, so there a tag holds only its newest version."""
    last = min(edge_of_name(run, name, keep), slowest_reader(run, rules, name)[0])
    is_held = _is_held(every_tag=not is_upload, by_readers=not in_full)
    query = f"SELECT name, version FROM files f WHERE name = :name AND version <= :last AND NOT {is_held} ORDER BY 2"
    return list(run(query, {"name": name, "last": last, "named": _named_versions(run, rules, name)}).fetchall())


def edge_of_name(run: RunStatement, name: str, keep: int) -> int:
    """As `edge_of_series`, among all versions of a name."""
    query = "SELECT version FROM files WHERE name = ? ORDER BY version DESC LIMIT 1 OFFSET ?"
    return next((int(edge) for (edge,) in run(query, (name, keep)).fetchall()), 0)


# -- withdrawn versions ------------------------------------------------------------------------------------------------


def expired(run: RunStatement, now_ms: int) -> list[tuple[str, int]]:
    """Some of the withdrawn versions whose day is over."""
    rules, found = rules_in_force(run), []
    is_over = "withdrawn_ms <= :before"
    query = f"SELECT name, version FROM withdrawn_versions f WHERE name = :name AND {is_over} AND NOT {_is_held()}"
    before = {"before": now_ms - WITHDRAWN_MS}
    for (name,) in run(f"SELECT DISTINCT name FROM withdrawn_versions WHERE {is_over} ORDER BY 1", before).fetchall():
        values = before | {"name": name, "named": json.dumps(rules.numbers.get(name, ()))}
        found += run(f"{query} ORDER BY version LIMIT {AT_ONCE}", values).fetchall()
    return found[:AT_ONCE]


# -- deleting ----------------------------------------------------------------------------------------------------------


def _delete_surplus(run: RunStatement, versions: Sequence[tuple[str, int]]) -> Trimmed:
    """Also notes the newest deleted version of each name, by which `missed_by` recognizes a period that is cut
    short."""
    for newest in dict(versions).items():
        run(_NOTE_TRIMMED, newest)
    return delete_versions(run, versions)


def delete_versions(run: RunStatement, versions: Sequence[tuple[str, int]]) -> Trimmed:
    """Deletes versions, which may be withdrawn ones. SQL triggers delete the rows that belong to each."""
    roots = set[str]()
    for version in versions:
        roots.update(root for (root,) in run(_TIMES, version))  # its job may have been deleted while it was read
        for table in ("files", "withdrawn_versions"):
            rows = run(f"DELETE FROM {table} WHERE name = ? AND version = ? RETURNING root", version).fetchall()
            roots.update(root for (root,) in rows)
    return Trimmed(len(versions), {}, sorted(roots))


def delete_jobs(run: RunStatement, jobs: list[int], delete_records: Callable[[list[int]], None]) -> Trimmed:
    """`delete_records` spares a job that another one awaits."""
    numbers = (json.dumps(jobs),)
    attempts, roots = dict(run(_ATTEMPTS, numbers).fetchall()), {root for (root,) in run(_RESULTS, numbers)}
    delete_records(jobs)
    for spared, _ in run(_ATTEMPTS, numbers).fetchall():
        del attempts[spared]
    return Trimmed(len(attempts), attempts, sorted(roots))


# -- versions that a reader has missed ---------------------------------------------------------------------------------

_MISSED_REPORTED_MS = 86_400_000
_ACCOUNTED_FOR = (
    "SELECT version FROM files WHERE name = ?1 AND version > ?2 UNION "
    "SELECT version FROM dropped_versions WHERE name = ?1 AND version > ?2 ORDER BY 1"
)


def missed_by(run: RunStatement, given: Input, now_ms: int, used: int | None) -> str:
    """The value of `Input.missed` for an input that is chosen now. `used` is None for a new reader of ``@new``."""
    if given["choice"] == choices.NEW and used is not None:
        return shortened(choices.ranges_text(deleted_after(run, given["name"], used)))
    if (age_ms := choices.window_ms(given["choice"])) is not None:
        query = "SELECT version FROM trimmed_names WHERE name = ? AND at_ms >= ?"
        return next((str(version) for (version,) in run(query, (given["name"], now_ms - age_ms)).fetchall()), "")
    return ""


def deleted_after(run: RunStatement, name: str, used: int) -> list[choices.Range]:
    """The versions after `used` that are gone, although no user has dropped or withdrawn them."""
    numbers = [version for (version,) in run(_ACCOUNTED_FOR, (name, used)).fetchall()]
    return choices.missing([(used + 1, numbers[-1])], numbers) if numbers else []


def warnings_about_missed(inputs: Iterable[Input]) -> list[job_warnings.JobWarning]:
    return [
        job_warnings.VERSIONS_MISSED(_missed_in_words(given), name=given["name"])
        for given in inputs
        if "missed" in given
    ]


def note_missed(run: RunStatement, kind: str, given: Input, now_ms: int) -> None:
    run("DELETE FROM missed_versions WHERE at_ms < ?", (now_ms - _MISSED_REPORTED_MS,))
    run(
        "INSERT OR REPLACE INTO missed_versions VALUES (?,?,?,?)",
        (kind, given["name"], _missed_in_words(given), now_ms),
    )


def recently_missed(run: RunStatement, now_ms: int) -> list[tuple[str, str]]:
    """Each kind whose recurring jobs have missed versions lately, with what they missed."""
    query = "SELECT kind, text FROM missed_versions WHERE at_ms BETWEEN ?1 - ?2 AND ?1 + ?2 ORDER BY kind, name"
    return list(run(query, (now_ms, _MISSED_REPORTED_MS)).fetchall())


def _missed_in_words(given: Input) -> str:
    name, window = given["name"], f"{given['name']}@{given['choice']}"
    if given["choice"] == choices.NEW:
        return f"{window} lacks {name}@{given['missed']}, which `keep` has deleted"
    return f"{window} is cut short, because `keep` has deleted versions of that period, up to {name}@{given['missed']}"
