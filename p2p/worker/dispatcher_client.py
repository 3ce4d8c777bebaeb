"""Calls the leader's dispatcher: directly on the leader, and otherwise as msgpack over ``POST /peer/desk/<call>``.

Each `DispatcherCall` is declared once, in `DispatcherClient`, and `serve` is the leader's side. Nodes of 0.6.0 send and
read the same messages, so their forms must not change.

A call in progress is aborted when the leader changes. Nothing is retried here, because only the caller knows which
calls are safe to repeat.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass, fields, replace
from functools import partial
from typing import Any, ClassVar, Generic, ParamSpec, TypeVar, cast

from coordination.errors import OutcomeUnknown, Refused
from coordination.jobs.values.images import Pin
from coordination.leader.attempts.attempt_notes import WorkerNote
from coordination.leader.attempts.attempt_reports import LiveMetrics
from coordination.leader.attempts.hangs import HangAnswer
from coordination.leader.attempts.heartbeats import LONGEST_DELAY_MS, Beat, LiveWarning
from coordination.leader.components import following, readiness
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.files.cached_trees import CacheOffer, CacheReport, CacheRequest, CacheTurn, ListedCacheEntry
from coordination.leader.files.departures import DepartureOrder, Remaining
from coordination.leader.files.holders import FilesReport
from coordination.leader.files.lost import Absence
from coordination.leader.permissions.job_secrets import SecretValues
from coordination.leader.placing.grants import Rights
from coordination.leader.placing.next_hosts import Hint
from coordination.leader.snapshots.offers import CandidateSnapshot, OfferedSnapshots
from coordination.leader.snapshots.recorder import OldSnapshots, SnapshotReceipt
from coordination.leader.term.leases import (
    ActivityReport,
    AttemptId,
    ComponentReport,
    Exit,
    HangReport,
    SaveReport,
    StopNotice,
)
from coordination.leader.term.rounds import WorkerCapacity
from coordination.leader.term.route_checks import ProbeListener, ProbeResult, RouteProbe
from coordination.leader.untrusted.calls import NotDeposited, UntrustedCalls
from coordination.leader.versions import live_files
from coordination.queue.commands import AttemptDone, AttemptLog, Began, ResumeCheck, Rung, SavedPath, SpareSnapshot
from coordination.queue.tables.url_pins import UrlPin
from coordination.queue.versions.making import SaveHistory, SaveOutcome
from coordination.reads.files.spare_snapshots import Spare
from coordination.reads.progress import BarProgress
from coordination.retries import STEADY
from coordination.scheduling.fit import GpuOffer, Offer
from coordination.space.amounts import Space, StoreSpace
from p2p.cluster.leader_tracker import Deposed, KnownLeader, LeaderTracker
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable

CALL_SECONDS = 3.0  # beyond what the call itself may wait
SLOW_CALL_SECONDS = 15.0
MAX_WAIT_SECONDS = 60.0
PATH = "/peer/desk"
NOT_DEPOSITED = "not_deposited"  # the only key of a response that requests deposits from an untrusted node
CAPACITY = "capacity"  # in ``finish``, a `capacity_message`; in its response, whether the leader has read that


P = ParamSpec("P")
R = TypeVar("R")
Body = dict[str, Any]
Decode = Callable[[Any], Any]


@dataclass(frozen=True)
class _Request:
    """`encode` takes a call's arguments, and `decode` returns them by name."""

    encode: Callable[..., Body]
    decode: Callable[[Body], dict[str, Any]]


@dataclass(frozen=True)
class _Response:
    """`decode` gets the response and its request. A readable response has a list under each key in `lists`."""

    encode: Callable[[Any], Body]
    decode: Callable[[Body, Body], Any]
    lists: tuple[str, ...] = ()


_NOTHING = _Response(lambda _: {}, lambda response, _: None)


@dataclass(frozen=True)
class DispatcherCall(Generic[P, R]):
    """A method of `DispatcherClient` that has the signature of the leader's `method`."""

    name: str
    method: Callable[[Dispatcher], Callable[P, Coroutine[Any, Any, R]]]
    request: _Request
    response: _Response = _NOTHING
    carries_capacity: bool = False
    seconds: ClassVar[float] = CALL_SECONDS

    def __get__(self, client: DispatcherClient, owner: type) -> Callable[P, Coroutine[Any, Any, R]]:
        return partial(self._send, client)

    async def _send(self, client: DispatcherClient, /, *args: P.args, **kwargs: P.kwargs) -> R:
        if client._local.leads:
            return await self.method(client._local)(*args, **kwargs)
        body = self.request.encode(*args, **kwargs)
        call = client._call_with_capacity if self.carries_capacity else client._call
        result: R = self.response.decode(await call(self.name, body, self.seconds, *self.response.lists), body)
        return result


