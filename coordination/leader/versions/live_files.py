"""Responds to the workers whose running jobs follow names or publish paths (`p2p.features.versions`).

The workers poll, and the queue has all the state, so a new leader needs no handover.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from coordination.errors import Refused
from coordination.jobs.series import place_of
from coordination.jobs.values import choices, file_times
from coordination.leader.core import LeaderCore
from coordination.leader.term.endings import Ending
from coordination.leader.versions.trimming import VersionTrimmer
from coordination.queue import commands as c
from coordination.queue import specs
from coordination.queue.specs import StoredSpec
from coordination.queue.tables.files import Outputs
from coordination.queue.versions.choosing import Window
from coordination.queue.versions.following import followed_inputs
from coordination.queue.versions.making import SaveHistory, SaveOutcome
from coordination.reads.reader import QueueReader

MOST_SAVES = 100  # in one offer


class WindowNews(NamedTuple):
    versions: str  # all that the window has now; see `choices.ranges_text`
    lacking: Window  # those of them that the worker does not have


class Receipt(NamedTuple):
    """The response to an offer. While the service must pause, there are no outcomes."""

    outcomes: list[SaveOutcome]
    keep: int  # how many published paths stay in its folder; 0: all
    pause: str  # the reason, or ""


class LiveFiles:
    """Its calls raise Refused (409) for an attempt that is over."""

    def __init__(self, leader: LeaderCore, trimmer: Callable[[], VersionTrimmer]) -> None:
        self._leader, self._trimmer = leader, trimmer

    async def window(self, worker: str, job: str, attempt: int, path: str, has: str) -> WindowNews:
        """`has` are the versions in the worker's folder."""
        leader = self._leader
        self._check_attempt(worker, job, attempt)

        def has_moved(reader: QueueReader) -> bool:
            if (given := followed_inputs(_spec(job, reader)).get(path)) is None:
                raise Refused(422, f"job {job} follows no name at that path", field="path")
            return reader.window_has_moved(given, leader.now_ms())

        def news(reader: QueueReader) -> WindowNews:
            given = followed_inputs(_spec(job, reader))[path]
            lacking = sorted(choices.numbers_of(given["versions"]) - choices.numbers_within(has, given["versions"]))
            rows = reader.versions_in(given["name"], choices.as_ranges(lacking))
            return WindowNews(given["versions"], [row[:3] for row in rows])

        if await leader.ask(has_moved):
            await leader.propose(c.MoveWindow(leader.now_ms(), job, attempt, path))
        found = await leader.ask(news)
        self._check_attempt(worker, job, attempt)  # otherwise it may be the window of the next attempt
        return found

    async def history(self, worker: str, job: str, attempt: int) -> SaveHistory:
        self._check_attempt(worker, job, attempt)
        return await self._leader.ask(lambda reader: reader.published_paths(job))

    async def publish(self, worker: str, job: str, attempt: int, saves: Sequence[c.SavedPath]) -> Receipt:
        """Without `saves`, it only tells the worker whether to pause."""
        leader = self._leader
        if not leader.rounds.endings.is_exiting(Ending(job, attempt, worker)):  # the queue decides about those
            self._check_attempt(worker, job, attempt)
        spec = await leader.ask(partial(_spec, job))
        if "service" not in spec or "publish" not in spec or len(saves) > MOST_SAVES:
            raise Refused(422, f"job {job} cannot publish these paths", field="saves")
        keep, pause = await self._limits(spec)
        if pause or not saves:
            return Receipt([], keep, pause)
        outcomes = await leader.propose(c.PublishPaths(leader.now_ms(), job, attempt, tuple(map(_checked, saves))))
        for hook in leader.hooks.files_put:
            hook()
        return Receipt(outcomes, keep, "")

    async def _limits(self, spec: StoredSpec) -> tuple[int, str]:
        """The fields `keep` and `pause` of a `Receipt`."""
        if (mark := place_of(spec)) is None:
            return 0, ""
        trimmer = self._trimmer()
        if any(held.series == mark["key"] for held in trimmer.held):
            await trimmer.run()  # the populator's next turn may be ten seconds away
        kind = self._leader.kinds.by_name.get(mark["key"].partition(" ")[0])
        pause = next((held.why for held in trimmer.held if held.series == mark["key"]), "")
        return (kind.keep or 0) if kind is not None else 0, pause

    def _check_attempt(self, worker: str, job: str, attempt: int) -> None:
        self._leader.check_leads()
        if self._leader.leases.of_attempt(worker, job, attempt) is None:
            raise Refused(409, "the attempt is over")


def _spec(job: str, reader: QueueReader) -> StoredSpec:
    return specs.parsed(reader.stored.spec_of(job) or b"{}")


def _checked(saved: c.SavedPath) -> c.SavedPath:
    """Raises Refused (422) for what the voters could not apply."""
    try:
        Outputs.of(saved._asdict())
        if len(saved.path) > 4_096 or len(saved.content) > 64 or abs(saved.mtime_us) >= 1 << 63:
            raise ValueError("a value is out of range")
    except ValueError as error:
        raise Refused(422, str(error), field="saves") from None
    return saved._replace(times=file_times.valid(saved.times))
