"""Takes versions away at a user's request: by a roll-back, which can be undone, or by a drop, which cannot.

The invariant: after a roll-back, nothing that descends from a withdrawn version is chosen again, unless it belongs to
another user. A bad model spreads through the games that it played and the models that learned from those, so taking
back one name would not be enough. A single entry does all the work, so that a trainer cannot outrun it.

`RollBack` first decides, without changing anything:

1. It makes a *cut*, which is the point after which the name's versions are withdrawn (`descent`). It finds the versions
   of all names that descend from a version beyond the cut.
2. It finds the unfinished jobs that have read one of them. The state machine cancels those, and services restart
   instead. A job that the caller may not cancel keeps running, but the cut keeps it from publishing (`making`).
3. `_Rewinding` moves each reader of ``@new`` to the last version that its surviving publications have read. A trainer
   thus learns again from the batches that went into its withdrawn models. Every version that a reader will never get is
   reported.

`RollBack.plan` describes that, also for a dry run, and `RollBack.carry_out` writes it. A withdrawn version moves to a
table of its own, which no input, trigger or `keep` reads. `keeping` deletes it after a day, unless it is held.

Rolling back to a withdrawn version is a *restoration*. It moves the cuts that took that version just far enough to
leave it. That restores its ancestors, and whatever else only those cuts took. Undoing a restoration cuts the restored
line off again.

`drop` deletes versions immediately, and leaves their descendants alone.
"""

# ruff: noqa: S608 - the statements are built from constants

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Annotated, NamedTuple, TypeVar

from typing_extensions import TypedDict

from coordination.errors import Refused
from coordination.jobs.series import MARK, JobSeries
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices
from coordination.queue import commands as c
from coordination.queue import specs
from coordination.queue.rows import RunStatement
from coordination.queue.tables import lineage
from coordination.queue.tables.files import FileTable, Version
from coordination.queue.versions import descent, keeping, series, serving
from coordination.queue.versions.choosing import shortened
from coordination.queue.versions.descent import Cut
from coordination.queue.versions.keeping import PIN, KeepRules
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
_NOTES = "(SELECT body FROM job_notes WHERE seq = j.seq)"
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
    f"""AND v.value ->> 1 > {_NOTES} ->> ('$.uses."' || (v.value ->> 0) || '"[0]'))"""
)
_NOTE_DROPPED = "INSERT OR REPLACE INTO dropped_versions (name, version, content) VALUES (?,?,?)"
ALLOW_EMPTY = "to start it from nothing, add --allow-empty, or allow_empty=1 to the query"

_HAS_READ_NEW = (
    "SELECT 1 FROM tracked_jobs t CROSS JOIN jobs j USING (seq), json_each(CAST(j.spec AS TEXT), '$.inputs') i "
    f"WHERE t.outcome = '{series.COMPLETED}' AND t.series = :key "
    f"AND i.value ->> 'choice' = '{choices.NEW}' AND i.value ->> 'name' = :name "
    f"""AND {_NOTES} ->> ('$.uses."' || :name || '"[1]') >= :used LIMIT 1"""
)


T = TypeVar("T")
VersionId = tuple[str, int]


class Rewind(TypedDict):
    """A reader of `@new` whose position has changed."""

    series: str
    name: str
    used: Annotated[int, says("the last version that now counts as used")]
    missing: Annotated[str, says("versions that it will not get, such as `3-7+9`; empty: none")]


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


class _Reader(NamedTuple):
    """An unfinished job or array."""

    seq: int
    id: str
    group: str
    user: str
    is_recurring: bool


# -- roll-backs --------------------------------------------------------------------------------------------------------