class SlowCall(DispatcherCall[P, R]):
    """A call that may wait for the journal, or for the store of secrets."""

    seconds = SLOW_CALL_SECONDS


class VitalCall(DispatcherCall[P, R]):
    """A call that must get through a full uplink. Its duration lengthens the limits of the other calls."""

    seconds = LONGEST_DELAY_MS / 1000


# -- the usual messages ------------------------------------------------------------------------------------------------


def _fields(encode: Callable[..., Body] | None = None, /, **decoders: Decode) -> _Request:
    """A request with a key for each argument, in their order. One that has a default may be omitted."""
    return _Request(
        encode or (lambda *args, **kwargs: dict(zip(decoders, args, strict=False)) | kwargs),
        lambda body: {name: decode(body[name]) for name, decode in decoders.items() if name in body},
    )


def _with_details(rows: str, request: _Request) -> _Request:
    """The `details` of these rows have a key of their own."""

    def decode(body: Body) -> dict[str, Any]:
        arguments = request.decode(body)
        if "details" in body:
            pairs = zip(arguments[rows], body["details"], strict=True)
            arguments[rows] = type(arguments[rows])(row._replace(details=details) for row, details in pairs)
        return arguments

    return _Request(request.encode, decode)


def _details_of(rows: Collection[LiveWarning | LiveMetrics | AttemptDone]) -> Body:
    return {"details": [row.details for row in rows]} if any(row.details for row in rows) else {}


def _same(value: Any) -> Any:
    return value


def _each(decode: Decode, container: Decode = list) -> Decode:
    return lambda values: container(map(decode, values))


def _row(kind: Callable[..., Any], *decoders: Decode) -> Decode:
    """Decodes a named tuple. Without `decoders`, its fields are taken as they are."""
    if not decoders:
        return lambda row: kind(*row)
    return lambda row: kind(*(decode(value) for decode, value in zip(decoders, row, strict=True)))


def _flag(key: str) -> _Response:
    return _Response(lambda flag: {key: flag}, lambda response, _: bool(response.get(key)))


def _listed(key: str, encode: Decode, decode: Decode) -> _Response:
    return _Response(lambda result: {key: encode(result)}, lambda response, _: decode(response[key]), (key,))


def _record(kind: Callable[..., Any], *lists: str, **decoders: Decode) -> _Response:
    """A named tuple, with a key for each field."""
    return _Response(
        lambda result: result._asdict(),
        lambda response, _: kind(*(decode(response[name]) for name, decode in decoders.items())),
        lists,
    )


# -- messages that have another form -----------------------------------------------------------------------------------


def _encode_beats(
    worker: str,
    beats: list[Beat],
    *,
    first: bool,
    whole: bool = False,
    moving: Collection[AttemptId] = (),
    warnings: Collection[LiveWarning] = (),
    saves: Collection[SaveReport] = (),
    is_delayed: bool = False,
) -> Body:
    rows = [(*beat.activity, beat.started_ms) for beat in beats]
    body = {"worker": worker, "first": first, "whole": whole, "beats": rows, "moving": list(moving)}
    body |= {"saves": saves} if saves else {}
    body |= {"is_delayed": True} if is_delayed else {}
    return {**body, "warnings": [warning[:-1] for warning in warnings], **_details_of(warnings)} if warnings else body


def _decode_beat(row: list[Any]) -> Beat:
    return Beat(ActivityReport(*row[:-1]), row[-1])


def _encode_kills(kills: tuple[list[AttemptId], list[AttemptId]]) -> Body:
    """A worker of 0.6.0 requires the two lists of jobs, although it reads only the attempts."""
    stale, cancelled = ([attempt.job for attempt in some] for some in kills)
    return {"stale": stale, "cancelled": cancelled, "attempts": kills}


def _decode_kills(response: Body, request: Body) -> tuple[list[AttemptId], list[AttemptId]]:
    stale, cancelled = response["attempts"]
    return [AttemptId(*attempt) for attempt in stale], [AttemptId(*attempt) for attempt in cancelled]


def _shortened(item: tuple[Any, ...], later: int) -> tuple[Any, ...]:
    """Drops up to `later` unset trailing fields."""
    length = len(item)
    while length > len(item) - later and item[length - 1] is None:
        length -= 1
    return tuple(item[:length])


def _encode_checkpoints(worker: str, saved: tuple[Began, ...]) -> Body:
    return {"worker": worker, "saved": [_shortened(item, 1) for item in saved]}


