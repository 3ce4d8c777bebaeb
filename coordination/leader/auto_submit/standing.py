"""Reads the counts from which `population` decides. They all come from the queue, so a new leader gets the same."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from coordination.errors import InvalidInput
from coordination.jobs import instances
from coordination.jobs.kinds import MAX_TIMEOUT_SECONDS, Kind, Kinds
from coordination.jobs.series import REPLACED, STARTS, counted_jobs
from coordination.jobs.states import FINISHED
from coordination.leader.auto_submit.delays import LONGEST_DELAY_SECONDS, longest_step
from coordination.leader.auto_submit.population import Instances, KindCounts, SeriesState, Vacancy
from coordination.leader.sources.ended_services import ExitingServices
from coordination.leader.versions.trimming import HeldSeries
from coordination.queue.tables.streaks import SERIES
from coordination.queue.versions.serving import WAITS_FOR
from coordination.reads.reader import QueueReader
from coordination.reads.series import SeriesRow
from coordination.reads.served_models import KindInstance
from coordination.reads.streaks import Streak


@dataclass(frozen=True)
class SubmissionState:
    """`changed_ms` is when the definition came into force. It may be a fix, so earlier failures cause no delay."""

    kinds: Kinds
    now_ms: int
    changed_ms: int
    held: Sequence[HeldSeries]
    exits: ExitingServices
    room: Mapping[str, str]  # see `InstanceRoom.reasons`

    def read(self, reader: QueueReader) -> dict[str, KindCounts]:
        """The counts of each populated kind."""
        unfinished = Counter[str]()
        for state, name, _group, jobs in reader.counts():
            unfinished[name] += 0 if state in FINISHED else jobs
        totals = reader.series.totals()
        failing = {key: streak for key, streak in reader.streaks.of_type(SERIES).items() if streak.failures}
        serving = reader.instances_of_kinds() if instances.wanted(self.kinds) else []
        counts = {}
        for name, kind in self.kinds.by_name.items():
            if kind.populate is None:
                continue
            if kind.runs_example:  # users' own programs have this kind too, and must not hold back the loop
                unfinished[name] = _unfinished_in_series(reader, name)
            counts[name] = KindCounts(
                unfinished=unfinished[name],
                submitted_ever=counted_jobs(totals, name),
                replaced=totals.get((name, REPLACED), 0) + totals.get((name, STARTS), 0),
                since_added=self._since_added(reader, name, kind.populate.every_seconds),
                whole=replace(self._whole(reader, name, failing), has_unfinished=unfinished[name] > 0),
                series=(self._with_triggers if kind.trigger else self._with_trouble)(reader, name, kind, failing),
                instances=self._instances(reader, name, serving),
            )
        return counts

    def _instances(self, reader: QueueReader, name: str, serving: Sequence[KindInstance]) -> Instances:
        if not (wanted := instances.wanted(self.kinds).get(name)):
            return Instances()
        own = [instance for instance in serving if instance.key in wanted]
        waits = Counter(instance.reason for instance in own if instance.state == "waiting")
        notes = [
            f"{n} waiting for the first version of {reason.removeprefix(WAITS_FOR)}"
            for reason, n in waits.items()
            if reason is not None and reason.startswith(WAITS_FOR)
        ]
        if (pending := sum(instance.state == "pending" for instance in own)) and name in self.room:
            notes.append(f"{pending} leaving {self.room[name]}")
        present, taken = {instance.key for instance in own}, {instances.place_of(instance.key) for instance in serving}
        vacancies = (self._vacancy(reader, name, key, taken) for key in wanted if key not in present)
        running = sum(instance.state == "running" for instance in own)
        return Instances(running, tuple(notes), tuple(filter(None, vacancies)))

    def _vacancy(self, reader: QueueReader, name: str, key: str, taken: Collection[str]) -> Vacancy | None:
        """None while the instance must wait for its predecessor to exit."""
        kind, place = self.kinds.by_name[name], instances.place_of(key)
        vacancy = Vacancy(key, instances.wanted(self.kinds)[name][key])
        if instances.may_overlap(kind):
            return vacancy
        if place in taken:
            return None
        for id, was_rolled_back in reader.ended_in_place(place):
            record = reader.job(id, history=False)
            if record is not None and self.exits.has(record):
                return None
            if not instances.inherits_files(kind) or (was_rolled_back and kind.follow):
                break
            if record is not None and record["snapshot"] and record["snapshot"]["files"]:
                return vacancy._replace(inherits_from=id)
        return vacancy

    def _since_added(self, reader: QueueReader, name: str, wait: float) -> float:
        """A time that one series has from a wrong clock must not hide those of the others."""
        until_ms = self.now_ms + round(min(longest_step(wait), MAX_TIMEOUT_SECONDS) * 1000)
        return self._since(reader.series.populated_ms(name, until_ms))

    def _whole(self, reader: QueueReader, name: str, failing: Mapping[str, Streak]) -> SeriesState:
        since_added = self._since_added(reader, name, LONGEST_DELAY_SECONDS)
        return replace(self._state(name, SeriesRow(), failing), since_added=since_added)

    def _with_trouble(
        self, reader: QueueReader, name: str, kind: Kind, failing: Mapping[str, Streak]
    ) -> dict[str, SeriesState]:
        """Leaves out the series of earlier definitions."""
        keys = {held.series for held in self.held if held.kind == name}
        keys |= {key for key, streak in failing.items() if streak.kind == name}
        if not keys:
            return {}
        rows, present = reader.series.rows(name), {kind.series(name, params).key for params in kind.combinations()}
        return {key: self._state(key, rows.get(key, SeriesRow()), failing) for key in sorted(keys & present)}

    def _with_triggers(
        self, reader: QueueReader, name: str, kind: Kind, failing: Mapping[str, Streak]
    ) -> dict[str, SeriesState]:
        rows, triggered = reader.series.rows(name), reader.series.triggered(name)
        own_jobs = {job.series: job.id for job in triggered}
        states = {}
        for params in kind.combinations():
            series = kind.series(name, params)
            try:
                trigger = kind.trigger_of(series)
            except InvalidInput:  # its submission reports that
                trigger = {}
            # After a new name or other params in `vary`, a job of an earlier series may be using the same versions.
            earlier_job = next((job.id for job in triggered if (job.kind, job.axes) != (name, series.axes)), "")
            unused = reader.series.unused(kind, series, trigger)
            states[series.key] = replace(
                self._state(series.key, rows.get(series.key, SeriesRow()), failing),
                triggered_job=own_jobs.get(series.key, earlier_job),
                unused={files: (has, trigger[files]) for files, has in unused.items()},
            )
        return states

    def _state(self, key: str, row: SeriesRow, failing: Mapping[str, Streak]) -> SeriesState:
        streak = failing.get(key, Streak(SERIES, key))
        return SeriesState(
            failures=streak.failures,
            failed_job=streak.job,
            stale_starts=row.stale_starts,
            since_failed=self._since(streak.failed_ms) if (streak.failed_ms or 0) >= self.changed_ms else math.inf,
            since_added=self._since(row.populated_ms),
            has_unfinished=row.has_unfinished,
            held=next((held.why for held in self.held if held.series == key), ""),
        )

    def _since(self, at_ms: int | None) -> float:
        """In seconds, and negative if the clock has gone back."""
        return math.inf if at_ms is None else (self.now_ms - at_ms) / 1000


def _unfinished_in_series(reader: QueueReader, kind: str) -> int:
    keys = set(reader.series.keys(kind))
    return sum(jobs for (key, _state), jobs in reader.series.unfinished().items() if key in keys)
