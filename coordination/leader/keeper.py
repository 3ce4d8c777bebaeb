"""Applies the `keep` of each kind, and finds the series that must wait because a reader of ``@new`` is behind.

`coordination.queue.versions.keeping` has the rules.
"""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache, partial
from typing import NamedTuple

from coordination.errors import InvalidInput
from coordination.jobs.grids import fill
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kinds
from coordination.jobs.series import JobSeries
from coordination.jobs.values import choices, name_params
from coordination.leader.core import LeaderCore
from coordination.queue import commands as c
from coordination.queue.versions.keeping import AT_ONCE, Trimmed
from coordination.reads.reader import QueueReader

LEAST_PAUSE_MS = 1_000  # a look takes longer with a larger `keep`, so it does not follow every publication
# Triggers wait for a run, so it leaves the rest to the next.
MOST_SERIES = 100
MOST_ENTRIES = 4  # for one series


class HeldSeries(NamedTuple):
    """A series that waits."""

    kind: str
    series: str
    name: str  # of the files that it publishes
    why: str


class _Plan(NamedTuple):
    trims: list[c.Trim]
    held: list[HeldSeries]


class SeriesKeeper:
    """Used only on the event loop."""

    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self._ran_at: int | None = None  # monotonic ms
        self.held: list[HeldSeries] = []

    async def run(self, *, at_once: bool = False) -> None:
        """Does nothing soon after the previous run, unless `at_once` is set."""
        leader, now = self._leader, self._leader.mono_ms()
        if not any(kind.keep for kind in leader.kinds.by_name.values()):
            self.held = []
            return
        if not at_once and self._ran_at is not None and now - self._ran_at < LEAST_PAUSE_MS:
            return
        self._ran_at = now
        kinds = leader.kinds
        trims, self.held = await leader.ask(partial(_plan, kinds, leader.now_ms()))
        for trim in trims[:MOST_SERIES]:
            for _ in range(MOST_ENTRIES):
                async with leader.forgetting:
                    # A new definition may have a larger `keep`, or another reader.
                    if kinds is not leader.kinds or await self._trim(trim) < AT_ONCE:
                        break

    async def _trim(self, command: c.Trim) -> int:
        trimmed: Trimmed = await self._leader.propose(command)
        for hook in self._leader.hooks.trimmed if trimmed.deleted else ():
            hook(trimmed)
        return trimmed.deleted

    async def first_unused(self, name: str) -> int:
        """The first version of a name that a reader of ``@new`` has yet to use, or 0 if it has no such reader."""
        readers = [series for series, read in _readers_of_new(self._leader.kinds) if read == name]
        if not readers:
            return 0
        return 1 + await self._leader.ask(
            lambda reader: min(reader.series.last_used(series, name) for series in readers)
        )

    def why_job_waits(self, job: JobSpec) -> str:
        """Why a loop or a schedule must not submit this job now, or ""."""
        try:
            name = self._leader.kinds.canonical(job.kind)
        except InvalidInput:  # its submission reports that
            return ""
        kind = self._leader.kinds.by_name[name]
        publishes = fill(job.publish or kind.publish or "", kind.param_texts(job.params))
        held = (held.why for held in self.held if (held.kind, held.name) == (name, publishes))
        return next(held, "")


def _plan(kinds: Kinds, now_ms: int, reader: QueueReader) -> _Plan:
    slowest: dict[str, tuple[int, str]] = {}  # by name: the last version that all readers have used, and who is behind
    for series, name in _readers_of_new(kinds):
        position = (reader.series.last_used(series, name), series.key)
        slowest[name] = min(slowest.get(name, position), position)
    used = {name: version for name, (version, _) in slowest.items()}
    plan = _Plan([], [])
    keeps = {name: kind.keep for name, kind in kinds.by_name.items() if kind.keep is not None}
    for name, keep in keeps.items():
        for key in reader.series.keys(name):
            if key == name and kinds.by_name[name].has_varied_example:
                continue  # users' own recurring jobs, from when the kind was only a template
            surplus = reader.series.surplus(key, keep, used)
            if surplus.versions or surplus.jobs:
                of_series = tuple((files, used[files]) for files in surplus.names if files in used)
                plan.trims.append(c.Trim(now_ms, key, keep, of_series))
            for files in surplus.unused:
                behind = slowest[files][1]
                why = f"{files} has more versions than `keep` ({keep:,}) that {behind} has not used yet"
                plan.held.append(HeldSeries(name, key, files, why))
    return plan


@lru_cache(maxsize=1)
def _readers_of_new(kinds: Kinds) -> list[tuple[JobSeries, str]]:
    """Each series that reads a name through ``@new``, with that name."""
    readers = []
    for name, kind in kinds.by_name.items():
        for params in kind.combinations() if kind.trigger else ():
            with suppress(ValueError):  # the populator reports that the kind cannot be submitted
                inputs = name_params.filled_inputs(kind.inputs, kind.param_texts(params))
                late = filter(None, map(choices.parse, inputs.values()))
                readers += [(kind.series(name, params), choice.name) for choice in late if choice.form == choices.NEW]
    return readers