def _encode_results(items: tuple[AttemptDone, ...]) -> Body:
    rows = [_shortened(item[:-2], 3) for item in items]  # only the leader sets `is_final`
    return {"items": rows, **_details_of(items)}


def _encode_metrics(items: Sequence[LiveMetrics]) -> Body:
    """The bars have a key of their own."""
    bars = {"bars": [item.bar for item in items]} if any(item.bar for item in items) else {}
    return {"items": [item[:-2] for item in items], **_details_of(items), **bars}


def _decode_metrics(body: Body) -> dict[str, Any]:
    items = [LiveMetrics(*row) for row in body["items"]]
    if "bars" in body:
        items = [item._replace(bar=bar and BarProgress(*bar)) for item, bar in zip(items, body["bars"], strict=True)]
    return {"items": items}


def _encode_departure(node: str, remaining: Remaining | None, removal_ms: int) -> Body:
    return {"node": node, "remaining": remaining and remaining._asdict(), "removal_ms": removal_ms}


def _decode_remaining(sent: Body | None) -> Remaining | None:
    return Remaining(*(sent[name] for name in Remaining._fields)) if sent else None


def _hint(row: list[Any]) -> Hint:
    return Hint(*row[: len(Hint._fields)])


def _pin(row: list[Any] | None) -> Pin | None:
    return Pin(*row[: len(Pin._fields)]) if row else None


def _url_pin(row: list[Any] | None) -> UrlPin | None:
    return UrlPin(str(row[0]), str(row[1]), bool(row[2])) if row else None


def _encode_files(report: FilesReport) -> Body:
    """The row has seven fields, and the others have keys of their own."""
    body: dict[str, Any] = {"report": report[:7], "free_bytes": report.free_bytes}
    if (space := report.space) is not None:
        amounts = [astuple(amount) for amount in (space.capacity, space.room, space.lacking)]
        body["space"] = [*amounts, space.is_full]
    return {**body, "hole_bytes": dict(report.hole_bytes)} if report.hole_bytes else body


def _decode_files(body: Body) -> dict[str, FilesReport]:
    report = _row(FilesReport, str, str, int, tuple, tuple, bool, bool)(body["report"])
    free_bytes = None if body.get("free_bytes") is None else int(body["free_bytes"])
    holes = {str(root): int(size) for root, size in dict(body.get("hole_bytes", ())).items()}
    return {"report": report._replace(free_bytes=free_bytes, space=_decode_space(body), hole_bytes=holes)}


def _decode_space(body: Body) -> StoreSpace | None:
    if "space" not in body:
        return None
    *amounts, is_full = body["space"][:4]
    capacity, room, lacking = (Space(int(size), int(inodes)) for size, inodes in amounts)
    return StoreSpace(capacity, room, lacking, bool(is_full))


def _encode_offers(offers: Sequence[OfferedSnapshots]) -> Body:
    """A row has six fields."""
    return {"offers": [offer[:6] for offer in offers], "copying": [offer.is_copying for offer in offers]}


def _decode_offers(body: Body) -> dict[str, list[OfferedSnapshots]]:
    offers = zip(map(_SNAPSHOT_OFFER, body["offers"]), body["copying"], strict=True)
    return {"offers": [offer._replace(is_copying=bool(is_copying)) for offer, is_copying in offers]}


def _decode_receipt(response: Body, request: Body) -> SnapshotReceipt:
    return SnapshotReceipt(response["serials"], response["clock_ms"], response["waits_ms"], response["ranks"])


_ATTEMPT, _TEXTS = _row(AttemptId, str, int), _each(str, tuple)
_SNAPSHOT_OFFER = _row(OfferedSnapshots, str, int, int, int, bool, _each(_row(CandidateSnapshot), tuple))
_CACHE_REPORT = _row(CacheReport, str, bool, _each(_row(ListedCacheEntry, str, _TEXTS, str, str, bytes), tuple), _TEXTS)
_LISTENER = _row(ProbeListener, int, bytes, _TEXTS)
_PROBES = _Response(
    lambda probes: {"probes": probes or [], "over": probes is None},
    lambda response, _: (
        None if response["over"] else [RouteProbe(node, _LISTENER(at)) for node, at in response["probes"]]
    ),
    ("probes",),
)
_REFUSALS = _listed(
    "answers",
    _each(lambda no: None if no is None else [no.status, no.detail, no.field]),
    _each(lambda no: None if no is None else Refused(no[0], no[1], field=no[2])),
)
_JOBS = _listed("jobs", lambda jobs: [*jobs.values()], lambda jobs: {(job["id"], job["attempt"]): job for job in jobs})
_SECRETS = _Response(
    lambda found: {
        "values": list(found.values.items()),
        "version": found.version,
        "credentials": list(found.credentials.items()),
    },
    lambda response, _: SecretValues(
        dict(response["values"]), response["version"], dict(response.get("credentials", ()))
    ),
    ("values",),
)
_ABSENCES = _listed(
    "missing",
    lambda missing: [[root, *absence] for root, absence in missing.items()],
    lambda rows: {root: Absence(state, tuple(nodes), certain) for root, state, nodes, certain in rows},
)


