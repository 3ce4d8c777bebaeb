"""The calls to the leader that are open to an untrusted node. Any call that is not in `OPEN` is closed.

Each method has the name of a call (`p2p.worker.dispatcher_client`) and the arguments of the leader's method,
which are checked against its annotations first. Naming another node is an error (403). An attempt that was not given to
the caller is treated like one that does not exist, because an honest node may report a job that was deleted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Sequence
from typing import Any, cast

from coordination import job_warnings
from coordination.errors import Refused
from coordination.job_warnings import JobWarning
from coordination.jobs.values import file_times
from coordination.jobs.values.images import Pin
from coordination.leader.attempts.attempt_notes import WorkerNote
from coordination.leader.attempts.attempt_reports import LiveMetrics
from coordination.leader.attempts.hangs import HangAnswer
from coordination.leader.attempts.heartbeats import Beat, LiveWarning
from coordination.leader.components import readiness
from coordination.leader.components.following import Announcement, FollowerNews, Poll, Receipt
from coordination.leader.permissions.job_secrets import SecretValues
from coordination.leader.snapshots.offers import OfferedSnapshots
from coordination.leader.snapshots.recorder import SnapshotReceipt
from coordination.leader.term.leases import AttemptId, ComponentReport, HangReport, SaveReport
from coordination.leader.term.rounds import WorkerCapacity
from coordination.leader.term.route_checks import ProbeListener, ProbeResult, RouteProbe
from coordination.leader.untrusted import capacity, formats
from coordination.leader.untrusted.file_calls import FileCalls
from coordination.leader.untrusted.formats import MOST_CHARS
from coordination.leader.versions import live_files
from coordination.leader.versions.live_files import WindowNews
from coordination.queue import commands as c
from coordination.queue.tables.attempt_notes import Facts
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.logs import EMPTY
from coordination.queue.tables.url_pins import UrlPin
from coordination.queue.versions.making import SaveHistory
from coordination.reads.granted import RankInAttempt
from coordination.scheduling.secret_releases import Recipient

OPEN = frozenset({
    "heartbeat", "keep", "finish", "describe", "secrets", "leave", "probes", "routes", "hangs", "metrics", "logs",
    "rungs", "resume", "image", "url", "resume_checks", "notes", "snapshots",
    "files", "cache", "cache_turn", "holders", "missing_files", "needed_files", "surplus_files", "old_snapshots",
    "hints", "departure", "components", "edition", "editions", "window", "published", "publish",
})  # fmt: skip
NOT_DEPOSITED = job_warnings.NOT_DEPOSITED(
    "its newest files are only on an untrusted node, until a trusted one has room: see p2pctl files usage"
)
MOST_SECONDS = 366 * 86_400  # of a notice, and the age of a snapshot
MOST_CANDIDATES, MOST_WARNINGS = 16, 100
_LEADERS_FACTS = ("noted", "clock_offset", "nodes", "silent", "inactive")


class NotDeposited(Exception):
    """A call names trees that the node must deposit first. `trees` has the attempt for each root."""

    def __init__(self, trees: dict[str, AttemptId]) -> None:
        super().__init__(f"{len(trees)} trees are not deposited")
        self.trees = trees


class UntrustedCalls(FileCalls):
    async def make(self, name: str, arguments: dict[str, Any]) -> Any:
        """Raises NotDeposited, what the leader's method raises, and Refused: 403, or 422 for an invalid value."""
        if name not in OPEN:
            raise Refused(403, f"{self.node} is an untrusted node, and may not do this", field="Authorization")
        try:
            await asyncio.to_thread(formats.check_arguments, getattr(UntrustedCalls, name), arguments)
            return await getattr(self, name)(**arguments)
        except ValueError as error:
            raise Refused(422, str(error), field="(body)") from None

    def capacity(self, reported: WorkerCapacity, *, worker: str) -> WorkerCapacity:
        """For the calls ``room`` and ``claim``, which are open too. Raises Refused."""
        self.check_own(worker, reported.free.node, (reported.total or reported.free).node)
        try:
            return capacity.checked(reported, self.leader.untrusted_nodes().get(self.node, {}))
        except ValueError as error:
            raise Refused(422, str(error), field="room") from None

    async def _given(self, items: Iterable[Sequence[Any]]) -> dict[tuple[str, int], RankInAttempt]:
        """Every item of a call starts with its job and attempt."""
        return await self.leader.grants.places(self.node, ((item[0], item[1]) for item in items))

    def _holds(self, item: Sequence[Any]) -> bool:
        return self.leader.leases.of_attempt(self.node, item[0], item[1]) is not None

    def _lacking(self, item: Sequence[Any], roots: Iterable[str]) -> dict[str, AttemptId]:
        """A root alone proves nothing. Without a deposit, the node could adopt the files of any job."""
        return {root: AttemptId(*item[:2]) for root in roots if not self.leader.grants.has_deposited(self.node, root)}

    def _show_wait(self, item: Sequence[Any], *, waits: bool) -> None:
        lease = self.leader.leases.of(self.node, item[0])
        if lease is not None and (waits or lease.warning == NOT_DEPOSITED):
            lease.warning = NOT_DEPOSITED if waits else None

    # -- attempts in progress ------------------------------------------------------------------------------------------

    async def heartbeat(
        self,
        worker: str,
        beats: list[Beat],
        first: bool,
        whole: bool = False,
        moving: Collection[AttemptId] = (),
        warnings: Collection[LiveWarning] = (),
        saves: Collection[SaveReport] = (),
        is_delayed: bool = False,
    ) -> tuple[list[AttemptId], list[AttemptId]]:
        self.check_own(worker)
        given = await self._given(beat.activity for beat in beats)
        own = await asyncio.to_thread(lambda: [_checked_beat(beat) for beat in beats if beat.activity[:2] in given])
        saves = [
            save for save in saves if abs(save.copy_seconds) <= MOST_SECONDS and len(save.short_of_disk) <= MOST_CHARS
        ]
        stale, cancelled = await self.leader.heartbeats.receive(
            worker, own, first=first, whole=whole, moving=moving, warnings=warnings, saves=saves, is_delayed=is_delayed
        )
        return [*stale, *(AttemptId(*beat.activity[:2]) for beat in beats if beat.activity[:2] not in given)], cancelled

    async def keep(self, worker: str, saved: tuple[c.Began, ...]) -> None:
        self.check_own(worker)
        own = tuple(item for item in saved if self._holds(item))
        for item in own:
            formats.check_time(item.started_ms)
            await asyncio.to_thread(formats.parsed, item.checkpoint)
        if own:
            await self.leader.heartbeats.keep_checkpoints(worker, own)

    async def describe(self, keys: list[AttemptId]) -> dict[tuple[str, int], dict[str, Any]]:
        return await self.leader.attempts.describe(list(await self._given(keys)))

    async def secrets(self, job: str, attempt: int, worker: str) -> SecretValues:
        self.check_own(worker)
        if not await self._given([(job, attempt)]):
            raise Refused(409, "the attempt is over")
        values = await self.leader.attempts.secrets_of(job, attempt, worker)
        record = await self.leader.ask(lambda reader: reader.job(job, history=False))
        if record is None:
            raise Refused(409, "the attempt is over")
        recipient = Recipient.of(worker, self.leader.untrusted_nodes().get(worker, {}).get("pool"))
        if names := self.leader.rounds.trust.unreleased(
            record, recipient
        ):  # it may have been withdrawn since the claim
            raise Refused(409, f"the secret {names[0]} is not released to the untrusted node {worker}")
        return values

    async def edition(self, worker: str, announcement: Announcement) -> Receipt:
        self.check_own(worker)
        place = (await self._given([announcement])).get(announcement[:2])
        if place is None or place.rank != announcement.rank:
            raise Refused(409, "the attempt is over")
        if lacking := self._lacking(announcement, announcement.roots):
            raise NotDeposited(lacking)
        return await self.leader.following.announce(worker, announcement)

    async def editions(self, worker: str, poll: Poll) -> FollowerNews:
        self.check_own(worker)
        return await self.leader.following.news(worker, poll)

    async def window(self, worker: str, job: str, attempt: int, path: str, has: str) -> WindowNews:
        self.check_own(worker)
        return await self.leader.live_files.window(worker, job, attempt, path, has)

    async def published(self, worker: str, job: str, attempt: int) -> SaveHistory:
        self.check_own(worker)
        return await self.leader.live_files.history(worker, job, attempt)

    async def publish(self, worker: str, job: str, attempt: int, saves: Sequence[c.SavedPath]) -> live_files.Receipt:
        self.check_own(worker)
        if not await self._given([(job, attempt)]):
            raise Refused(409, "the attempt is over")
        roots = [root for saved in saves for root in (saved.root, file_times.root_of(saved.times)) if root]
        if lacking := self._lacking((job, attempt), roots):
            raise NotDeposited(lacking)
        return await self.leader.live_files.publish(worker, job, attempt, saves)

    async def hangs(self, worker: str, reports: Sequence[HangReport]) -> list[HangAnswer]:
        self.check_own(worker)
        own = [report for report in reports if self._holds(report)]
        longest = max((len(hang.point + hang.evidence + hang.doubt) for hang in own), default=0)
        formats.require(longest <= formats.SMALL_BYTES, "reports: a text is too long")
        answers = dict(zip(own, await self.leader.hangs.receive(worker, own), strict=True))
        return [answers.get(report, HangAnswer(is_incomplete=True)) for report in reports]

    async def components(self, worker: str, reports: Sequence[ComponentReport]) -> list[readiness.ReadinessAnswer]:
        self.check_own(worker)
        own = list({report.job: report for report in reports if self._holds(report)}.values())
        longest = max(
            (len(part) for report in own for part in (report.network, report.ports, report.loopback_ports)), default=0
        )
        formats.require(longest <= readiness.MOST_PORTS, "reports: a value is too long")
        return await self.leader.readiness.exchange(worker, own)

    async def metrics(self, items: Sequence[LiveMetrics]) -> None:
        for item in filter(self._holds, items):
            summary = await asyncio.to_thread(formats.valid_metrics, item.summary)
            await self.leader.reports.note_metrics([item._replace(summary=summary)])

    async def rungs(self, job: str, attempt: int, values: Sequence[c.Rung], trend: float | None = None) -> bool:
        is_own = bool(await self._given([(job, attempt)]))
        return is_own and await self.leader.reports.reach_rungs(job, attempt, values, trend)

    async def resume(
        self, job: str, attempt: int, arguments: Sequence[str], warnings: str, details: list[JobWarning] | None = None
    ) -> None:
        if self._holds((job, attempt)):
            await self.leader.reports.note_resume(job, attempt, arguments, warnings, details)

    async def image(self, job: str, attempt: int, pulled: Pin | None, replaces: bool) -> Pin | None:
        """The node learns its job's image. Its own pull is not recorded, because other nodes would use that image."""
        is_own = await self._given([(job, attempt)])
        return await self.leader.reports.pin_image(job, attempt, None, False) if is_own else None

    async def url(self, job: str, attempt: int, url: str, found: UrlPin | None) -> UrlPin | None:
        if not await self._given([(job, attempt)]):
            return None
        return await self.leader.reports.pin_url(job, attempt, url, found and UrlPin(found.root, "", is_trusted=False))

    # -- reports that may arrive after an attempt is over --------------------------------------------------------------

    async def finish(self, items: tuple[c.AttemptDone, ...]) -> list[Refused | None]:
        """If some results wait for a deposit, the others are still recorded. The node then repeats all of them."""
        self.check_own(*(item.worker for item in items))
        given, lacking = await self._given(items), dict[str, AttemptId]()
        refusals: dict[int, Refused | None] = {}
        ready: dict[int, c.AttemptDone] = {}
        for n, item in enumerate(await asyncio.to_thread(list, map(_checked_result, items))):
            if items[n][:2] not in given:
                refusals[n] = Refused(409, f"this attempt was not given to {self.node}", field="attempt")
            elif isinstance(item, Refused):
                refusals[n] = item
            elif some := self._lacking(item, _roots_of(item.outputs) if item.outputs else ()):
                self._show_wait(item, waits=True)
                lacking |= some
            else:
                ready[n] = item
        refusals.update(zip(ready, await self.leader.results.finish(tuple(ready.values())), strict=True))
        if lacking:
            raise NotDeposited(lacking)
        return [refusals[n] for n in range(len(items))]

    async def snapshots(self, offers: Sequence[OfferedSnapshots]) -> SnapshotReceipt:
        """Like `finish`. A member of a gang offers only its own part of a snapshot."""
        given, lacking = await self._given(offers), dict[str, AttemptId]()
        serials = [offer.candidates[-1].serial if offer.candidates else 0 for offer in offers]
        ready: dict[int, OfferedSnapshots] = {}
        for n, offer in enumerate(offers):
            if given.get(offer[:2]) == (offer.rank, offer.nodes):
                checked, roots = await asyncio.to_thread(_checked_offer, offer)
                lacking |= (some := self._lacking(offer, roots))
                self._show_wait(offer, waits=bool(some))
                if not some:
                    ready[n] = checked
        receipt = await self.leader.snapshots.offer(list(ready.values()))
        if lacking:
            raise NotDeposited(lacking)
        recorded = dict(zip(ready, receipt.serials, strict=True))
        waits = dict(zip(ready, receipt.waits_ms, strict=True))
        serials = [recorded.get(n, serial) for n, serial in enumerate(serials)]
        return SnapshotReceipt(serials, receipt.clock_ms, [waits.get(n, 0) for n in range(len(offers))], receipt.ranks)

    async def logs(self, worker: str, root: str, items: Sequence[c.AttemptLog]) -> None:
        self.check_own(worker)
        given = await self._given(items)
        if own := [item._replace(rank=given[item[:2]].rank) for item in items if item[:2] in given]:
            for item in own:
                formats.check_time(item.at_ms)
            if root != EMPTY and (lacking := self._lacking(own[0], [root])):
                raise NotDeposited(lacking)
            await self.leader.reports.keep_logs(worker, root, own)

    async def resume_checks(self, items: Sequence[c.ResumeCheck]) -> None:
        given = await self._given(items)
        await self.leader.reports.keep_resume_checks([item for item in items if item[:2] in given])

    async def notes(self, worker: str, clock_ms: int, items: Sequence[WorkerNote]) -> None:
        self.check_own(worker)
        formats.check_time(clock_ms)
        given = await self._given(items)
        own = [item._replace(facts=_checked_facts(item.facts)) for item in items if item[:2] in given]
        await self.leader.reports.note_attempts(worker, clock_ms, own)

    # -- the node itself -----------------------------------------------------------------------------------------------

    async def leave(self, worker: str, seconds: float) -> None:
        self.check_own(worker)
        await self.leader.placement.leave(worker, min(max(seconds, 0), MOST_SECONDS))

    async def probes(self, worker: str, listener: ProbeListener) -> list[RouteProbe] | None:
        self.check_own(worker)
        formats.require(capacity.is_port(listener.port) and len(listener.key) <= 64, "listener: is out of range")
        addresses = tuple(filter(capacity.is_host, listener.addresses))
        return await self.leader.rounds.route_checks.next_probes(worker, listener._replace(addresses=addresses))

    async def routes(self, worker: str, results: list[ProbeResult]) -> None:
        """The addresses go to all members of a gang, so they must be among those that the target has announced."""
        self.check_own(worker)
        checks = self.leader.rounds.route_checks
        await checks.report(
            worker, [result for result in results if checks.addresses_of(result.node).issuperset(result.addresses)]
        )


