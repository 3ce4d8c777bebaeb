"""Calls the leader's dispatcher: directly on the leader, and otherwise as msgpack over ``POST /peer/desk/<call>``.

A call in progress is aborted when the leader changes. Nothing is retried here, because only `WorkerPullLoop` knows
which calls are safe to repeat. `serve` is the leader's side.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import asdict, replace
from typing import Any, Protocol

from coordination.errors import OutcomeUnknown, Refused
from coordination.jobs.features import FIRST_RELEASE, SECOND_RELEASE
from coordination.leader import live_metrics
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.cached_trees import CacheOffer, CacheReport, Listing, Request, Turn
from coordination.leader.files.departures import DepartureOrder, Remaining
from coordination.leader.files.holders import FilesReport
from coordination.leader.files.lost import Absence
from coordination.leader.files.reports import surplus_on
from coordination.leader.heartbeats import Beat
from coordination.leader.job_secrets import SecretValues
from coordination.leader.leases import ActivityReport, AttemptId, Notice
from coordination.leader.live_metrics import LiveMetrics
from coordination.leader.log_keeper import keep_logs
from coordination.leader.resume_check_keeper import keep_resume_checks
from coordination.leader.resume_keeper import note_resume
from coordination.leader.rounds import WorkerCapacity
from coordination.leader.rung_keeper import reach_rungs
from coordination.leader.snapshot_keeper import OldSnapshots, SnapshotReceipt
from coordination.leader.snapshot_offers import Candidate, SnapshotOffer
from coordination.queue.commands import AttemptDone, AttemptLog, Began, ResumeCheck, Rung, SpareSnapshot
from coordination.reads.files.spare_snapshots import Spare
from coordination.scheduling.fit import GpuOffer, Offer
from p2p.cluster.leader_tracker import Deposed, LeaderTracker
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.worker.allocations import Key

CALL_SECONDS = 3.0  # beyond what the call itself may wait
FINISH_SECONDS = 15.0
MAX_WAIT_SECONDS = 60.0
PATH = "/peer/desk"


class LeaderDispatcher(Protocol):
    def update_capacity(self, capacity: WorkerCapacity) -> None: ...
    def claim(self, worker: str, *, wait_seconds: float) -> Awaitable[tuple[list[dict[str, Any]], list[Notice]]]: ...
    def heartbeat(
        self, worker: str, beats: list[Beat], *, first: bool, whole: bool = False, moving: Collection[AttemptId] = ()
    ) -> Awaitable[tuple[list[AttemptId], list[AttemptId]]]: ...
    def keep(self, worker: str, saved: tuple[Began, ...]) -> Awaitable[None]: ...
    def send_metrics(self, items: Sequence[LiveMetrics]) -> Awaitable[None]: ...
    def offer_snapshots(self, offers: Sequence[SnapshotOffer]) -> Awaitable[SnapshotReceipt]: ...
    def note_resume(self, job: str, attempt: int, arguments: Sequence[str], warnings: str) -> Awaitable[None]: ...
    def reach_rungs(self, job: str, attempt: int, values: Sequence[Rung], trend: float) -> Awaitable[bool]: ...
    def keep_resume_checks(self, items: Sequence[ResumeCheck]) -> Awaitable[None]: ...
    def describe(self, keys: list[Key]) -> Awaitable[dict[Key, dict[str, Any]]]: ...
    def secrets_of(self, job: str, attempt: int, worker: str) -> Awaitable[SecretValues]: ...
    def finish(self, items: tuple[AttemptDone, ...]) -> Awaitable[list[Refused | None]]: ...
    def mono_ms(self) -> int: ...
    def leave(self, worker: str, seconds: float) -> Awaitable[None]: ...

    @property
    def mark(self) -> str: ...

    @property
    def leaders_seen(self) -> int: ...


class DispatcherClient:
    """Not thread-safe. Raises Refused (503) while no leader is known."""

    def __init__(self, node: str, dispatcher: Dispatcher, leadership: LeaderTracker, peers: PeerClient) -> None:
        self._node, self._local, self._leadership, self._peers = node, dispatcher, leadership, peers
        self._capacity: WorkerCapacity | None = None
        self._claiming = False  # a claim is waiting at a leader on another node
        self._capacity_task: asyncio.Task[None] | None = None
        self._mark = ""

    @property
    def mark(self) -> str:
        """This node's maintenance state: "cordoned", "draining" or ""."""
        return self._local.rounds.unschedulable.get(self._node, "") if self._local.leads else self._mark

    @property
    def leaders_seen(self) -> int:
        """Increases with every new term that has a leader."""
        return self._leadership.changes

    def mono_ms(self) -> int:
        return self._local.mono_ms()

    def update_capacity(self, capacity: WorkerCapacity) -> None:
        """Sets the capacity for the next claim, and sends it to a leader where a claim is already waiting."""
        self._capacity = capacity
        if self._local.leads:
            self._local.placement.update_capacity(capacity)
        elif self._claiming and (self._capacity_task is None or self._capacity_task.done()):
            self._capacity_task = asyncio.ensure_future(self._send_capacity())

    async def _send_capacity(self) -> None:
        sent: WorkerCapacity | None = None
        while self._claiming and self._capacity is not None and self._capacity is not sent:
            sent = self._capacity
            try:
                await self._call("room", capacity_message(sent), CALL_SECONDS)
            except (Refused, OutcomeUnknown):
                return  # the waiting claim will notice that itself

    async def claim(self, worker: str, *, wait_seconds: float) -> tuple[list[dict[str, Any]], list[Notice]]:
        if self._local.leads:
            if self._capacity is not None:
                self._local.placement.update_capacity(self._capacity)
            self._mark = self.mark  # used from the loss of leadership until the next leader responds
            return await self._local.placement.claim(worker, wait_seconds=wait_seconds)
        assert self._capacity is not None, "a worker must report its capacity before it claims"
        self._claiming = True
        try:
            body = {"worker": worker, **capacity_message(self._capacity), "wait_seconds": wait_seconds}
            response = await self._call("claim", body, wait_seconds + CALL_SECONDS, "jobs", "doomed")
        finally:
            self._claiming = False
            if self._capacity_task is not None:
                self._capacity_task.cancel()
                self._capacity_task = None
        self._mark = str(response.get("mark", ""))
        return response["jobs"], [Notice(*item) for item in response["doomed"]]

    async def heartbeat(
        self, worker: str, beats: list[Beat], *, first: bool, whole: bool = False, moving: Collection[AttemptId] = ()
    ) -> tuple[list[AttemptId], list[AttemptId]]:
        if self._local.leads:
            return await self._local.heartbeats.receive(worker, beats, first=first, whole=whole, moving=moving)
        packed_beats = [(*beat.activity, beat.started_ms) for beat in beats]
        body = {"worker": worker, "first": first, "whole": whole, "beats": packed_beats, "moving": list(moving)}
        response = await self._call("heartbeat", body, CALL_SECONDS, "stale", "cancelled")
        stale, cancelled = response.get("attempts") or (_oldest(beats, response[key]) for key in ("stale", "cancelled"))
        return [AttemptId(*attempt) for attempt in stale], [AttemptId(*attempt) for attempt in cancelled]

    async def keep(self, worker: str, saved: tuple[Began, ...]) -> None:
        """Makes the checkpoints of running attempts durable. An older leader responds with 404."""
        if self._local.leads:
            await self._local.heartbeats.keep_checkpoints(worker, saved)
            return
        await self._call("keep", {"worker": worker, "saved": [_shortened(item, 1) for item in saved]}, FINISH_SECONDS)

    async def send_metrics(self, items: Sequence[LiveMetrics]) -> None:
        """Updates the metrics of running attempts. An older leader responds with 404."""
        if self._local.leads:
            live_metrics.note(self._local.leases, items)
            return
        await self._call("metrics", {"items": list(items)}, CALL_SECONDS)

    async def offer_snapshots(self, offers: Sequence[SnapshotOffer]) -> SnapshotReceipt:
        """See `SnapshotKeeper.offer`."""
        if self._local.leads:
            return await self._local.snapshots.offer(offers)
        response = await self._call("snapshots", {"offers": list(offers)}, FINISH_SECONDS, "serials")
        return SnapshotReceipt(response["serials"], response["clock_ms"])

    async def keep_logs(self, worker: str, root: str, items: Sequence[AttemptLog]) -> None:
        """See `log_keeper.keep_logs`. An older leader responds with 404."""
        if self._local.leads:
            await keep_logs(self._local, worker, root, items)
            return
        await self._call("logs", {"worker": worker, "root": root, "items": list(items)}, FINISH_SECONDS)

    async def reach_rungs(self, job: str, attempt: int, values: Sequence[Rung], trend: float) -> bool:
        """See `rung_keeper.reach_rungs`."""
        if self._local.leads:
            return await reach_rungs(self._local, job, attempt, values, trend)
        body = {"job": job, "attempt": attempt, "values": list(values), "trend": trend}
        return bool((await self._call("rungs", body, FINISH_SECONDS)).get("stop"))

    async def note_resume(self, job: str, attempt: int, arguments: Sequence[str], warnings: str) -> None:
        """See `resume_keeper.note_resume`."""
        if self._local.leads:
            await note_resume(self._local, job, attempt, arguments, warnings)
            return
        body = {"job": job, "attempt": attempt, "arguments": list(arguments), "warnings": warnings}
        await self._call("resume", body, FINISH_SECONDS)

    async def keep_resume_checks(self, items: Sequence[ResumeCheck]) -> None:
        """See `resume_check_keeper.keep_resume_checks`. An older leader responds with 404."""
        if self._local.leads:
            await keep_resume_checks(self._local, items)
            return
        await self._call("resume_checks", {"items": list(items)}, FINISH_SECONDS)

    async def describe(self, keys: list[Key]) -> dict[Key, dict[str, Any]]:
        if self._local.leads:
            return await self._local.attempts.describe(keys)
        response = await self._call("describe", {"keys": keys}, CALL_SECONDS, "jobs")
        return {(job["id"], job["attempt"]): job for job in response["jobs"]}

    async def secrets_of(self, job: str, attempt: int, worker: str) -> SecretValues:
        """See `job_secrets.for_worker`."""
        if self._local.leads:
            return await self._local.attempts.secrets_of(job, attempt, worker)
        body = {"job": job, "attempt": attempt, "worker": worker}
        response = await self._call("secrets", body, FINISH_SECONDS, "values")
        return SecretValues(dict(response["values"]), response["version"])

    async def leave(self, worker: str, seconds: float) -> None:
        """Announces that this machine is reclaimed in `seconds`. It gets no new jobs, and the rest are moved."""
        if self._local.leads:
            await self._local.placement.leave(worker, seconds)
            return
        await self._call("leave", {"worker": worker, "seconds": seconds}, CALL_SECONDS)

    async def departure(self, node: str, remaining: Remaining | None, removal_ms: int) -> DepartureOrder:
        """Returns whether the node is drained for removal, and reports what it still has to hand over."""
        if self._local.leads:
            return _departure_order(self._local, node, remaining, removal_ms)
        body = {"node": node, "remaining": remaining and remaining._asdict(), "removal_ms": removal_ms}
        response = await self._call("departure", body, CALL_SECONDS, "leaving")
        return DepartureOrder(response["removal_ms"], response["jobs"], tuple(response["leaving"]))

    async def report_files(self, report: FilesReport) -> bool:
        """Returns whether the leader could use it, see `FileHolders.report`."""
        if self._local.leads:
            return await self._local.file_queries.report_files(report)
        # An older leader expects seven fields.
        body = {"report": report[:7], "free_bytes": report.free_bytes, "lacking_bytes": report.lacking_bytes}
        return bool((await self._call("files", body, CALL_SECONDS)).get("taken"))

    async def report_cache(self, report: CacheReport) -> bool:
        """Returns whether the leader could use it, see `CachedTrees.report`."""
        if self._local.leads:
            return await self._local.file_queries.report_cache(report)
        return bool((await self._call("cache", {"report": report}, CALL_SECONDS)).get("taken"))

    async def cache_turn(self, request: Request) -> Turn:
        """See `CachedTrees.turn`."""
        if self._local.leads:
            return self._local.files.cache_turn(request, self._local.mono_ms())
        response = await self._call("cache_turn", {"request": request}, CALL_SECONDS, "offers")
        offers = tuple(CacheOffer(id, root, note, tuple(nodes)) for id, root, note, nodes in response["offers"])
        return Turn(offers, response["maker"])

    async def holders(self, roots: Sequence[str]) -> dict[str, list[str]]:
        """The nodes that have each of these trees of files."""
        if self._local.leads:
            return {root: sorted(self._local.files.holders(root)) for root in roots}
        return dict((await self._call("holders", {"roots": list(roots)}, CALL_SECONDS))["holders"])

    async def needed_files(self, roots: Sequence[str]) -> set[str]:
        """The trees among `roots` that a name or a job needs."""
        if self._local.leads:
            return await self._local.ask(lambda reader: reader.files.needed(roots))
        return set((await self._call("needed_files", {"roots": list(roots)}, CALL_SECONDS, "needed"))["needed"])

    async def surplus_files(self, node: str, roots: Sequence[str], *, named: bool) -> set[str]:
        """See `file_reports.surplus_on`."""
        if self._local.leads:
            return await surplus_on(self._local, node, roots, named=named)
        body = {"node": node, "roots": list(roots), "named": named}
        return set((await self._call("surplus_files", body, CALL_SECONDS, "surplus"))["surplus"])

    async def old_snapshots(self, node: str) -> OldSnapshots:
        """See `SnapshotKeeper.old_on`. An older leader responds with 404."""
        if self._local.leads:
            return await self._local.snapshots.old_on(node)
        response = await self._call("old_snapshots", {"node": node}, CALL_SECONDS, "superseded", "spare")
        spare = [Spare(SpareSnapshot(*snapshot), tuple(roots)) for snapshot, roots in response["spare"]]
        return OldSnapshots(response["superseded"], spare)

    async def drop_snapshots(self, node: str, items: Sequence[SpareSnapshot]) -> None:
        """See `SnapshotKeeper.drop_spare`."""
        if self._local.leads:
            await self._local.snapshots.drop_spare(node, items)
        else:
            await self._call("drop_snapshots", {"node": node, "items": list(items)}, FINISH_SECONDS)

    async def missing_files(self, roots: Sequence[str]) -> dict[str, Absence]:
        """The needed trees among `roots` that no live node has, and why."""
        body = {"roots": list(roots)}
        if self._local.leads:
            response = await _missing_files(self._local, body)
        else:
            response = await self._call("missing_files", body, CALL_SECONDS, "missing")
        return {root: Absence(state, tuple(nodes), certain) for root, state, nodes, certain in response["missing"]}

    async def finish(self, items: tuple[AttemptDone, ...]) -> list[Refused | None]:
        if self._local.leads:
            return await self._local.results.finish(items)
        packed = [_shortened(item[:-1], 3) for item in items]
        response = await self._call("finish", {"items": packed}, FINISH_SECONDS, "answers")
        return [Refused(no[0], no[1], field=no[2]) if no is not None else None for no in response["answers"]]

    async def _call(self, call: str, body: dict[str, Any], seconds: float, *required: str) -> dict[str, Any]:
        """Calls the leader. The response must have a list under each `required` key."""
        leader = self._leadership.leader
        if leader.node is None or leader.address is None or leader.node == self._node:
            raise Refused(503, "no leader is known; nothing was done")
        request = self._peers.call("POST", leader.address, f"{PATH}/{call}", body, seconds=seconds)
        try:
            response = await self._leadership.unless_deposed(request)
        except Deposed as error:
            raise OutcomeUnknown(str(error)) from None
        except PeerUnreachable as error:
            if error.sent:
                raise OutcomeUnknown(f"leader {leader.node}: {error}") from None
            raise Refused(503, f"leader {leader.node} cannot be reached: {error}") from None
        except PeerRefused as error:
            if error.status == 504:
                raise OutcomeUnknown(error.detail) from None
            raise Refused(error.status, error.detail, field=error.field or "") from None
        if not isinstance(response, dict) or any(not isinstance(response.get(name), list) for name in required):
            raise OutcomeUnknown(f"leader {leader.node} sent a response that this version cannot read")
        return response