_SERIAL = _row(following.Serial, int, int, int)
_TICKET = _row(following.Ticket, int, int)
_ANNOUNCEMENT = _row(following.Announcement, str, int, int, str, str, int, _each(str), str, int, int, _TICKET)
_EDITION = _row(following.FolderOffer, str, int, _SERIAL, list, str, str)


def _decode_serials(serials: Body) -> dict[str, following.Serial]:
    return {name: _SERIAL(serial) for name, serial in serials.items()}


class DispatcherClient:
    """Not thread-safe. Raises Refused (503) while no leader is known."""

    heartbeat = VitalCall(
        "heartbeat",
        lambda d: d.heartbeats.receive,
        _with_details(
            "warnings",
            _fields(
                _encode_beats,
                worker=str,
                beats=_each(_decode_beat),
                first=bool,
                whole=bool,
                moving=_each(_ATTEMPT, set),
                warnings=_each(_row(LiveWarning, str, int, str)),
                saves=_each(lambda row: SaveReport(*row[: len(SaveReport._fields)])),
                is_delayed=bool,
            ),
        ),
        _Response(_encode_kills, _decode_kills, ("attempts",)),
    )
    keep = SlowCall(
        "keep",
        lambda d: d.heartbeats.keep_checkpoints,
        _fields(_encode_checkpoints, worker=str, saved=_each(_row(Began), tuple)),
    )
    finish = SlowCall(
        "finish",
        lambda d: d.results.finish,
        _with_details("items", _fields(_encode_results, items=_each(_row(AttemptDone), tuple))),
        _REFUSALS,
        carries_capacity=True,
    )
    describe = VitalCall("describe", lambda d: d.attempts.describe, _fields(keys=_each(_ATTEMPT)), _JOBS)
    secrets_of = SlowCall(
        "secrets", lambda d: d.attempts.secrets_of, _fields(job=str, attempt=int, worker=str), _SECRETS
    )
    leave = DispatcherCall("leave", lambda d: d.placement.leave, _fields(worker=str, seconds=float))
    next_probes = SlowCall(
        "probes", lambda d: d.rounds.route_checks.next_probes, _fields(worker=str, listener=_LISTENER), _PROBES
    )
    report_routes = DispatcherCall(
        "routes",
        lambda d: d.rounds.route_checks.report,
        _fields(worker=str, results=_each(_row(ProbeResult, str, _TEXTS, str))),
    )

    hints = DispatcherCall(
        "hints", lambda d: d.placement.next_hosts.hints, _fields(worker=str), _listed("hints", list, _each(_hint))
    )

    report_components = DispatcherCall(
        "components",
        lambda d: d.readiness.exchange,
        _fields(worker=str, reports=_each(_row(ComponentReport))),
        _listed(
            "answers", list, _each(_row(readiness.ReadinessAnswer, str, int, str, _each(_row(readiness.NeededPort))))
        ),
    )
    may_connect = DispatcherCall(
        "may_connect", lambda d: d.readiness.may_connect, _fields(node=str, job=str, port=int), _flag("may")
    )

    report_hangs = DispatcherCall(
        "hangs",
        lambda d: d.hangs.receive,
        _fields(worker=str, reports=_each(_row(HangReport))),
        _listed("answers", list, _each(_row(HangAnswer))),
    )
    send_metrics = DispatcherCall(
        "metrics",
        lambda d: d.reports.note_metrics,
        _with_details("items", _Request(_encode_metrics, _decode_metrics)),
    )
    keep_logs = SlowCall(
        "logs", lambda d: d.reports.keep_logs, _fields(worker=str, root=str, items=_each(_row(AttemptLog)))
    )
    reach_rungs = SlowCall(
        "rungs",
        lambda d: d.reports.reach_rungs,
        _fields(job=str, attempt=int, values=_each(_row(Rung)), trend=_same),
        _flag("stop"),
    )
    note_resume = SlowCall(
        "resume",
        lambda d: d.reports.note_resume,
        _fields(job=str, attempt=int, arguments=_each(str), warnings=str, details=_same),
    )
    pin_image = SlowCall(
        "image",
        lambda d: d.reports.pin_image,
        _fields(job=str, attempt=int, pulled=_pin, replaces=bool),
        _Response(lambda pin: {"pin": pin}, lambda response, _: _pin(response["pin"])),
    )
    pin_url = SlowCall(
        "url",
        lambda d: d.reports.pin_url,
        _fields(job=str, attempt=int, url=str, found=_url_pin),
        _Response(lambda pin: {"pin": pin}, lambda response, _: _url_pin(response["pin"])),
    )
    keep_resume_checks = SlowCall(
        "resume_checks", lambda d: d.reports.keep_resume_checks, _fields(items=_each(_row(ResumeCheck)))
    )
    note_attempts = SlowCall(
        "notes",
        lambda d: d.reports.note_attempts,
        _fields(worker=str, clock_ms=int, items=_each(_row(WorkerNote, str, int, dict))),
    )

    offer_snapshots = SlowCall(
        "snapshots",
        lambda d: d.snapshots.offer,
        _Request(_encode_offers, _decode_offers),
        _Response(SnapshotReceipt._asdict, _decode_receipt, ("serials",)),
    )
    old_snapshots = DispatcherCall(
        "old_snapshots",
        lambda d: d.snapshots.old_on,
        _fields(node=str),
        _record(
            OldSnapshots, "superseded", "spare", superseded=_same, spare=_each(_row(Spare, _row(SpareSnapshot), tuple))
        ),
    )
    drop_snapshots = SlowCall(
        "drop_snapshots",
        lambda d: d.snapshots.drop_spare,
        _fields(node=str, items=_each(_row(SpareSnapshot, str, int, int))),
    )

    announce_edition = DispatcherCall(
        "edition",
        lambda d: d.following.announce,
        _fields(worker=str, announcement=_ANNOUNCEMENT),
        _record(following.Receipt, number=int, ticket=_TICKET),
    )
    editions = DispatcherCall(
        "editions",
        lambda d: d.following.news,
        _fields(worker=str, poll=_row(following.Poll, str, int, str, _decode_serials, _each(str))),
        _record(following.FollowerNews, "offers", offers=_each(_EDITION), newer=list, late=list, must_wait=bool),
    )

    window = SlowCall(
        "window",
        lambda d: d.live_files.window,
        _fields(worker=str, job=str, attempt=int, path=str, has=str),
        _record(live_files.WindowNews, "lacking", versions=str, lacking=_each(tuple)),
    )
    published_paths = DispatcherCall(
        "published",
        lambda d: d.live_files.history,
        _fields(worker=str, job=str, attempt=int),
        _record(SaveHistory, "saves", saves=_each(tuple), forgotten_us=int),
    )
    publish = SlowCall(
        "publish",
        lambda d: d.live_files.publish,
        _fields(worker=str, job=str, attempt=int, saves=_each(_row(SavedPath))),
        _record(live_files.Receipt, "outcomes", outcomes=_each(_row(SaveOutcome)), keep=int, pause=str),
    )

    report_files = VitalCall(
        "files", lambda d: d.file_queries.report_files, _Request(_encode_files, _decode_files), _flag("taken")
    )
    report_cache = DispatcherCall(
        "cache", lambda d: d.file_queries.report_cache, _fields(report=_CACHE_REPORT), _flag("taken")
    )
    cache_turn = DispatcherCall(
        "cache_turn",
        lambda d: d.file_queries.cache_turn,
        _fields(request=_row(CacheRequest, str, str, str, tuple)),
        _record(CacheTurn, "offers", offers=_each(_row(CacheOffer, _same, _same, _same, tuple), tuple), maker=_same),
    )
    holders = DispatcherCall(
        "holders",
        lambda d: d.file_queries.holders,
        _fields(roots=_each(str)),
        _Response(lambda holders: {"holders": holders}, lambda response, _: dict(response["holders"])),
    )
    next_versions = DispatcherCall(
        "next_versions",
        lambda d: d.file_queries.next_versions,
        _fields(worker=str, names=_each(str)),
        _listed("roots", list, list),
    )
    needed_files = DispatcherCall(
        "needed_files", lambda d: d.file_queries.needed, _fields(roots=_each(str)), _listed("needed", list, set)
    )
    surplus_files = DispatcherCall(
        "surplus_files",
        lambda d: d.file_queries.surplus,
        _fields(node=str, roots=_each(str), named=bool),
        _listed("surplus", list, set),
    )
    missing_files = DispatcherCall(
        "missing_files", lambda d: d.file_queries.missing, _fields(roots=_each(str)), _ABSENCES
    )
    departure = DispatcherCall(
        "departure",
        lambda d: d.file_queries.departure,
        _fields(_encode_departure, node=str, remaining=_decode_remaining, removal_ms=int),
        _record(DepartureOrder, "leaving", removal_ms=_same, jobs=_same, leaving=tuple),
    )

    tree_rights = DispatcherCall(
        "tree_rights",
        lambda d: d.grants.rights,
        _fields(node=str, root=str, attempts=_each(_ATTEMPT)),
        _record(Rights, may_read=bool, may_deposit=bool, has_deposited=bool),
    )
    note_deposit = DispatcherCall("deposit", lambda d: d.grants.note_deposit, _fields(node=str, root=str, holder=str))

    def __init__(
        self,
        node: str,
        dispatcher: Dispatcher,
        leadership: LeaderTracker,
        peers: PeerClient,
        deposit: Callable[[str, AttemptId], Awaitable[None]] | None = None,
        notice_seconds: float = 0.0,
    ) -> None:
        """`deposit` puts a tree of an untrusted node on a trusted one, and raises Refused if none takes it."""
        self._deposit = deposit
        self._node, self._local, self._leadership, self._peers = node, dispatcher, leadership, peers
        self._capacity: WorkerCapacity | None = None
        self._sent_capacity: WorkerCapacity | None = None
        self._claiming = False  # a claim is waiting at a leader on another node
        self._capacity_task: asyncio.Task[None] | None = None
        self._mark = ""
        self.has_hints = asyncio.Event()  # set by the response to a claim; see `hints`
        self.summoned = asyncio.Event()  # set when the leader wants this node to measure routes
        self.notice_seconds = notice_seconds  # how long before its end the machine gets a notice, if it gets one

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
        """Sets the capacity for the next claim, and sends it to a leader where a claim is already waiting. If
        `finish` is called before the next suspension, its request carries the capacity."""
        self._capacity = capacity
        if self._local.leads:
            self._local.placement.update_capacity(capacity)
        else:
            self._start_sending_capacity()

    def _start_sending_capacity(self) -> None:
        if self._claiming and (self._capacity_task is None or self._capacity_task.done()):
            self._capacity_task = asyncio.ensure_future(self._send_capacity())

    def _take_unsent_capacity(self) -> WorkerCapacity | None:
        """The capacity that the waiting claim lacks, if any. The caller must send it."""
        if not self._claiming or self._capacity is self._sent_capacity:
            return None
        self._sent_capacity = self._capacity
        return self._capacity

    async def _call_with_capacity(self, call: str, body: Body, seconds: float, *required: str) -> Body:
        """Like `_call`, and saves a ``room`` request. That follows unless the leader has read the capacity."""
        capacity = self._take_unsent_capacity()
        if capacity is None:
            return await self._call(call, body, seconds, *required)
        response: Body = {}
        try:
            response = await self._call(call, {**body, CAPACITY: capacity_message(capacity)}, seconds, *required)
            return response
        finally:
            if not response.get(CAPACITY) and self._sent_capacity is capacity:
                self._sent_capacity = None
                self._start_sending_capacity()

    async def _send_capacity(self) -> None:
        while capacity := self._take_unsent_capacity():
            try:
                await self._call("room", capacity_message(capacity), CALL_SECONDS)
            except (Refused, OutcomeUnknown):  # the claim has its own connection, and may notice nothing
                self._sent_capacity = None
                await asyncio.sleep(STEADY.pause_seconds())

    async def claim(self, worker: str, *, wait_seconds: float) -> tuple[list[dict[str, Any]], list[StopNotice]]:
        if self._local.leads:
            if self._capacity is not None:
                self._local.placement.update_capacity(self._capacity)
            self._mark = self.mark  # used from the loss of leadership until the next leader responds
            claimed = await self._local.placement.claim(worker, wait_seconds=wait_seconds)
            if self._local.placement.next_hosts.has_hints(worker):
                self.has_hints.set()
            if self._local.rounds.route_checks.take_summons(worker):
                self.summoned.set()
            return claimed
        assert self._capacity is not None, "a worker must report its capacity before it claims"
        self._claiming = True
        self._sent_capacity = self._capacity
        try:
            body = {"worker": worker, **capacity_message(self._capacity), "wait_seconds": wait_seconds}
            response = await self._call("claim", body, wait_seconds + CALL_SECONDS, "jobs", "doomed")
        except BaseException:
            # After a response, a report in progress may finish, because cancelling it would close its connection.
            if self._capacity_task is not None:
                self._capacity_task.cancel()
                self._capacity_task = None
            raise
        finally:
            self._claiming = False
        self._mark = str(response["mark"])
        if response.get("has_hints"):
            self.has_hints.set()
        if response.get("summoned"):
            self.summoned.set()
        return response["jobs"], [StopNotice(*item) for item in response["doomed"]]

    async def _call(self, call: str, body: dict[str, Any], seconds: float, *required: str) -> dict[str, Any]:
        """Calls the leader. The response must have a list under each `required` key."""
        response = await self._request(call, body, seconds)
        if self._deposit is not None and isinstance(response, dict) and NOT_DEPOSITED in response:
            for root, attempt in response[NOT_DEPOSITED].items():  # a new leader knows of no earlier deposit
                await self._deposit(root, AttemptId(*attempt))
            response = await self._request(call, body, seconds)
        is_readable = isinstance(response, dict) and NOT_DEPOSITED not in response
        if not is_readable or any(not isinstance(response.get(name), list) for name in required):
            raise OutcomeUnknown(f"leader {self._leadership.leader.node} sent a response that this version cannot read")
        return cast(Body, response)

    def _leader_for(self, call: str, body: Body) -> KnownLeader:
        """A node behind a full uplink may give up a leader that still leads. Renewals therefore continue to go there,
        and the other calls follow while it responds slowly."""
        leader = self._leadership.leader
        if leader.node is not None:
            return leader
        last = self._leadership.last_known
        is_renewal = call == "heartbeat" and not body["first"]
        return last if is_renewal or self._peers.delays.extra_seconds(last.address) else leader

    async def _request(self, call: str, body: Body, seconds: float) -> Any:
        leader = self._leader_for(call, body)
        if leader.node is None or leader.address is None or leader.node == self._node:
            raise Refused(503, "no leader is known; nothing was done")
        is_vital = isinstance(CALLS.get(call), VitalCall)
        request = self._peers.call(
            "POST", leader.address, f"{PATH}/{call}", body, seconds=seconds, patient=not is_vital, measures=is_vital
        )
        try:
            return await self._leadership.unless_deposed(request, sent_to=leader)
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