def _checked_beat(beat: Beat) -> Beat:
    """Invalid progress must not cost the node's attempts their leases."""
    formats.check_time(beat.started_ms)
    try:
        formats.parsed(beat.activity.progress)
    except ValueError:
        return beat._replace(activity=beat.activity._replace(progress=None))
    return beat


def _roots_of(outputs: bytes) -> list[str]:
    roots = [tree.root for tree in (Outputs.unpacked(outputs), Outputs.project_in(outputs)) if tree is not None]
    times = (Outputs.times_in(tree) for tree in (outputs, Outputs.second_in(outputs)) if tree is not None)
    return [*roots, *filter(None, map(file_times.root_of, times))]


def _checked_result(item: c.AttemptDone) -> c.AttemptDone | Refused:
    try:
        return formats.checked_result(item)
    except ValueError as error:
        return Refused(422, str(error), field="items")


def _checked_offer(offer: OfferedSnapshots) -> tuple[OfferedSnapshots, list[str]]:
    """Also returns the roots that it names."""
    candidates, roots = [], list[str]()
    for candidate in offer.candidates[-MOST_CANDIDATES:]:
        snapshot = None if candidate.packed is None else formats.checked_snapshot(candidate.packed)
        roots += (tree.root for tree in (snapshot.trees.values() if snapshot else ()))
        age_ms = min(max(candidate.taken_age_ms, 0), MOST_SECONDS * 1000)
        candidates.append(candidate._replace(packed=snapshot.packed() if snapshot else None, taken_age_ms=age_ms))
    return offer._replace(candidates=tuple(candidates)), roots


def _checked_facts(facts: Facts) -> Facts:
    """Without the facts that the leader adds, such as the nodes that a slow attempt counts against."""
    own = {key: value for key, value in facts.items() if key not in _LEADERS_FACTS}
    return cast(
        Facts, {key: fact for key, fact in own.items() if type(fact) is not int or 0 <= fact <= formats.LAST_MS}
    )