def _shortened(item: tuple[Any, ...], later: int) -> tuple[Any, ...]:
    """Drops up to `later` unset trailing fields, which older leaders cannot read."""
    length = len(item)
    while length > len(item) - later and item[length - 1] is None:
        length -= 1
    return tuple(item[:length])


def capacity_message(capacity: WorkerCapacity) -> dict[str, Any]:
    """Encodes a capacity. New fields go beside ``room``, because older leaders reject unknown fields inside it."""
    offers = [offer for offer in (capacity.free, capacity.total) if offer is not None]
    alone = sorted({gpu.uuid for offer in offers for gpu in offer.gpus if gpu.alone})
    features = sorted(capacity.free.features)
    message = {"room": pack_capacity(capacity), "alone": alone, "ports": capacity.ports, "features": features}
    if capacity.pool or capacity.host or capacity.leaves_in_ms is not None:
        message |= {"pool": capacity.pool, "host": capacity.host, "leaves_in_ms": capacity.leaves_in_ms}
    return message


def capacity_of(body: dict[str, Any]) -> WorkerCapacity:
    """Decodes `capacity_message`. Raises KeyError, TypeError or ValueError."""
    capacity, alone = unpack_capacity(body["room"]), frozenset(body.get("alone", ()))
    # The first two releases send no features. Only the second one sends ports.
    features = frozenset(map(str, body.get("features", SECOND_RELEASE if "ports" in body else FIRST_RELEASE)))

    def marked(offer: Offer) -> Offer:
        gpus = tuple(replace(gpu, alone=gpu.uuid in alone) for gpu in offer.gpus)
        return replace(offer, gpus=gpus, features=features)

    ports = tuple(int(port) for port in body.get("ports", ()))
    total = marked(capacity.total) if capacity.total is not None else None
    pool, host, left = str(body.get("pool", "")), str(body.get("host", "")), body.get("leaves_in_ms")
    leaves_in_ms = None if left is None else int(left)
    return WorkerCapacity(marked(capacity.free), total, capacity.max_jobs, ports, pool, host, leaves_in_ms)


