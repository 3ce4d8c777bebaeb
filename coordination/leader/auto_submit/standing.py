"""Reads what `population` decides by. Everything comes from the queue, so every leader finds the same."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.states import FINISHED
from coordination.leader.auto_submit.population import KindCounts, SeriesState
from coordination.leader.keeper import Held
from coordination.queue.state_machine import CLOCK_STEP_MS
from coordination.reads.reader import QueueReader
from coordination.reads.series import SeriesRow


@dataclass(frozen=True)
class Standing:
    """`changed_ms` is when the definition came into force. It may be a fix, so earlier failures cause no delay."""

    kinds: Kinds
    now_ms: int
    changed_ms: int
    held: Sequence[Held]

    def read(self, reader: QueueReader) -> tuple[dict[str, KindCounts], dict[str, int]]:
        """The counts of each populated kind, and the total number of failed jobs of each kind."""
        unfinished = Counter[str]()
        for state, kind, _group, jobs in reader.counts():
            unfinished[kind] += 0 if state in FINISHED else jobs
        hour = Counter[tuple[str, str]]()
        for _minute, kind, what, jobs in reader.ends_since(self.now_ms // 60_000 - 59):
            hour[kind, what] += jobs
        totals = reader.totals()
        counts = {
            name: KindCounts(
                unfinished=unfinished[name],
                submitted_ever=totals.get((name, "submitted"), 0),
                completed_hour=hour[name, "completed"],
                failed_hour=hour[name, "failed"],
                since_added=self._since(reader.series.populated_ms(name)),
                series=self._with_triggers(reader, name, kind)
                if kind.trigger
                else self._with_trouble(reader, name, kind),
            )
            for name, kind in self.kinds.by_name.items()
            if kind.populate is not None
        }
        return counts, {kind: jobs for (kind, what), jobs in totals.items() if what == "failed"}

    def _with_trouble(self, reader: QueueReader, name: str, kind: Kind) -> dict[str, SeriesState]:
        """Leaves out the series of earlier definitions."""
        rows = {held.series: SeriesRow() for held in self.held if held.kind == name}
        rows |= reader.series.rows(name, least_failures=1)
        present = {kind.series(name, params).key for params in kind.combinations()} if rows else set()
        return {key: self._state(key, row) for key, row in rows.items() if key in present}

    def _with_triggers(self, reader: QueueReader, name: str, kind: Kind) -> dict[str, SeriesState]:
        rows, triggered = reader.series.rows(name), reader.series.triggered(name)
        own_jobs = {job.series: job.id for job in triggered}
        states = {}
        for params in kind.combinations():
            series = kind.series(name, params)
            try:
                trigger = kind.trigger_of(series)
            except InvalidInput:  # its submission reports that
                trigger = {}
            # After a change of the params of `vary`, a job of an earlier series may be using the same versions.
            earlier_job = next((job.id for job in triggered if job.axes != series.axes), "")
            states[series.key] = replace(
                self._state(series.key, rows.get(series.key, SeriesRow())),
                triggered_job=own_jobs.get(series.key, earlier_job),
                unused={files: (has, trigger[files]) for files, has in reader.series.unused(series, trigger).items()},
            )
        return states

    def _state(self, key: str, row: SeriesRow) -> SeriesState:
        return SeriesState(
            failures=row.failures,
            failed_job=row.failed_job,
            stale_starts=row.stale_starts,
            since_failed=self._since(row.failed_ms) if row.failed_ms > self.changed_ms else math.inf,
            since_added=self._since(row.populated_ms),
            has_unfinished=row.has_unfinished,
            held=next((held.why for held in self.held if held.series == key), ""),
        )

    def _since(self, at_ms: int | None) -> float:
        """In seconds. A time far in the future is from a clock that has since been corrected, and delays nothing."""
        if at_ms is None or at_ms > self.now_ms + CLOCK_STEP_MS:
            return math.inf
        return max(self.now_ms - at_ms, 0) / 1000
