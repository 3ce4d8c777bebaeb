"""The oracle's own record of what has happened: definitions, jobs, and every version with its complete ancestry.

It forgets nothing, so it also knows the ancestors that `keep` has deleted.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.simulation.learning.definitions import Definition, Series
from tests.simulation.learning.scenario import TICK_SECONDS

OVERLAP_SECONDS = TICK_SECONDS + 60  # a leader learns in its next iteration of a definition that was committed late
LIVE, WITHDRAWN, TRIMMED, DROPPED, EXPIRED = "live", "withdrawn", "trimmed", "dropped", "expired"


@dataclass(eq=False)
class Version:
    name: str
    number: int
    root: str
    at_ms: int
    job: Job | None = None
    state: str = LIVE
    withdrawn_ms: int = 0
    marks: set[str] = field(default_factory=set)  # a user's tags, and "" for a pin
    ancestry: set[Version] = field(default_factory=set)  # itself, and all whose content has flowed into it
    # As its job had them when it was made, because those of a service change:
    inputs: Mapping[str, Input] = field(default_factory=dict)
    definition: int | None = None

    def __repr__(self) -> str:
        return f"{self.name}@{self.number}"

    @property
    def series(self) -> Series | None:
        return self.job.series if self.job is not None else None

    def read(self) -> list[Version]:
        return _versions_of(self.inputs)

    def predecessor(self) -> Input | None:
        return _predecessor(self.inputs, self.name)


class Input(NamedTuple):
    name: str
    form: str  # empty for a plain name or a number
    versions: tuple[Version, ...] | None  # None until they are chosen

    @property
    def is_window(self) -> bool:
        return self.form == "new" or self.form.startswith("last")


@dataclass(eq=False)
class Job:
    id: str
    kind: str  # its first name, if it was renamed
    inputs: dict[str, Input]
    publish: str | None
    publish_if: object
    definition: int | None = None  # the version of the one under which it got its files
    series: Series | None = None  # None for a user's job
    trigger: Mapping[str, int] = field(default_factory=dict)
    is_service: bool = False
    code: int = 0  # of an instance; see `Definition.code`
    has_seed: bool = False  # from the populator, as the last word of its command
    outcome: str = ""  # empty while it is unfinished
    started: int = 0  # the index of the entry that has first claimed it, or for a service last
    newest_at_start: Version | None = None  # of the name that it publishes
    saved_last: Version | None = None  # of a service, since it started afresh
    offered: dict[str, set[Version]] = field(default_factory=dict)  # by name of its trigger: the batches it stands for
    sources: tuple[str, ...] = ()  # the jobs and arrays in its `from`
    has_missed: bool = False  # some batches were deleted before it could read them
    ancestry: set[Version] = field(default_factory=set)  # what it has read, and the versions that its outputs became

    def __repr__(self) -> str:
        return f"{self.id} ({self.series or f'{self.kind}, of a user'})"

    def inherit(self, versions: Iterable[Version]) -> None:
        for version in sorted(versions, key=lambda version: -version.number):
            if version not in self.ancestry:
                self.ancestry |= version.ancestry

    def read(self) -> list[Version]:
        return _versions_of(self.inputs)

    def predecessor(self, name: str) -> Input | None:
        return _predecessor(self.inputs, name)


def _versions_of(inputs: Mapping[str, Input]) -> list[Version]:
    return [version for given in inputs.values() for version in given.versions or ()]


def _predecessor(inputs: Mapping[str, Input], name: str) -> Input | None:
    """The input from which a job continues a name."""
    return next((given for given in inputs.values() if given.name == name and not given.is_window), None)


class Request(NamedTuple):
    """An apply or a revert that the operator has sent."""

    definition: Definition
    may_delete: bool
    is_revert: bool
    endangered: set[Version]  # what it would have deleted when it was sent


class RollBack(NamedTuple):
    rejected: set[Version]  # until a later one accepts them again
    accepted: list[set[Version]]  # what it has taken back of each earlier one


class Ledger:
    def __init__(self) -> None:
        self.revisions: list[Definition] = []  # all that the operator has written
        self.requests: dict[int | str, Request] = {}  # by revision, or by the key of a revert
        self.definition = Definition()
        self.applied: dict[int, Definition] = {}  # by version
        self.replaced: list[tuple[float, Definition]] = []  # the last few that were in force, and until when
        self.history: defaultdict[str, dict[int, Version]] = defaultdict(dict)  # all versions, oldest first
        self.stored: dict[tuple[str, int], Version] = {}  # those that are live or withdrawn
        self.roll_backs: list[RollBack] = []
        self.rejected: set[Version] = set()  # by any of them
        self.rolled_back = 0  # the index of the last roll-back's entry
        self.taken_back: set[Version] = set()  # dropped as the newest of their names, and not alone
        self.left_behind: set[Version] = set()  # their descendants may be withheld, but need not be
        self.jobs: dict[str, Job] = {}
        self.recorded: dict[str, Job] = {}  # those whose records exist
        self.unfinished: dict[str, Job] = {}
        self.pinned: set[str] = set()  # jobs and arrays

    def live(self, name: str) -> list[Version]:
        """Oldest first."""
        return [version for version in self.stored.values() if version.name == name and version.state == LIVE]

    def newest(self, name: str) -> Version | None:
        return next(reversed(self.live(name)), None)

    def highest(self, name: str) -> int:
        return next(reversed(self.history[name]), 0)

    def add(self, version: Version) -> None:
        version.ancestry = {version, *(version.job.ancestry if version.job else ())}
        if version.job:
            version.inputs, version.definition = dict(version.job.inputs), version.job.definition
        self.history[version.name][version.number] = self.stored[version.name, version.number] = version

    def rejected_among(self, ancestry: set[Version]) -> Version | None:
        return min(ancestry & self.rejected, key=repr, default=None)

    def is_pinned(self, job: Job) -> bool:
        return job.id in self.pinned or job.id.partition(".")[0] in self.pinned

    def recent_definitions(self, now: float) -> list[Definition]:
        """Those by which the leader may have decided."""
        return [self.definition, *(old for until, old in self.replaced if now - until < OVERLAP_SECONDS)]


def numbers_in(text: str) -> list[int]:
    """Of a text such as ``3-7+9``."""
    spans = (part.split("-") for part in text.split("+") if part)
    return [number for span in spans for number in range(int(span[0]), int(span[-1]) + 1)]
