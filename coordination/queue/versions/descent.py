"""Records what each version and each job descends from, so that a roll-back can find all that it must take back.

The record is the highest version of each name among the ancestors. It is inherited through inputs, through `from` and
between the components of a job, so it stays complete when `keep` deletes the versions in between. One number is
enough, because a roll-back withdraws all versions of its name after some point.

Such a point is a *cut*. A roll-back immediately withdraws the versions beyond it. Jobs are checked only when they
publish, because a finished job may be retried or be the source of a later one: a job is *beyond* a cut that was made
after it got its files, if it descends from a later version of that name.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from coordination.jobs.records import Input
from coordination.jobs.values import choices
from coordination.queue.rows import RunStatement
from coordination.queue.specs import StoredSpec

NO_CUT = 1 << 62
_OF_VERSIONS = (
    "SELECT a.key, max(a.value) FROM version_facts f, json_each(f.ancestors) a "
    "WHERE f.name = ? AND f.version BETWEEN ? AND ? GROUP BY a.key"
)
_FIRST_CUT = "SELECT min(cut) FROM withdrawn_versions WHERE name = ? AND version BETWEEN ? AND ?"
# A member has the files of its array, and an array passes on those of all its members.
_OF_JOBS = (
    "SELECT ancestors, known_cuts FROM job_descent WHERE seq IN "
    "(SELECT seq FROM jobs WHERE id = ?1 UNION ALL SELECT seq FROM arrays WHERE id = ?2) UNION ALL "
    "SELECT ancestors, known_cuts FROM arrays a JOIN job_descent d ON d.seq > a.seq AND d.seq <= a.seq + a.size "
    "WHERE a.id = ?1"
)
_STORE = (
    "INSERT INTO job_descent (seq, ancestors, known_cuts, inputs) VALUES (?1, ?2, ?3, ?4) "
    "ON CONFLICT DO UPDATE SET ancestors = ?2, known_cuts = ?3, inputs = coalesce(nullif(?4, ''), inputs)"
)


class Descent(NamedTuple):
    highest: Mapping[str, int] = {}  # by name
    known_cuts: int = NO_CUT  # the cuts up to this number came before these files were chosen


class Cut(NamedTuple):
    n: int
    name: str
    last: int  # the last version that it leaves
    highest: int = NO_CUT  # lower only if it takes a restored line again, beside which the name has continued

    def takes(self, ancestors: Mapping[str, int]) -> bool:
        return self.last < ancestors.get(self.name, 0) <= self.highest


def cuts_after(run: RunStatement, n: int) -> list[Cut]:
    return [Cut(*row) for row in run("SELECT n, name, last, highest FROM cuts WHERE n > ? ORDER BY n", (n,)).fetchall()]


def add_cut(run: RunStatement, cut: Cut) -> int:
    """Returns its number."""
    return int(run("INSERT INTO cuts (name, last, highest) VALUES (?,?,?) RETURNING n", cut[1:]).fetchall()[0][0])


def first_cut(run: RunStatement, descent: Descent) -> Cut | None:
    """The first cut that these files are beyond."""
    return next((cut for cut in cuts_after(run, descent.known_cuts) if cut.takes(descent.highest)), None)


def merged(run: RunStatement, parts: Iterable[Descent]) -> Descent:
    """The descent of files that are made from all of these now. They are beyond each cut that a part is beyond."""
    highest: dict[str, int] = {}
    ((known_cuts,),) = run("SELECT coalesce(max(n), 0) FROM cuts", ()).fetchall()
    for part in parts:
        highest |= {name: version for name, version in part.highest.items() if version > highest.get(name, 0)}
        if part.known_cuts < known_cuts and (cut := first_cut(run, part)):
            known_cuts = min(known_cuts, cut.n - 1)
    return Descent(dict(sorted(highest.items())), known_cuts)


def of_versions(run: RunStatement, name: str, ranges: Iterable[choices.Range]) -> Descent:
    """Includes these versions themselves. One of them may have been withdrawn since the leader looked it up."""
    highest: dict[str, int] = {}
    known_cuts = NO_CUT
    for first, last in ranges:
        for ancestor, version in (*run(_OF_VERSIONS, (name, first, last)).fetchall(), (name, last)):
            highest[ancestor] = max(version, highest.get(ancestor, 0))
        ((cut,),) = run(_FIRST_CUT, (name, first, last)).fetchall()
        known_cuts = min(known_cuts, NO_CUT if cut is None else cut - 1)
    return Descent(highest, known_cuts)


def of_job(run: RunStatement, seq: int) -> Descent:
    """Includes the versions that the job has published, which stand for its outputs."""
    rows = run("SELECT ancestors, known_cuts FROM job_descent WHERE seq = ?", (seq,)).fetchall()
    return Descent(json.loads(rows[0][0]), rows[0][1]) if rows else Descent()


def of_jobs(run: RunStatement, id: str) -> list[Descent]:
    """The parts of the descent of a job, an array or a member."""
    rows = dict.fromkeys(run(_OF_JOBS, (id, id.partition(".")[0])).fetchall())
    return [Descent(json.loads(ancestors), known_cuts) for ancestors, known_cuts in rows]


def note_job(run: RunStatement, seq: int, spec: StoredSpec) -> None:
    """Adds the files that job or array number `seq` has got so far: at its submission, when its sources have finished,
    and at its claim. Its versions exist at those times, and may be gone by the time that another job inherits them."""
    if parts := parts_of(run, spec):
        named = (given for given in spec.get("inputs", {}).values() if given.get("version") and "choice" not in given)
        _store(run, seq, parts, "".join(f" {given['name']}@{given['version']} " for given in named))


def parts_of(run: RunStatement, spec: StoredSpec) -> list[Descent]:
    """The descent of each input and source that a spec has got."""
    named = [given for given in spec.get("inputs", {}).values() if given.get("version")]
    sources = [source.get("member", source["job"]) for source in spec.get("from", {}).values() if "trees" in source]
    sources += spec["component"]["ids"].values() if "component" in spec else ()
    parts = [of_versions(run, given["name"], ranges_of(given)) for given in named]
    return parts + [part for id in sources for part in of_jobs(run, id)]


def ranges_of(given: Input) -> list[choices.Range]:
    """The versions that a named input has got."""
    return choices.ranges_of(given["versions"]) if "versions" in given else [(given["version"], given["version"])]


def _store(run: RunStatement, seq: int, parts: list[Descent], pinned: str = "") -> None:
    descent = merged(run, [of_job(run, seq), *parts])
    run(_STORE, (seq, json.dumps(descent.highest), descent.known_cuts, pinned))


def note_publication(run: RunStatement, seq: int, name: str, version: int) -> None:
    _store(run, seq, [Descent({name: version})])
    published = json.dumps(publications(run, seq) | {name: version})
    run("UPDATE job_descent SET published = ? WHERE seq = ?", (published, seq))


def publications(run: RunStatement, seq: int) -> dict[str, int]:
    """The version that the outputs of a job have become, by name."""
    rows = run("SELECT published FROM job_descent WHERE seq = ?", (seq,)).fetchall()
    return json.loads(rows[0][0]) if rows else {}
