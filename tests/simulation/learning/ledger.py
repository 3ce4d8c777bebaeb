"""The oracle's own record of definitions, versions, jobs and the progress of triggers."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.simulation.learning.definitions import Definition, Series


@dataclass(eq=False)
class Version:
    name: str
    number: int
    root: str
    at_ms: int
    job: Job | None = None
    tags: tuple[str, ...] = ()  # those given by hand
    fed: set[Series] = field(default_factory=set)  # the readers of @new that have used it

    def __repr__(self) -> str:
        return f"{self.name}@{self.number}"

    @property
    def series(self) -> Series | None:
        return self.job.series if self.job is not None else None


class Input(NamedTuple):
    name: str
    form: str  # empty for a plain name
    numbers: tuple[int, ...] | None  # None until they are chosen


@dataclass(eq=False)
class Job:
    id: str
    seq: int
    kind: str
    inputs: dict[str, Input]
    publish: str | None
    publish_if: object
    is_of_loop: bool
    series: Series | None = None  # None for a user's job
    reader: Series | None = None  # the series whose unused versions its @new stands for
    trigger: Mapping[str, int] = field(default_factory=dict)
    outcome: str = ""  # empty while it is unfinished
    finished: int = 0  # the index of the entry that has ended it
    roots: dict[str, list[str]] | None = None  # by path, as its first attempt got them
    # For the names of its trigger and of @new: the last version that was used, and the newest, when it first started.
    saw: dict[str, tuple[int, int]] = field(default_factory=dict)

    def __repr__(self) -> str:
        return f"{self.id} ({self.series or f'{self.kind}, of a user'})"


class Ledger:
    def __init__(self) -> None:
        self.revisions: list[Definition] = []  # all that the operator has sent
        self.definition = Definition()
        self.replaced: list[tuple[float, Definition]] = []  # the last few that were in force, and until when
        self.versions: defaultdict[str, dict[int, Version]] = defaultdict(dict)  # those that exist, oldest first
        self.highest: defaultdict[str, int] = defaultdict(int)
        self.dropped: set[tuple[str, int]] = set()
        self.dropped_roots: defaultdict[str, list[str]] = defaultdict(list)
        self.jobs: dict[str, Job] = {}  # those with a record
        self.unfinished: dict[str, Job] = {}
        self.pinned: set[str] = set()  # jobs and arrays
        self.failing: set[Series] = set()  # those whose last result was a failure
        self._used: defaultdict[str, dict[Series, int]] = defaultdict(dict)

    def newest(self, name: str) -> Version | None:
        return next(reversed(self.versions[name].values()), None)

    def newest_number(self, name: str) -> int:
        return next(reversed(self.versions[name]), 0)

    def drop(self, name: str, number: int) -> None:
        self.dropped.add((name, number))
        self.dropped_roots[name].append(self.versions[name].pop(number).root)

    def last_used(self, series: Series, name: str) -> int:
        """A kind that varies other params than before does not start again."""
        related = (
            last
            for used_series, last in self._used[name].items()
            if used_series == series or series.continues(used_series)
        )
        return max(related, default=0)

    def use(self, series: Series, name: str, last: int) -> None:
        self._used[name][series] = last

    def unused(self, series: Series, name: str) -> list[int]:
        last = self.last_used(series, name)
        return [number for number in self.versions[name] if number > last]

    def is_due(self, series: Series, trigger: Mapping[str, int]) -> bool:
        return all(len(self.unused(series, name)) >= least for name, least in trigger.items())

    def is_pinned(self, job: Job) -> bool:
        return job.id in self.pinned or job.id.partition(".")[0] in self.pinned
