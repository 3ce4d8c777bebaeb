"""The promises to a reader of ``@new``: it gets every batch or is told otherwise, and it learns from none twice."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from tests.simulation.learning.definitions import Series, series_in
from tests.simulation.learning.ledger import DROPPED, LIVE, TRIMMED, Job, Ledger, Version, numbers_in
from tests.simulation.learning.world import World
from tests.simulation.world import Violation


class Use(NamedTuple):
    """A triggered job has finished its work on these versions."""

    series: Series
    batches: set[Version]
    made: Version | None  # from them through @new. If it is withdrawn, the work must be done again
    entry: int


class Batches:
    def __init__(self, world: World, ledger: Ledger) -> None:
        self._world, self._ledger = world, ledger
        self._uses: defaultdict[str, list[Use]] = defaultdict(list)
        self._told: defaultdict[Series, set[Version]] = defaultdict(set)  # that it will not get them

    def unread(self, series: Series, name: str) -> list[Version]:
        """The versions that a reader has not used and has not been warned about, whether or not they still exist."""
        done, first = set[Version](), 1
        for other, told in self._told.items():
            done |= told if other == series or series.continues(other) else set()
        for use in self._uses_of(series, name):
            if not (_still_matters(use.made) and self._ledger.rejected_among(use.made.ancestry)):
                done |= use.batches
                if use.series != series:  # it continues where that series has stopped
                    first = max([first, *(batch.number for batch in use.batches)])
        return [batch for batch in self._ledger.history[name].values() if batch.number >= first and batch not in done]

    def _uses_of(self, series: Series, name: str) -> Iterator[Use]:
        return (use for use in self._uses[name] if use.series == series or series.continues(use.series))

    def is_surely_used(self, series: Series, batch: Version) -> bool:
        """A roll-back may give a batch to its reader again."""
        recent = (use for use in self._uses_of(series, batch.name) if use.entry > self._ledger.rolled_back)
        return any(used.number >= batch.number for use in recent for used in use.batches)

    def has_moved_since(self, job: Job) -> bool:
        """Whether another job or a roll-back has changed what a triggered job's series has used."""
        uses = (use for name in job.offered for use in self._uses_of(job.series, name))
        return bool(job.trigger) and max([self._ledger.rolled_back, *(use.entry for use in uses)]) > job.started

    def on_start(self, job: Job, sent: Mapping[str, Any]) -> None:
        """For the first attempt of a triggered job. Other windows than ``@new`` may pass over versions."""
        job.offered = {name: set(self._ledger.history[name].values()) for name in job.trigger}
        for path, given in job.inputs.items():
            if given.form == "new":
                job.offered[given.name] = set(given.versions)
                job.has_missed = "missed" in sent[path]
                self._tell(job.series, given.name, sent[path].get("missed", ""))
                self._check_complete(job, given.name)

    def _check_complete(self, job: Job, name: str) -> None:
        got, is_new_reader = job.offered[name], not any(self._uses_of(job.series, name))
        for batch in self.unread(job.series, name):
            if batch.state == LIVE and batch not in got:
                raise Violation("skipped", f"{job} did not get {batch}, and nobody was told")
            is_lost = batch.state == TRIMMED and batch.ancestry.isdisjoint(self._ledger.rejected)
            if is_lost and is_new_reader:
                self._told[job.series].add(batch)
            elif is_lost and any(batch.number < later.number for later in got):
                raise Violation("missed in silence", f"{batch} was deleted before {job} could read it")

    def _tell(self, series: Series, name: str, missing: str) -> None:
        if missing:
            self._world.note("reader told of a gap", series, name, missing)
            self._told[series].update(self._ledger.history[name][number] for number in numbers_in(missing))

    def on_roll_back(self, plan: Mapping[str, Any]) -> None:
        """A kind that now reads another window than ``@new`` does not return."""
        kinds = self._ledger.definition.kinds.values()
        others = {kind.name for kind in kinds if not any(text.endswith("@new") for text in kind.inputs.values())}
        for made in self._ledger.stored.values():  # nor need a series repeat what its scheduled jobs have learned
            if made.state == LIVE and made.series and not made.job.trigger:
                self._told[made.series].update(made.read())
        for uses in self._uses.values():
            uses[:] = [use._replace(made=None) if use.series.kind in others else use for use in uses]
        for rewind in plan["rewound"]:
            self._world.note("reader rewound", rewind)
            self._tell(series_in(rewind["series"]), rewind["name"], rewind["missing"])

    def on_used(self, job: Job, made: Version | None, entry: int) -> None:
        for name, batches in job.offered.items():
            self._uses[name].append(Use(job.series, batches, made if _new_batches(job) else None, entry))

    def check_used_once(self, version: Version) -> None:
        """Compares it with the other live versions of its name, and with those from which it continues.

        It is for a new version. To undo a roll-back may restore a version beside the one that has repeated its work."""
        job = version.job
        if job is None or not (batches := _new_batches(job)):
            return
        for other in (*self._ledger.live(version.name), *_predecessors(version)):
            is_of_series = other.series and (other.series == job.series or job.series.continues(other.series))
            if is_of_series and other.job is not job and (twice := batches & _new_batches(other.job)):
                raise Violation("used twice", f"{min(twice, key=repr)} went into {other} and into {version}")


def _still_matters(made: Version | None) -> bool:
    """False if it was gone before a roll-back could take it, unless a model has continued from it."""
    if made is None or made.state == DROPPED:
        return False
    return made.state != TRIMMED or made.predecessor() is not None


def _new_batches(job: Job) -> set[Version]:
    return {batch for given in job.inputs.values() if job.trigger and given.form == "new" for batch in given.versions}


def _predecessors(version: Version) -> Iterator[Version]:
    while (given := version.predecessor()) and given.versions:
        yield (version := given.versions[0])