def pack_capacity(capacity: WorkerCapacity) -> Any:
    """The capacity in its first wire format, which lacks `GpuOffer.alone`, ports and features."""
    return [_packed(capacity.free), _packed(capacity.total) if capacity.total is not None else None, capacity.max_jobs]


def _packed(offer: Offer) -> dict[str, Any]:
    packed = asdict(offer)
    del packed["features"]
    for gpu in packed["gpus"]:
        del gpu["alone"]
    return packed


def unpack_capacity(value: Any) -> WorkerCapacity:
    free, total, max_jobs = value
    return WorkerCapacity(_offer(free), _offer(total) if total is not None else None, int(max_jobs))


def _offer(value: dict[str, Any]) -> Offer:
    return Offer(**{**value, "gpus": tuple(_gpu(gpu) for gpu in value["gpus"])})


def _gpu(value: dict[str, Any]) -> GpuOffer:
    return GpuOffer(**{**value, "links": tuple(value.get("links", ()))})


Handler = Callable[[Dispatcher, dict[str, Any]], Awaitable[dict[str, Any]]]


async def _update_capacity(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    dispatcher.placement.update_capacity(capacity_of(body))
    return {}


async def _claim(dispatcher: Dispatcher, body: dict[str, Any], gone: Callable[[], bool]) -> dict[str, Any]:
    dispatcher.placement.update_capacity(capacity_of(body))
    seconds = min(max(float(body["wait_seconds"]), 0.0), MAX_WAIT_SECONDS)
    jobs, doomed = await dispatcher.placement.claim(str(body["worker"]), wait_seconds=seconds, gone=gone)
    mark = dispatcher.rounds.unschedulable.get(str(body["worker"]), "")
    return {"jobs": jobs, "doomed": [list(item) for item in doomed], "mark": mark}


async def _heartbeat(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    beats = [Beat(ActivityReport(*beat[:-1]), beat[-1]) for beat in body["beats"]]
    first, whole = bool(body["first"]), bool(body.get("whole", False))
    moving = {AttemptId(str(job), int(attempt)) for job, attempt in body.get("moving", ())}
    stale, cancelled = await dispatcher.heartbeats.receive(
        str(body["worker"]), beats, first=first, whole=whole, moving=moving
    )
    old_form = {"stale": [attempt.job for attempt in stale], "cancelled": [attempt.job for attempt in cancelled]}
    return {**old_form, "attempts": [stale, cancelled]}


def _oldest(beats: list[Beat], ids: list[str]) -> list[tuple[str, int]]:
    """Maps the job ids in an older leader's response to attempts. A node may hold two attempts of a job while the
    fenced one is still stopping, so an id that is listed n times means the n oldest."""
    left = sorted((beat.activity.job, beat.activity.attempt) for beat in beats)
    found = []
    for id in ids:
        attempt = next((attempt for attempt in left if attempt[0] == id), None)
        if attempt is not None:
            left.remove(attempt)
            found.append(attempt)
    return found


async def _keep(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    await dispatcher.heartbeats.keep_checkpoints(str(body["worker"]), tuple(Began(*item) for item in body["saved"]))
    return {}


async def _metrics(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    live_metrics.note(dispatcher.leases, [LiveMetrics(*item) for item in body["items"]])
    return {}


async def _snapshots(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    offers = [
        SnapshotOffer(
            str(job), int(attempt), int(rank), int(nodes), bool(ended), tuple(Candidate(*one) for one in some)
        )
        for job, attempt, rank, nodes, ended, some in body["offers"]
    ]
    return (await dispatcher.snapshots.offer(offers))._asdict()


async def _old_snapshots(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    return (await dispatcher.snapshots.old_on(str(body["node"])))._asdict()


async def _drop_snapshots(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    items = [SpareSnapshot(str(job), int(attempt), int(n)) for job, attempt, n in body["items"]]
    await dispatcher.snapshots.drop_spare(str(body["node"]), items)
    return {}


async def _logs(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    await keep_logs(dispatcher, str(body["worker"]), str(body["root"]), [AttemptLog(*item) for item in body["items"]])
    return {}


async def _rungs(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    values = [Rung(*one) for one in body["values"]]
    return {"stop": await reach_rungs(dispatcher, str(body["job"]), int(body["attempt"]), values, body.get("trend"))}


async def _resume(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    arguments = [str(word) for word in body["arguments"]]
    await note_resume(dispatcher, str(body["job"]), int(body["attempt"]), arguments, str(body["warnings"]))
    return {}


async def _resume_checks(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    await keep_resume_checks(dispatcher, [ResumeCheck(*item) for item in body["items"]])
    return {}


async def _describe(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    found = await dispatcher.attempts.describe([(str(job), int(attempt)) for job, attempt in body["keys"]])
    return {"jobs": list(found.values())}


async def _secrets(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    found = await dispatcher.attempts.secrets_of(str(body["job"]), int(body["attempt"]), str(body["worker"]))
    return {"values": list(found.values.items()), "version": found.version}


async def _finish(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    answers = await dispatcher.results.finish(tuple(AttemptDone(*item) for item in body["items"]))
    return {"answers": [None if answer is None else [answer.status, answer.detail, answer.field] for answer in answers]}


async def _leave(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    await dispatcher.placement.leave(str(body["worker"]), float(body["seconds"]))
    return {}


def _departure_order(dispatcher: Dispatcher, node: str, remaining: Remaining | None, removal_ms: int) -> DepartureOrder:
    maintenance = dispatcher.maintenance
    if remaining is not None:
        maintenance.departures.note(node, remaining, removal_ms)
    jobs = len(dispatcher.leases.by_worker.get(node, ()))
    return DepartureOrder(maintenance.removal_ms(node), jobs, maintenance.departing())


async def _departure(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    sent = body["remaining"]
    remaining = Remaining(*(sent[name] for name in Remaining._fields)) if sent else None
    return _departure_order(dispatcher, str(body["node"]), remaining, int(body["removal_ms"]))._asdict()


async def _files(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    node, life, number, gained, lost, whole, more = body["report"]
    report = FilesReport(str(node), str(life), int(number), tuple(gained), tuple(lost), bool(whole), bool(more))
    if body.get("free_bytes") is not None:
        report = report._replace(free_bytes=int(body["free_bytes"]))
    if body.get("lacking_bytes") is not None:
        report = report._replace(lacking_bytes=int(body["lacking_bytes"]))
    return {"taken": await dispatcher.file_queries.report_files(report)}


async def _cache(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    node, whole, changed, lost = body["report"]
    listings = tuple(
        Listing(str(id), tuple(map(str, tags)), str(key), str(root), bytes(note))
        for id, tags, key, root, note in changed
    )
    return {
        "taken": await dispatcher.file_queries.report_cache(
            CacheReport(str(node), bool(whole), listings, tuple(map(str, lost)))
        )
    }


async def _cache_turn(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    node, key, state, rejected = body["request"]
    request = Request(str(node), str(key), str(state), tuple(rejected))
    return dispatcher.files.cache_turn(request, dispatcher.mono_ms())._asdict()


async def _holders(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    return {"holders": {str(root): sorted(dispatcher.files.holders(str(root))) for root in body["roots"]}}


async def _needed_files(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    roots = [str(root) for root in body["roots"]]
    return {"needed": list(await dispatcher.ask(lambda reader: reader.files.needed(roots)))}


async def _surplus_files(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    roots = [str(root) for root in body["roots"]]
    return {"surplus": list(await surplus_on(dispatcher, str(body["node"]), roots, named=bool(body["named"])))}


async def _missing_files(dispatcher: Dispatcher, body: dict[str, Any]) -> dict[str, Any]:
    found = ((str(root), dispatcher.files.absence(str(root))) for root in body["roots"])
    return {"missing": [[root, *absence] for root, absence in found if absence is not None]}


_HANDLERS: dict[str, Handler] = {
    "room": _update_capacity,
    "heartbeat": _heartbeat,
    "keep": _keep,
    "metrics": _metrics,
    "snapshots": _snapshots,
    "old_snapshots": _old_snapshots,
    "drop_snapshots": _drop_snapshots,
    "logs": _logs,
    "rungs": _rungs,
    "resume": _resume,
    "resume_checks": _resume_checks,
    "describe": _describe,
    "secrets": _secrets,
    "finish": _finish,
    "leave": _leave,
    "departure": _departure,
    "files": _files,
    "cache": _cache,
    "cache_turn": _cache_turn,
    "holders": _holders,
    "needed_files": _needed_files,
    "surplus_files": _surplus_files,
    "missing_files": _missing_files,
}


async def serve(
    dispatcher: Dispatcher, call: str, body: dict[str, Any], gone: Callable[[], bool]
) -> dict[str, Any] | None:
    """The leader's side of a call; None if there is no such call. Raises what the dispatcher raises, and KeyError,
    TypeError, ValueError or IndexError for a malformed body."""
    dispatcher.check_leads()
    if call == "claim":
        return await _claim(dispatcher, body, gone)
    handler = _HANDLERS.get(call)
    return await handler(dispatcher, body) if handler is not None else None