class RollBack:
    """Decides a roll-back without changing anything, so a dry run can use it too. Raises Refused."""

    def __init__(self, run: RunStatement, command: c.RollBack) -> None:
        self._run, self._command, self._files = run, command, FileTable(run)
        self._rules = keeping.rules_in_force(run)
        name, version = command.name, command.version
        self._check_target()

        # The versions to withdraw and to restore.
        self._target = descent.of_versions(run, name, [(version, version)])
        self._opened = self._cuts_to_open()
        self._cuts = [Cut(0, name, version), *self._cuts_to_repeat()]
        self._beyond = {
            (of, number): json.loads(ancestors)
            for cut in self._cuts
            for of, number, ancestors in run(_BEYOND, cut._asdict() | {"path": _json_path(cut.name)}).fetchall()
        }
        self._restored = self._restoration() if self._opened else {}
        self._may_change = {of: self._refusal(of) is None for of, _ in (*self._beyond, *self._restored)}
        self._withdrawn = sorted(found for found in self._beyond if self._may_change[found[0]])
        self._restored = {found: cut for found, cut in self._restored.items() if self._may_change[found[0]]}
        self._emptied = self._emptied_names()

        # The jobs to cancel, and the services that must start without their own files.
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

        # The new positions of the readers of @new.
        withdrawn = {found: self._beyond[found] for found in self._withdrawn}
        self._rewinding = _Rewinding(run, self._rules, (name, version), withdrawn, self._restored)

    def _refusal(self, name: str) -> Refused | None:
        return self._files.refusal(name, self._command.user, only_own=self._command.only_own)

    def _check_target(self) -> None:
        name, version = self._command.name, self._command.version
        if not self._files.exists(name):
            raise Refused(404, f"there are no files {name!r}", field="name")
        if refused := self._refusal(name):
            raise refused
        if not self._files.has(name, version):
            present = shortened(choices.ranges_text(choices.as_ranges(_numbers_of(self._run, name)))) or "none"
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
        values = {"path": _json_path(line.name), "highest": line.highest, "n": restoration.n}
        values |= {
            "own_path": _json_path(self._command.name),
            "name": self._command.name,
            "last": self._command.version,
        }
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
        restored = _by_name(self._restored)
        lost = _by_name(self._withdrawn)
        emptied = [name for name in lost if name not in restored and _numbers_of(self._run, name) == lost[name]]
        if (continued := [name for name in emptied if name in self._rules.continued]) and not self._command.may_empty:
            problem = f"that would withdraw every version of {few(continued)}, from which a trainer continues"
            raise Refused(409, f"{problem}; {ALLOW_EMPTY}", field="version")
        return emptied

    def _readers(self) -> list[_Reader]:
        """The jobs to cancel. The newest comes first, so that none is cancelled merely as the dependent of another.

        They include the populator's jobs that would publish a withdrawn name with replaced code, which may be the code
        that spoiled it. An iteration of a loop is repeated as a whole, so all its jobs are cancelled with any one."""
        names = (json.dumps(list(_by_name(self._withdrawn))),)
        found = {*self._jobs(_PUBLISHES_WITH_OLD_CODE, names)}
        found.update(self._jobs(_PASSES_OVER, (json.dumps(list(self._restored)),)) if self._restored else ())
        for cut in self._cuts:
            found.update(self._jobs_and_arrays(_IS_BEYOND, (_json_path(cut.name), cut.last + 1, cut.highest)))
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
        """The ids of the services that `coordination.leader.auto_submit.service_updates` will restart."""
        withdrawn, cancelled = _by_name(self._withdrawn), {job.seq for job in self.cancelled}
        found = []
        for seq, id, spec in self._services:
            read = [(given["name"], *span) for given in serving.fixed_inputs(spec) for span in descent.ranges_of(given)]
            has_withdrawn = any(first <= n <= last for name, first, last in read for n in withdrawn.get(name, ()))
            if (has_withdrawn or seq in self._spoiled) and seq not in cancelled and serving.STANDS_IN_FOR not in spec:
                found.append(id)
        return found

    def _jobs(self, condition: str, values: Sequence[object]) -> list[_Reader]:
        return [_Reader(*row) for row in self._run(f"{_UNFINISHED_JOBS} AND {condition}", values).fetchall()]

    def _jobs_and_arrays(self, condition: str, values: Sequence[object]) -> Iterator[_Reader]:
        yield from self._jobs(condition, values)
        query = f"SELECT seq, id, grp, template FROM arrays j WHERE finished_ms IS NULL AND {condition}"
        for seq, id, group, template in self._run(query, values).fetchall():
            spec = specs.of_template(template)
            yield _Reader(seq, id, group, spec.get("user") or "", bool(spec.get("recurring")))

    # -- the outcome ---------------------------------------------------------------------------------------------------

    def _surviving_sources(self) -> list[VersionId]:
        highest = descent.merged(self._run, (descent.Descent(self._beyond[found]) for found in self._withdrawn)).highest
        sources = (
            (name, version)
            for name, last in highest.items()
            for version in _numbers_of(self._run, name, self._target.highest.get(name, 0), last)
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
        """Writes the decision. The caller cancels the jobs in `cancelled`."""
        run = self._run
        positions = self._rewinding.carry_out()
        n, *_ = [descent.add_cut(run, cut) for cut in self._cuts]
        reopened = json.dumps([cut[1:] for cut in self._opened])
        run("UPDATE cuts SET positions = ?, reopened = ? WHERE n = ?", (json.dumps(positions), reopened, n))
        for cut in self._opened:
            run("UPDATE cuts SET last = ? WHERE n = ?", (cut.highest, cut.n))
        for found in self._withdrawn:
            _withdraw(run, found, _publishing_series(run, found, "lineage"), n, now_ms)
        for found in self._restored:
            _restore(run, files, found)
        serving.mark_spoiled(run, self._cuts, self._command.user if self._command.only_own else None)


def _withdraw(run: RunStatement, version: VersionId, key: str, cut: int, now_ms: int) -> None:
    """Moves a version to ``withdrawn_versions``. Its number counts as dropped, so that it is never given again. Its
    content does not, because a repeated training may rightly give the same."""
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


# -- the readers of ``@new`` -------------------------------------------------------------------------------------------


class _Rewinding:
    """Finds the new positions of the readers of ``@new``, and the versions that they will miss.

    It is built before the roll-back to `target` changes anything. `withdrawn` has the ancestors of each version that
    the roll-back withdraws, and `restored` the cut that had taken each version that it restores."""

    def __init__(
        self,
        run: RunStatement,
        rules: KeepRules,
        target: VersionId,
        withdrawn: Mapping[VersionId, Mapping[str, int]],
        restored: Mapping[VersionId, int],
    ) -> None:
        self._run, self._rules, self._target = run, rules, target
        self._withdrawn, self._restored = withdrawn, restored
        self._lost = _grouped((_publishing_series(run, found, "lineage"), found) for found in withdrawn)
        self._regained = _grouped((_publishing_series(run, found, "withdrawn_versions"), found) for found in restored)
        self._positions = dict(self._new_positions())

    def carry_out(self) -> dict[str, int]:
        """Returns all positions, by name and series. The cut keeps them for a later restoration. For a reader that
        moves forward it is the old one, because that reader has not read the withdrawn versions that it passes."""
        lowest = dict(self._run("SELECT name || ' ' || series, version FROM used_versions ORDER BY 1", ()).fetchall())
        for (kind, name, key), used in self._positions.items():
            update = "UPDATE used_versions SET version = ? WHERE kind = ? AND name = ? AND series = ?"
            self._run(update, (used, kind, name, key))
            lowest[f"{name} {key}"] = min(used, lowest[f"{name} {key}"])
        return lowest

    def _new_positions(self) -> Iterator[tuple[tuple[str, str, str], int]]:
        """By kind, name and series of a row of ``used_versions``. A series that loses or regains a publication returns
        to the last version that its surviving publications have read."""
        for kind, name, key, used in self._run("SELECT kind, name, series, version FROM used_versions", ()).fetchall():
            if (key in self._lost or key in self._regained) and self._may_read_new(kind, name, key, used):
                if surviving := self._surviving(key):
                    last = max(self._read_by(surviving, name), default=0)
                else:
                    last = self._last_unaffected(self._lost[key], name)
                if (last < used and key in self._lost) or (last > used and key in self._regained):
                    yield (kind, name, key), last

    def _may_read_new(self, kind: str, name: str, key: str, used: int) -> bool:
        """A series whose kind now has another window counts until it has run with that one, because a revert would
        continue from the position that ``@new`` has reached."""
        if _is_reader_or_absent(self._rules, kind, name, key):
            return True
        return bool(self._run(_HAS_READ_NEW, {"key": key, "name": name, "used": used}).fetchall())

    def _surviving(self, key: str) -> set[VersionId]:
        published = self._run("SELECT name, version FROM lineage WHERE series = ?", (key,)).fetchall()
        return {*published, *self._regained.get(key, ())}.difference(self._withdrawn)

    def _last_unaffected(self, withdrawn: Sequence[VersionId], name: str) -> int:
        """For a series whose other publications `keep` has deleted. It need not repeat the work from before the target,
        unless it is a trainer, which has lost all that it learned."""
        if name != self._target[0] or any(found[0] in self._withdrawn[found] for found in withdrawn):
            return 0
        return min([self._target[1], *(read - 1 for read in self._read_by(withdrawn, name))])

    def _read_by(self, publications: Iterable[VersionId], name: str) -> set[int]:
        records = filter(None, (lineage.of_version(self._run, *found) for found in publications))
        texts = (read["versions"] for made in records for read in made["made_from"] if read.get("name") == name)
        return {n for text in texts for first, last in choices.ranges_of(text) for n in range(first, last + 1)}

    def rewinds(self) -> Iterator[Rewind]:
        """A reader misses what `keep` has deleted after its position, and what it has passed in vain."""
        for series_key, name, rows in self._readers_of_new():
            after = (self._positions.get((kind, name, key), used) for (kind, key), used in rows.items())
            position, before = max(after, default=0), max(rows.values(), default=0)
            passed = self._passed(name, [key for _, key in rows], before, position)
            if position != before or passed:
                missing = sorted([*choices.as_ranges(passed), *keeping.deleted_after(self._run, name, position)])
                text = shortened(choices.ranges_text(missing))
                yield {"series": series_key, "name": name, "used": position, "missing": text}

    def _readers_of_new(self) -> Iterator[tuple[str, str, Mapping[tuple[str, str], int]]]:
        """The key of each, with the name that it reads and its `series.positions`. Some have left the definition."""
        readers = [(reader, name) for name, of_name in sorted(self._rules.readers.items()) for reader in of_name]
        stored = self._run("SELECT kind, name, series, params, version FROM used_versions", ()).fetchall()
        others = [
            (JobSeries(kind, tuple(sorted(json.loads(params).items()))), name)
            for kind, name, key, params, used in stored
            if self._may_read_new(kind, name, key, used)
        ]
        seen = set[tuple[str, str]]()
        for n, (reader, name) in enumerate((*readers, *others)):
            if n < len(readers) or (name, reader.key) not in seen:
                rows = series.positions(self._run, reader, name, self._rules.former_names)
                seen.update((name, key) for _, key in rows)
                yield reader.key, name, rows

    def _passed(self, name: str, keys: Sequence[str], before: int, position: int) -> list[int]:
        """The versions up to a reader's new `position` that none of its surviving publications has read. They are
        restored, or went into a withdrawn publication, or lie after its position `before`."""
        restored = {version: cut for (of, version), cut in self._restored.items() if of == name}
        cuts = self._run("SELECT n, positions FROM cuts", ()).fetchall() if restored else ()
        earlier = {n: max((json.loads(text).get(f"{name} {key}", 0) for key in keys), default=0) for n, text in cuts}
        found = {version for version, cut in restored.items() if version > earlier[cut]}
        found |= self._read_by((lost for key in keys for lost in self._lost.get(key, ())), name)
        found.update(_numbers_of(self._run, name, before, position))
        if not (found := {version for version in found if version <= position}):
            return []
        dropped = self._run("SELECT version FROM dropped_versions WHERE name = ?", (name,)).fetchall()
        gone = {version for (version,) in dropped}.union(_by_name(self._withdrawn).get(name, ())) - restored.keys()
        return sorted(found - gone - self._read_by((kept for key in keys for kept in self._surviving(key)), name))


def _is_reader_or_absent(rules: KeepRules, kind: str, name: str, key: str) -> bool:
    """A series that has left the definition counts too, because an operator may remove a trainer during a roll-back."""
    present = series.names_of_kind(rules.former_names, kind)[0]
    reads = {(of, reader.key) for of, readers in rules.readers.items() for reader in readers if reader.kind == present}
    is_other_variant = bool(reads) and all(other != present + key.removeprefix(kind) for _, other in reads)
    return present not in rules.keeps or is_other_variant or any(of == name for of, _ in reads)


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
        if empties and not command.may_empty and name in keeping.rules_in_force(run).continued:
            return Refused(409, f"that would empty {name}, from which a trainer continues; {ALLOW_EMPTY}", field="name")
    dropped = files.drop(command)
    if command.by_hand and not isinstance(dropped, Refused) and version == newest > 0 and not command.alone:
        descent.add_cut(run, cut := Cut(0, name, version - 1))
        serving.mark_spoiled(run, [cut], command.user if command.only_own else None)
    return dropped


def descendants(run: RunStatement, name: str, version: int) -> list[str]:
    """The versions that have read this one, and those that descend from it and from no later one."""
    return _in_words({*lineage.readers_of(run, name, version), *run(_CHILDREN, (_json_path(name), version)).fetchall()})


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


# -- lists of versions -------------------------------------------------------------------------------------------------


def _publishing_series(run: RunStatement, version: VersionId, table: str) -> str:
    """The key of the series that has published a version, according to this table, or ""."""
    query = f"SELECT series FROM {table} WHERE name = ? AND version = ?"
    return next((str(key) for (key,) in run(query, version).fetchall()), "")


def _numbers_of(run: RunStatement, name: str, after: int = 0, last: int = series.NO_LIMIT) -> list[int]:
    query = "SELECT version FROM files WHERE name = ? AND version > ? AND version <= ? ORDER BY version"
    return [version for (version,) in run(query, (name, after, last)).fetchall()]


def _grouped(pairs: Iterable[tuple[str, T]]) -> Mapping[str, list[T]]:
    groups = defaultdict(list)
    for key, value in pairs:
        groups[key].append(value)
    return dict(groups)


def _by_name(versions: Iterable[VersionId]) -> Mapping[str, list[int]]:
    return _grouped(sorted(versions))


def _json_path(name: str) -> str:
    """The path of a name in the JSON of ancestors."""
    return f'$."{name}"'


def _in_words(versions: Iterable[VersionId]) -> list[str]:
    """Such as ``["best@4-6", "games@51-60+62"]``."""
    return [f"{name}@{choices.ranges_text(choices.as_ranges(of))}" for name, of in _by_name(versions).items()]
