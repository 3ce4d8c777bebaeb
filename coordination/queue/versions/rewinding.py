"""Moves the readers of ``@new`` during a roll-back (`rolling_back`), and finds the versions that they will miss.

The invariant: a reader ends at the last version that its surviving publications have read, and every version that it
will never get is reported. A trainer thus learns again from the batches that went into its withdrawn models.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Annotated, TypeVar

from typing_extensions import TypedDict

from coordination.jobs.series import MARK, JobSeries
from coordination.jobs.values import choices
from coordination.queue.rows import RunStatement
from coordination.queue.tables import lineage
from coordination.queue.versions import gaps, keep_rules, series
from coordination.queue.versions.choosing import shortened
from coordination.queue.versions.keep_rules import KeepRules
from coordination.responses import says

T = TypeVar("T")
VersionId = tuple[str, int]
_HAS_READ_NEW = (
    "SELECT 1 FROM tracked_jobs t CROSS JOIN jobs j USING (seq), json_each(CAST(j.spec AS TEXT), '$.inputs') i "  # noqa: S608
    f"WHERE t.outcome = '{series.COMPLETED}' AND t.series = :key "
    f"AND i.value ->> 'choice' = '{choices.NEW}' AND i.value ->> 'name' = :name "
    f"""AND CAST(j.spec AS TEXT) ->> ('$.{MARK}.uses."' || :name || '"[1]') >= :used LIMIT 1"""
)


class Rewind(TypedDict):
    """A reader of `@new` whose position has changed."""

    series: str
    name: str
    used: Annotated[int, says("the last version that now counts as used")]
    missing: Annotated[str, says("versions that it will not get, such as `3-7+9`; empty: none")]


class Rewinding:
    """For a roll-back to `target` that has not changed anything yet. `withdrawn` has the ancestors of each version that
    it withdraws, and `restored` the cut that had taken each version that it restores."""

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
        self._lost = _grouped((series_of(run, found, "lineage"), found) for found in withdrawn)
        self._regained = _grouped((series_of(run, found, "withdrawn_versions"), found) for found in restored)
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
                missing = sorted([*choices.as_ranges(passed), *gaps.deleted_after(self._run, name, position)])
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
        found.update(numbers_of(self._run, name, before, position))
        if not (found := {version for version in found if version <= position}):
            return []
        dropped = self._run("SELECT version FROM dropped_versions WHERE name = ?", (name,)).fetchall()
        gone = {version for (version,) in dropped}.union(by_name(self._withdrawn).get(name, ())) - restored.keys()
        return sorted(found - gone - self._read_by((kept for key in keys for kept in self._surviving(key)), name))


def _is_reader_or_absent(rules: KeepRules, kind: str, name: str, key: str) -> bool:
    """A series that has left the definition counts too, because an operator may remove a trainer during a roll-back."""
    present = keep_rules.all_names(rules.former_names, kind)[0]
    reads = {(of, reader.key) for of, readers in rules.readers.items() for reader in readers if reader.kind == present}
    is_other_variant = bool(reads) and all(other != present + key.removeprefix(kind) for _, other in reads)
    return present not in rules.keeps or is_other_variant or any(of == name for of, _ in reads)


def series_of(run: RunStatement, version: VersionId, table: str) -> str:
    """The key of the series that has published a version, according to this table, or ""."""
    query = f"SELECT series FROM {table} WHERE name = ? AND version = ?"  # noqa: S608 - a constant
    return next((str(key) for (key,) in run(query, version).fetchall()), "")


def numbers_of(run: RunStatement, name: str, after: int = 0, last: int = series.NO_LIMIT) -> list[int]:
    query = "SELECT version FROM files WHERE name = ? AND version > ? AND version <= ? ORDER BY version"
    return [version for (version,) in run(query, (name, after, last)).fetchall()]


def _grouped(pairs: Iterable[tuple[str, T]]) -> Mapping[str, list[T]]:
    groups = defaultdict(list)
    for key, value in pairs:
        groups[key].append(value)
    return dict(groups)


def by_name(versions: Iterable[VersionId]) -> Mapping[str, list[int]]:
    return _grouped(sorted(versions))
