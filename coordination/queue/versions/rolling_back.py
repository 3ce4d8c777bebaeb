"""Takes versions away at a user's request: by a roll-back, which can be undone, or by a drop, which cannot.

The invariant: after a roll-back, nothing that descends from a withdrawn version is chosen again, unless it belongs to
another user. One entry withdraws the versions, cancels their readers and rewinds the readers of ``@new``
(`rewinding`), so a trainer cannot outrun it. `descent` keeps the jobs that it may not cancel from publishing.

A withdrawn version moves to a table of its own, which no input, trigger or `keep` reads. Rolling back to such a version
moves the cuts that took it just far enough to leave it. That restores its ancestors, and whatever else only they took.
Undoing such a restoration cuts the restored line off again.
"""

# ruff: noqa: S608 - the statements are built from constants

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, NamedTuple

from typing_extensions import TypedDict

from coordination.errors import Refused
from coordination.jobs.series import MARK
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices
from coordination.queue import commands as c
from coordination.queue import specs
from coordination.queue.rows import RunStatement
from coordination.queue.tables import lineage
from coordination.queue.tables.files import FileTable, Version
from coordination.queue.versions import descent, keep_rules, series, serving
from coordination.queue.versions.choosing import shortened
from coordination.queue.versions.descent import Cut
from coordination.queue.versions.keeping import PIN
from coordination.queue.versions.rewinding import Rewind, Rewinding, VersionId, by_name, numbers_of, series_of
from coordination.responses import says
from coordination.wording import few

MOST_LISTED_JOBS = 1_000
_COLUMNS = ", ".join(Version._fields)
_ANCESTORS = "coalesce((SELECT ancestors FROM version_facts a WHERE a.name = f.name AND a.version = f.version), '{}')"
_BEYOND = (
    f"SELECT name, version, {_ANCESTORS} FROM files f WHERE name = :name AND version > :last AND version <= :highest "
    "UNION SELECT name, version, ancestors FROM version_facts CROSS JOIN files USING (name, version) "
    "WHERE ancestors ->> :path > :last AND ancestors ->> :path <= :highest AND name <> :name"
)
_READS_LATER = "ancestors ->> :path > :highest AND coalesce(ancestors ->> :own_path, 0) <= :last"
_LATER_READERS = (
    f"SELECT 1 FROM version_facts CROSS JOIN files USING (name, version) WHERE {_READS_LATER} "
    "AND NOT (name = :name AND version > :last) UNION ALL "
    f"SELECT 1 FROM job_descent WHERE known_cuts >= :n AND {_READS_LATER} LIMIT 1"
)
_CHILDREN = "SELECT name, version FROM version_facts CROSS JOIN files USING (name, version) WHERE ancestors ->> ? = ?"
_SPEC = "CAST(j.spec AS TEXT)"
_UNFINISHED_JOBS = (
    f"SELECT j.seq, j.id, j.grp, coalesce({_SPEC} ->> 'user', ''), coalesce({_SPEC} ->> 'recurring', 0) FROM jobs j "
    "WHERE j.state IN ('waiting', 'pending', 'claimed', 'running')"
)
_IS_BEYOND = "(SELECT ancestors ->> ? FROM job_descent d WHERE d.seq = j.seq) BETWEEN ? AND ?"
# The table ``streaks`` has the digest of each kind that is in force.
_PUBLISHES_WITH_OLD_CODE = (
    "j.seq IN (SELECT seq FROM tracked_jobs WHERE outcome = '' AND series <> '') "
    f"AND {_SPEC} ->> 'publish' IN (SELECT value FROM json_each(?)) AND {_SPEC} ->> '$.{MARK}.definition' <> "
    "coalesce((SELECT digest FROM streaks WHERE type = 'kind' AND name = j.kind), '')"
)
_PINNED = f"SELECT version FROM version_holds WHERE name = ? AND tag = '{PIN}' AND version BETWEEN ? AND ? ORDER BY 1"
# Its @new was chosen while one of these versions was withdrawn, so its completion would skip that version.
_PASSES_OVER = (
    "j.seq IN (SELECT seq FROM tracked_jobs WHERE outcome = '' AND series <> '') "
    f"AND EXISTS (SELECT 1 FROM json_each({_SPEC}, '$.inputs') i, json_each(?) v "
    f"WHERE i.value ->> 'choice' = '{choices.NEW}' AND i.value ->> 'name' = v.value ->> 0 "
    "AND v.value ->> 1 < i.value ->> 'version' "
    f"""AND v.value ->> 1 > {_SPEC} ->> ('$.{MARK}.uses."' || (v.value ->> 0) || '"[0]'))"""
)
_NOTE_DROPPED = "INSERT OR REPLACE INTO dropped_versions (name, version, content) VALUES (?,?,?)"
ALLOW_EMPTY = "to start it from nothing, add --allow-empty, or allow_empty=1 to the query"


