"""Works out what another definition means for the stored versions, before it takes effect."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from coordination.jobs.values import choices
from coordination.queue.rows import RunStatement
from coordination.queue.versions import keeping, series
from coordination.queue.versions.choosing import shortened
from coordination.queue.versions.keeping import KeepRules
from coordination.wording import count, few

_MADE_SINCE = (
    "SELECT version FROM version_facts CROSS JOIN files USING (name, version) "
    "WHERE name = ? AND definition > ? ORDER BY version"
)
_WITH_OUTPUTS = "SELECT count(DISTINCT seq) FROM outputs WHERE ok AND seq IN (SELECT value FROM json_each(?))"


@dataclass(frozen=True)
class Losses:
    """What only the new rules delete."""

    versions: Counter[str]  # by name
    results: Counter[str]  # by kind: completed jobs with outputs that are no version
    kinds: set[str]  # whose `keep` deletes them

    def __bool__(self) -> bool:
        return bool(self.versions or self.results)

    def __str__(self) -> str:
        of_names = (f"{count(n, 'version')} of {name}" for name, n in sorted(self.versions.items()))
        of_kinds = (f"the outputs of {count(n, 'job')} of {kind}" for kind, n in sorted(self.results.items()))
        return few([*of_names, *of_kinds], 10)


def losses(run: RunStatement, old: KeepRules, new: KeepRules) -> Losses:
    """A hold that ends with a stored definition or a schedule is not counted: it is meant to last only that long."""
    found = Losses(Counter(), Counter(), set())
    if (old.keeps, old.former_names, old.readers) == (new.keeps, new.former_names, new.readers):
        return found
    new = new._replace(numbers=old.numbers, definitions=old.definitions) if old.definitions else new
    doomed = list(_doomed(run, old))
    by_any = {version for _, versions, _ in doomed for version in versions}
    by_kinds = {version for kind, versions, _ in doomed if kind for version in versions}  # an upload may never come
    jobs_before = {job for _, _, jobs in doomed for job in jobs}
    for kind, versions, jobs in _doomed(run, new):
        lost = Counter(name for name, _ in set(versions) - (by_kinds if kind else by_any))
        ((results,),) = run(_WITH_OUTPUTS, (json.dumps(sorted(set(jobs) - jobs_before)),)).fetchall()
        found.versions.update(lost)
        found.results.update({kind: results} if results else {})
        found.kinds.update([kind] if kind and (lost or results) else [])
    return found


def _doomed(run: RunStatement, rules: KeepRules) -> Iterator[tuple[str, list[tuple[str, int]], list[int]]]:
    """For each series: its kind, and the versions and jobs that these rules delete. The kind is empty for what the
    next upload of a name deletes, or its loop."""
    for name, keep, is_upload in run("SELECT name, keep, is_upload FROM name_keeps", ()).fetchall():
        yield "", keeping.surplus_of_name(run, rules, name, keep, is_upload=is_upload, in_full=True), []
    for kind, keep in rules.keeps.items():
        for keys in keeping.series_of_kind(run, rules, kind).values() if keep else ():
            jobs = [job for key in keys for job in keeping.old_jobs(run, key, keep or 0, most=-1)]
            yield kind, keeping.surplus(run, rules, keys, keep or 0, in_full=True).versions, jobs


def notices(run: RunStatement, old: KeepRules, new: KeepRules) -> list[str]:
    """Warnings about what the change does to readers of ``@new``, and to the versions of removed kinds."""
    return list(dict.fromkeys([*_about_readers(run, old, new), *_about_removed_kinds(run, old, new)]))


def made_since(run: RunStatement, kinds: Iterable[str], definition: int) -> Iterator[str]:
    """For a revert: what these kinds have published under later definitions, and the roll-back that takes it back."""
    rules = keeping.rules_in_force(run)
    keys = (key for kind in kinds for keys in keeping.series_of_kind(run, rules, kind).values() for key in keys)
    for name in keeping.names_of(run, keys):
        if later := [version for (version,) in run(_MADE_SINCE, (name, definition)).fetchall()]:
            made = f"the reverted code has published {name}@{shortened(choices.ranges_text(choices.as_ranges(later)))}"
            ((last,),) = run("SELECT max(version) FROM files WHERE name = ? AND version < ?", (name, later[0]))
            yield f"{made}, which stay; to withdraw them, roll back to {name}@{last}" if last else f"{made}, which stay"


def _about_readers(run: RunStatement, old: KeepRules, new: KeepRules) -> Iterator[str]:
    for name in sorted({*old.readers, *new.readers}):
        before, after = old.readers.get(name, ()), new.readers.get(name, ())
        staying = {kind for reader in after for kind in (reader.kind, *new.former_names.get(reader.kind, ()))}
        removed = sorted({reader.kind for reader in before} - staying)
        for kind in removed:
            yield f"{kind} no longer reads {name}@new, so `keep` may delete versions that it has not used"
        for reader in sorted(set(after) - set(before)):
            used = series.position(run, reader, name, new.former_names)
            if used is None and removed and reader.kind not in {earlier.kind for earlier in before}:
                remedy = f"if it is {removed[0]} with a new name, give it aliases: [{removed[0]}]"
                yield f"{reader.kind} will process every version of {name}; {remedy}"
            elif used is not None and (missed := choices.ranges_text(keeping.deleted_after(run, name, used))):
                yield f"{reader.key} has not used {name}@{shortened(missed)}, which `keep` has deleted"


def _about_removed_kinds(run: RunStatement, old: KeepRules, new: KeepRules) -> Iterator[str]:
    staying = {name for kind in new.keeps for name in (kind, *new.former_names.get(kind, ()))}
    for kind in sorted(kind for kind, keep in old.keeps.items() if keep and kind not in staying):
        keys = [key for of_series in keeping.series_of_kind(run, old, kind).values() for key in of_series]
        if names := keeping.names_of(run, keys):
            remedy = f"if the kind has a new name, give that one aliases: [{kind}]"
            yield f"the versions of {few(names)} that {kind} has published fall under no `keep` any more; {remedy}"