CALLS = {call.name: call for call in vars(DispatcherClient).values() if isinstance(call, DispatcherCall)}


async def serve(
    dispatcher: Dispatcher, name: str, body: Body, gone: Callable[[], bool], *, untrusted: str = ""
) -> Body | None:
    """The leader's side of a call; None if there is no such call. `untrusted` names a caller with a worker's
    credential. Raises what the dispatcher raises, and KeyError, TypeError, ValueError or IndexError for a malformed
    body."""
    dispatcher.check_leads()
    limited = UntrustedCalls(dispatcher, untrusted) if untrusted else None
    if (call := CALLS.get(name)) is not None:
        receipt = {}
        if call.carries_capacity and CAPACITY in body:
            with suppress(Refused):  # the call does not depend on it, and the worker learns the reason from ``room``
                _update_capacity(dispatcher, body[CAPACITY], limited)
                receipt[CAPACITY] = True
        if limited is None:
            return call.response.encode(await call.method(dispatcher)(**call.request.decode(body))) | receipt
        try:
            return call.response.encode(await limited.make(name, call.request.decode(body))) | receipt
        except NotDeposited as error:
            return {NOT_DEPOSITED: error.trees}
    if name not in ("room", "claim"):  # these two carry the capacity that the client remembers
        return None
    _update_capacity(dispatcher, body, limited)
    if name == "room":
        return {}
    worker, seconds = str(body["worker"]), min(max(0.0, float(body["wait_seconds"])), MAX_WAIT_SECONDS)
    jobs, doomed = await dispatcher.placement.claim(worker, wait_seconds=seconds, gone=gone)
    if untrusted:
        dispatcher.grants.note_claim(worker, jobs)
    mark = dispatcher.rounds.unschedulable.get(worker, "")
    response: Body = {"jobs": jobs, "doomed": [list(item) for item in doomed], "mark": mark}
    if dispatcher.placement.next_hosts.has_hints(worker):
        response["has_hints"] = True
    return {**response, "summoned": True} if dispatcher.rounds.route_checks.take_summons(worker) else response