class RollBackPlan(TypedDict):
    """What a roll-back does. Each list of versions has an entry for each name, such as `games@51-60`."""

    name: str
    version: int
    withdrawn: list[str]
    restored: Annotated[list[str], says("versions that an earlier roll-back had withdrawn")]
    emptied: Annotated[list[str], says("names that have no version left until a job or a user adds one")]
    cancelled: Annotated[list[str], says("ids of the first thousand jobs that it cancels")]
    cancelled_count: int
    restarted: Annotated[list[str], says("ids of the services that restart, because they have a withdrawn version")]
    rewound: list[Rewind]
    surviving_sources: Annotated[
        list[str], says("versions that went into the withdrawn ones, and not into the target; they may be the cause")
    ]
    versions_of_others: Annotated[list[str], says("descendants that stay, because the caller may not change them")]
    jobs_of_others: Annotated[list[str], says("readers that keep running, but publish nothing; the first thousand")]


class Reader(NamedTuple):
    """An unfinished job or array."""

    seq: int
    id: str
    group: str
    user: str
    is_recurring: bool


class RollBack:
    """Decides a roll-back without changing anything, so a dry run can use it too. Raises Refused."""

    def __init__(self, run: RunStatement, command: c.RollBack) -> None:
        self._run, self._command, self._files = run, command, FileTable(run)
        self._rules = keep_rules.stored(run) or keep_rules.NONE
        name, version = command.name, command.version
        self._check_target()
        self._target = descent.of_versions(run, name, [(version, version)])
        self._opened = self._cuts_to_open()
        self._cuts = [Cut(0, name, version), *self._cuts_to_repeat()]
        self._beyond = {
            (of, number): json.loads(ancestors)
            for cut in self._cuts
            for of, number, ancestors in run(_BEYOND, cut._asdict() | {"path": _path(cut.name)}).fetchall()
        }
        self._restored = self._restoration() if self._opened else {}
        self._may_change = {of: self._refusal(of) is None for of, _ in (*self._beyond, *self._restored)}
        self._withdrawn = sorted(found for found in self._beyond if self._may_change[found[0]])
        self._restored = {found: cut for found, cut in self._restored.items() if self._may_change[found[0]]}
        self._emptied = self._emptied_names()
        self._services = serving.unfinished(run)
        readers = self._readers()
        self.cancelled = [job for job in readers if not command.only_own or job.user == command.user]
        self._spared = [job.id for job in readers if command.only_own and job.user != command.user]
        self._spoiled = set[int]()
        for seq, id, spec in self._reached_learners():
            if not command.only_own or spec.get("user") == command.user:
                self._spoiled.add(seq)
            elif id not in self._spared:
                self._spared.append(id)
        withdrawn = {found: self._beyond[found] for found in self._withdrawn}
        self._rewinding = Rewinding(run, self._rules, (name, version), withdrawn, self._restored)

    def _refusal(self, name: str) -> Refused | None:
        return self._files.refusal(name, self._command.user, only_own=self._command.only_own)

    def _check_target(self) -> None:
        name, version = self._command.name, self._command.version
        if not self._files.exists(name):
            raise Refused(404, f"there are no files {name!r}", field="name")
        if refused := self._refusal(name):
            raise refused
        if not self._files.has(name, version):
            present = shortened(choices.ranges_text(choices.as_ranges(numbers_of(self._run, name)))) or "none"
            raise Refused(404, f"{name} has no version {version}; those that exist are {present}", field="version")

    def _cuts_to_open(self) -> list[Cut]:
        """The parts of cuts that must go to leave a withdrawn target and its ancestors."""
        highest, opened = self._target.highest, []
        for cut in descent.cuts_after(self._run, self._target.known_cuts):
            if highest.get(cut.name, 0) > cut.last:
                opened.append(cut._replace(highest=min(highest[cut.name], cut.highest)))
                if refused := self._refusal(cut.name):
                    problem = f"it descends from the withdrawn {cut.name}@{highest[cut.name]}"
                    raise Refused(403, f"{problem}, and {refused}", field="version")
        return opened

    def _cuts_to_repeat(self) -> Iterator[Cut]:
        """If the target was withdrawn by a restoration, this undoes it, and so takes back the line that it restored."""
        for opened in self._opened:
            ((ranges,),) = self._run("SELECT reopened FROM cuts WHERE n = ?", (opened.n,)).fetchall()
            cuts = (Cut(0, *range_of_name) for range_of_name in json.loads(ranges))
            for cut in cuts:
                if not (
                    self._may_be_ancestor(cut, opened) or self._refusal(cut.name) or self._may_be_mixed(cut, opened)
                ):
                    yield cut

    def _may_be_ancestor(self, line: Cut, restoration: Cut) -> bool:
        """Whether the target may descend from a restored line. If the line was cut only after the target had been
        withdrawn, the target's highest ancestor may hide it."""
        earlier = (cut for cut in self._opened if cut.n < restoration.n and cut.name == line.name)
        return line.takes(self._target.highest) or any(cut.last == line.highest for cut in earlier)

    def _may_be_mixed(self, line: Cut, restoration: Cut) -> bool:
        """Whether a surviving version or job may have read a restored line together with later versions of its name.
        Only its highest ancestor is recorded, so the line must then stay."""
        values = {"path": _path(line.name), "highest": line.highest, "n": restoration.n}
        values |= {"own_path": _path(self._command.name), "name": self._command.name, "last": self._command.version}
        return bool(self._run(_LATER_READERS, values).fetchall())

    def _restoration(self) -> dict[VersionId, int]:
        """The withdrawn versions that no cut takes any more, each with the cut that had withdrawn it."""
        moved = {cut.n: cut.highest for cut in self._opened}
        cuts = [cut._replace(last=moved.get(cut.n, cut.last)) for cut in descent.cuts_after(self._run, 0)]
        restored = {}
        query = f"SELECT name, version, cut, {_ANCESTORS} FROM withdrawn_versions f ORDER BY 1, 2"
        for name, version, n, ancestors in self._run(query, ()).fetchall():
            highest = json.loads(ancestors) | {name: version}
            if not any(cut.takes(highest) for cut in (*self._cuts, *cuts[n - 1 :])):
                restored[name, version] = n
        return restored

    def _emptied_names(self) -> list[str]:
        restored = by_name(self._restored)
        lost = by_name(self._withdrawn)
        emptied = [name for name in lost if name not in restored and numbers_of(self._run, name) == lost[name]]
        if (continued := [name for name in emptied if name in self._rules.continued]) and not self._command.may_empty:
            problem = f"that would withdraw every version of {few(continued)}, from which a trainer continues"
            raise Refused(409, f"{problem}; {ALLOW_EMPTY}", field="version")
        return emptied

    def _readers(self) -> list[Reader]:
        """The newest first, so that none is cancelled merely as the dependent of another. They include the populator's
        jobs that would publish a withdrawn name with replaced code, which may be the code that spoiled it. An iteration
        of a loop is repeated as a whole, so all its jobs go with one."""
        names = (json.dumps(list(by_name(self._withdrawn))),)
        found = {*self._jobs(_PUBLISHES_WITH_OLD_CODE, names)}
        found.update(self._jobs(_PASSES_OVER, (json.dumps(list(self._restored)),)) if self._restored else ())
        for cut in self._cuts:
            found.update(self._jobs_and_arrays(_IS_BEYOND, (_path(cut.name), cut.last + 1, cut.highest)))
        for group in {job.group for job in found if job.is_recurring and job.group.startswith(name_of(""))}:
            found.update(job for job in self._jobs_and_arrays("grp = ?", (group,)) if job.is_recurring)
        arrays = {job.id for job in found}
        found = {job for job in found if job.id.rpartition(".")[0] not in arrays}
        renewable = {seq for seq, _, spec in self._services if self._is_renewable(spec)}
        return sorted((job for job in found if job.seq not in renewable), reverse=True)

    def _reached_learners(self) -> Iterator[tuple[int, str, specs.StoredSpec]]:
        """The services that have followed or published something that this roll-back takes."""
        for seq, id, spec in self._services:
            if serving.is_reached(self._run, seq, spec, self._cuts):
                yield seq, id, spec

    def _is_renewable(self, service: specs.StoredSpec) -> bool:
        """Whether a restart leaves a service with nothing that descends from a withdrawn version, but its own files."""
        lasting = descent.parts_of(self._run, service | {"inputs": serving.unchosen_inputs(service)})
        return not any(cut.takes(part.highest) for part in lasting for cut in self._cuts)

    def _restarted(self) -> list[str]:
        """See `coordination.leader.auto_submit.service_updates`."""
        withdrawn, cancelled = by_name(self._withdrawn), {job.seq for job in self.cancelled}
        found = []
        for seq, id, spec in self._services:
            read = [(given["name"], *span) for given in serving.fixed_inputs(spec) for span in descent.ranges_of(given)]
            has_withdrawn = any(first <= n <= last for name, first, last in read for n in withdrawn.get(name, ()))
            if (has_withdrawn or seq in self._spoiled) and seq not in cancelled and serving.STANDS_IN_FOR not in spec:
                found.append(id)
        return found

    def _jobs(self, condition: str, values: Sequence[object]) -> list[Reader]:
        return [Reader(*row) for row in self._run(f"{_UNFINISHED_JOBS} AND {condition}", values).fetchall()]

    def _jobs_and_arrays(self, condition: str, values: Sequence[object]) -> Iterator[Reader]:
        yield from self._jobs(condition, values)
        query = f"SELECT seq, id, grp, template FROM arrays j WHERE finished_ms IS NULL AND {condition}"
        for seq, id, group, template in self._run(query, values).fetchall():
            spec = specs.of_template(template)
            yield Reader(seq, id, group, spec.get("user") or "", bool(spec.get("recurring")))

    # -- the outcome ---------------------------------------------------------------------------------------------------

    def _surviving_sources(self) -> list[VersionId]:
        highest = descent.merged(self._run, (descent.Descent(self._beyond[found]) for found in self._withdrawn)).highest
        sources = (
            (name, version)
            for name, last in highest.items()
            for version in numbers_of(self._run, name, self._target.highest.get(name, 0), last)
        )
        return [found for found in sources if found not in self._beyond]

    def plan(self) -> RollBackPlan:
        return {
            "name": self._command.name,
            "version": self._command.version,
            "withdrawn": _in_words(self._withdrawn),
            "restored": _in_words(self._restored),
            "emptied": self._emptied,
            "cancelled": [job.id for job in self.cancelled[:MOST_LISTED_JOBS]],
            "cancelled_count": len(self.cancelled),
            "restarted": self._restarted(),
            "rewound": list(self._rewinding.rewinds()),
            "surviving_sources": _in_words(self._surviving_sources()),
            "versions_of_others": _in_words(self._beyond.keys() - self._withdrawn),
            "jobs_of_others": self._spared[:MOST_LISTED_JOBS],
        }

    def carry_out(self, files: FileTable, now_ms: int) -> None:
        """The caller cancels the jobs."""
        run = self._run
        positions = self._rewinding.carry_out()
        n, *_ = [descent.add_cut(run, cut) for cut in self._cuts]
        reopened = json.dumps([cut[1:] for cut in self._opened])
        run("UPDATE cuts SET positions = ?, reopened = ? WHERE n = ?", (json.dumps(positions), reopened, n))
        for cut in self._opened:
            run("UPDATE cuts SET last = ? WHERE n = ?", (cut.highest, cut.n))
        for found in self._withdrawn:
            _withdraw(run, found, series_of(run, found, "lineage"), n, now_ms)
        for found in self._restored:
            _restore(run, files, found)
        serving.mark_spoiled(run, self._cuts, self._command.user if self._command.only_own else None)


