"""A *series* is the jobs that the populator, loops and schedules submit for one kind and one combination of its `vary`.

Each series has its own trigger (`populate.after`), `keep` and count of failures. The leader marks its jobs, and
`coordination.queue.versions` tracks them. Pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final, Literal, NamedTuple, NotRequired

from typing_extensions import TypedDict

KEY_PREFIX = "after:"  # of the unique key of a triggered job
MARK: Final = "series"  # its key in a job's spec
REPLACED = "replaced"  # among the totals of a kind: its jobs that were withdrawn for another definition
STARTS = "starts"  # likewise: the starts of its instances, each of which has used a seed
PAUSE_AFTER_FAILURES = 10  # in a row, of a kind with `pending`; more jobs would only waste resources

# Who has submitted a job: the populator, a loop or a schedule, or anyone else.
Submitter = Literal["populator", "recurring", "user"]


class JobSeries(NamedTuple):
    kind: str
    params: tuple[tuple[str, str], ...] = ()  # the texts of `Variants.identifying`, sorted by name

    @property
    def key(self) -> str:
        """Such as ``training size=9``. The queue stores it."""
        return " ".join(filter(None, [self.kind, self.values]))

    @property
    def values(self) -> str:
        return " ".join(f"{name}={text}" for name, text in self.params)

    @property
    def axes(self) -> str:
        """The names of its params."""
        return " ".join(name for name, _ in self.params)

    def continues(self, other: Mapping[str, str]) -> bool:
        """Whether this series takes over from one of its kind with these params, as after a change of `vary`."""
        return all(other.get(name, text) == text for name, text in self.params)

    @property
    def unique_key(self) -> str:
        return f"{KEY_PREFIX}{self.kind}/{blake2b(self.key.encode(), digest_size=8).hexdigest()}"


class SeriesMark(TypedDict):
    """A job's place in a series. A user's job has one only to read `@new`, and is not part of the series."""

    key: str
    params: Mapping[str, str]  # see `JobSeries`
    by: Submitter
    definition: NotRequired[str]  # of the populator's jobs: a digest of the kind (`definition_digests`)
    after: NotRequired[Mapping[str, int]]  # the trigger that has submitted it
    seed: NotRequired[str]  # of an instance: the param that gets a new value at each start


def place_of(spec: Mapping[str, Any]) -> SeriesMark | None:
    """The mark in a stored spec, if its job is part of a series."""
    mark: SeriesMark | None = spec.get(MARK)
    return mark if mark is not None and mark["by"] != "user" else None


def counted_jobs(totals: Mapping[tuple[str, str], int], kind: str) -> int:
    """The number of a kind's jobs that count towards its `total`. `totals` are the queue's."""
    return totals.get((kind, "submitted"), 0) - totals.get((kind, REPLACED), 0)


def series_of(kind: str, mark: SeriesMark) -> JobSeries:
    return JobSeries(kind, tuple(sorted(mark["params"].items())))