# -- capacities --------------------------------------------------------------------------------------------------------


# The fields inside ``room``.
_OFFER_FIELDS = [field.name for field in fields(Offer) if field.name not in ("features", "arch", "unified_mb")]
_GPU_FIELDS = [field.name for field in fields(GpuOffer) if field.name not in ("alone", "why", "occupied")]


def _update_capacity(dispatcher: Dispatcher, message: Body, limited: UntrustedCalls | None) -> None:
    capacity = capacity_of(message)
    if limited is not None:
        capacity = limited.capacity(capacity, worker=str(message.get("worker", limited.node)))
    dispatcher.placement.update_capacity(capacity)


def capacity_message(capacity: WorkerCapacity) -> dict[str, Any]:
    """Encodes a capacity. New fields go beside ``room``, because a leader rejects unknown fields inside it."""
    offers = [offer for offer in (capacity.free, capacity.total) if offer is not None]
    alone = sorted({gpu.uuid for offer in offers for gpu in offer.gpus if gpu.alone})
    features = sorted(capacity.free.features)
    message = {"room": pack_capacity(capacity), "alone": alone, "ports": capacity.ports, "features": features}
    if occupied := {gpu.uuid: [gpu.occupied, gpu.share_free] for gpu in capacity.free.gpus if gpu.occupied}:
        message["occupied"] = occupied
    if unhealthy := {gpu.uuid: gpu.why for gpu in capacity.free.gpus if gpu.why}:
        message["unhealthy"] = unhealthy
    if capacity.pool or capacity.host or capacity.leaves_in_ms is not None:
        message |= {"pool": capacity.pool, "host": capacity.host, "leaves_in_ms": capacity.leaves_in_ms}
    if capacity.free.arch:
        message["arch"] = capacity.free.arch
    if capacity.free.unified_mb:
        message["unified_mb"] = capacity.free.unified_mb
    if capacity.exits:
        message["exits"] = capacity.exits
    if capacity.just_paused:
        message["just_paused"] = capacity.just_paused
    if capacity.serial:
        message["serial"] = [capacity.life, capacity.serial]
    return message if capacity.disk_room is None else {**message, "disk_room": capacity.disk_room}