def _withdraw(run: RunStatement, version: VersionId, key: str, cut: int, now_ms: int) -> None:
    """Its number counts as dropped, so that it is never given again. Its content does not, because a repeated
    training may rightly give the same."""
    is_version = "WHERE name = ? AND version = ?"
    run(
        f"INSERT INTO withdrawn_versions SELECT {_COLUMNS}, ?, ?, ? FROM files {is_version}",
        (key, cut, now_ms, *version),
    )
    run(f"DELETE FROM files {is_version}", version)
    run(f"UPDATE lineage SET series = '' {is_version}", version)
    run(_NOTE_DROPPED, (*version, ""))


def _restore(run: RunStatement, files: FileTable, version: VersionId) -> None:
    is_version = "WHERE name = ? AND version = ?"
    ((*row, key),) = run(f"SELECT {_COLUMNS}, series FROM withdrawn_versions {is_version}", version).fetchall()
    files.insert(Version(*row))
    run(f"UPDATE lineage SET series = ? {is_version}", (key, *version))
    for table in ("withdrawn_versions", "dropped_versions"):
        run(f"DELETE FROM {table} {is_version}", version)


# -- drops -------------------------------------------------------------------------------------------------------------


def drop(run: RunStatement, files: FileTable, command: c.DropFiles) -> int | Refused:
    """Returns the number of dropped versions. Dropping the newest version takes it back, so the jobs that read it
    publish nothing. Dropping an older one, or a whole name, only frees space."""
    name, version = command.name, command.version
    newest = files.newest(name).version
    has_earlier = bool(run("SELECT 1 FROM files WHERE name = ? AND version < ? LIMIT 1", (name, version)).fetchall())
    is_live = bool(run("SELECT 1 FROM files WHERE name = ? AND version = ?", (name, version)).fetchall())
    if command.by_hand and not files.refusal(name, command.user, only_own=command.only_own):
        for (pinned,) in run(_PINNED, (name, version, version or series.NO_LIMIT)).fetchall():
            remedy = f"to remove the pin: p2pctl files keep {name}@{pinned} --undo"
            return Refused(409, f"{name}@{pinned} is pinned; {remedy}", field="name")
        is_oldest_of_several = not has_earlier and version < newest
        if is_live and not (command.alone or is_oldest_of_several) and (refused := _about_descendants(run, command)):
            return refused
        empties = newest > 0 and version in (0, newest) and not has_earlier
        if empties and not command.may_empty and name in (keep_rules.stored(run) or keep_rules.NONE).continued:
            return Refused(409, f"that would empty {name}, from which a trainer continues; {ALLOW_EMPTY}", field="name")
    dropped = files.drop(command)
    if command.by_hand and not isinstance(dropped, Refused) and version == newest > 0 and not command.alone:
        descent.add_cut(run, cut := Cut(0, name, version - 1))
        serving.mark_spoiled(run, [cut], command.user if command.only_own else None)
    return dropped


def descendants(run: RunStatement, name: str, version: int) -> list[str]:
    """The versions that have read this one, and those that descend from it and from no later one."""
    return _in_words({*lineage.readers_of(run, name, version), *run(_CHILDREN, (_path(name), version)).fetchall()})


def _about_descendants(run: RunStatement, command: c.DropFiles) -> Refused | None:
    name, version = command.name, command.version
    if not (found := descendants(run, name, version)):
        return None
    ((earlier,),) = run("SELECT max(version) FROM files WHERE name = ? AND version < ?", (name, version)).fetchall()
    remedy = (
        f"p2pctl files rollback {name}@{earlier} withdraws all descendants"
        if earlier
        else "rollback needs an earlier one"
    )
    alone = "to drop only this version, add --alone, or alone=1 to the query"
    return Refused(409, f"{few(found)} came from {name}@{version}; {remedy}; {alone}", field="version")


def _path(name: str) -> str:
    """Of a name in the JSON of ancestors."""
    return f'$."{name}"'


def _in_words(versions: Iterable[VersionId]) -> list[str]:
    """Such as ``["best@4-6", "games@51-60+62"]``."""
    return [f"{name}@{choices.ranges_text(choices.as_ranges(of))}" for name, of in by_name(versions).items()]