def capacity_of(body: dict[str, Any]) -> WorkerCapacity:
    """Decodes `capacity_message`. Raises KeyError, TypeError or ValueError."""
    capacity, alone = unpack_capacity(body["room"]), frozenset(body["alone"])
    features = frozenset(map(str, body["features"]))
    unhealthy = {uuid: str(why) for uuid, why in dict(body.get("unhealthy", {})).items()}
    arch = str(body.get("arch", ""))
    unified_mb = int(body.get("unified_mb", 0))

    def marked(offer: Offer) -> Offer:
        gpus = tuple(replace(gpu, alone=gpu.uuid in alone, why=unhealthy.get(gpu.uuid, "")) for gpu in offer.gpus)
        return replace(offer, gpus=gpus, features=features, arch=arch, unified_mb=unified_mb)

    occupied = {uuid: (str(by), float(share)) for uuid, (by, share) in dict(body.get("occupied", {})).items()}
    gpus = tuple(
        replace(gpu, occupied=found[0], share_free=found[1]) if (found := occupied.get(gpu.uuid)) else gpu
        for gpu in capacity.free.gpus
    )
    free = marked(replace(capacity.free, gpus=gpus))
    ports = tuple(int(port) for port in body["ports"])
    total = marked(capacity.total) if capacity.total is not None else None
    pool, host, left = str(body.get("pool", "")), str(body.get("host", "")), body.get("leaves_in_ms")
    leaves_in_ms = None if left is None else int(left)
    exits = tuple(Exit(*row[: len(Exit._fields)]) for row in body.get("exits", ()))
    disk_room = int(body["disk_room"]) if "disk_room" in body else None
    life, serial = map(int, body.get("serial", (0, 0)))
    paused = tuple(AttemptId(str(job), int(attempt)) for job, attempt in body.get("just_paused", ()))
    return WorkerCapacity(
        free, total, capacity.max_jobs, ports, pool, host, leaves_in_ms, exits, disk_room, life, serial, paused
    )


def pack_capacity(capacity: WorkerCapacity) -> Any:
    """The capacity without the fields that `capacity_message` adds."""
    return [_packed(capacity.free), _packed(capacity.total) if capacity.total is not None else None, capacity.max_jobs]


def _packed(offer: Offer) -> dict[str, Any]:
    packed = {name: getattr(offer, name) for name in _OFFER_FIELDS}
    packed["gpus"] = tuple(map(_packed_gpu, offer.gpus))
    return packed


def _packed_gpu(gpu: GpuOffer) -> dict[str, Any]:
    return {name: getattr(gpu, name) for name in _GPU_FIELDS}


def unpack_capacity(value: Any) -> WorkerCapacity:
    free, total, max_jobs = value
    return WorkerCapacity(_offer(free), _offer(total) if total is not None else None, int(max_jobs))


def _offer(value: dict[str, Any]) -> Offer:
    return Offer(**{**value, "gpus": tuple(_gpu(gpu) for gpu in value["gpus"])})


def _gpu(value: dict[str, Any]) -> GpuOffer:
    return GpuOffer(**{**value, "links": tuple(value["links"])})
