"""Runs `p2p.cluster.membership.core` with HTTP and timers, retries joins and measures event loop lag.

Each message is a ``POST /peer/gossip`` with a msgpack body, and the HTTP response is its reply.

::

    routes/peer ── body ──> handle ──┐                       ┌──> Reply ──> response
                                     ├── core.step(event) ───┼──> Send  ──> Poster.post ──> Answered | Failed ──┐
    timer ── Tick ───────────────────┤                       └──> Changed, Hinted, … ──> callbacks              │
                                     └──────────────────────────────────────────────────────────────────────────┘

All methods and callbacks run on one event loop. Callbacks must be quick and must not raise.
"""

from __future__ import annotations

import asyncio
import logging
import random
import secrets
import ssl
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import Any

from tenacity import AsyncRetrying, retry_if_exception_type, wait_random_exponential

from coordination.links import FAR_SECONDS
from coordination.releases import IN_CLEAR, NEEDS_TLS, UPGRADE_STEP, why_too_old
from p2p.cluster.lock_out import REMOVED, RemovedNodeGuard
from p2p.cluster.membership import events
from p2p.cluster.membership.config import MembershipConfig
from p2p.cluster.membership.core import MembershipCore
from p2p.cluster.membership.hint import LeaderHint
from p2p.cluster.membership.member import MalformedMessage, Member, MembershipError, Meta, first_record
from p2p.cluster.membership.message import (
    VERSION,
    Ack,
    Join,
    Message,
    Ping,
    Probe,
    Refuse,
    WrongVersion,
    decode,
    encode,
)
from p2p.cluster.membership.probe_order import Draw
from p2p.cluster.membership.untrusted import is_marked
from p2p.cluster.network import Network
from p2p.cluster.outdated_nodes import OutdatedNodes
from p2p.cluster.refused_nodes import ROTATED
from p2p.cluster.transport import ignore
from p2p.cluster.transport.gossip_capabilities import Capabilities
from p2p.cluster.transport.gossip_http import SECOND_CONNECTION_SECONDS, ExchangeFailed, Poster
from p2p.cluster.transport.gossip_join import JoinRefused, JoinRound, NotJoined, rounds
from p2p.system.histograms import NETWORK_BOUNDS, Histogram, HistogramSnapshot
from p2p.system.ids import ClusterId, DiskId, NodeId
from p2p.system.patient_loop import next_beat
from p2p.system.tasks import cancel_all, wait_for_event
from p2p.system.tls import NOT_OURS

log = logging.getLogger(__name__)

MAX_EXCHANGES = 512  # concurrent outgoing requests; further sends fail immediately
MAX_REQUESTS = 1_024  # concurrent incoming requests
HANDLE_SECONDS = 10.0  # the core replies much sooner
FAREWELL_SECONDS = 1.0
LAG_EVERY_SECONDS = 0.25
JOIN_WAIT_SECONDS = 5.0  # the longest pause between two rounds of a join
WARN_AGAIN_SECONDS = 60.0  # the minimum interval between identical warnings
MAX_WARNINGS = 1_024
EXTRA_ROUND_TRIPS = 4  # for two handshakes, the exchange itself and a lost packet
MOST_EXTRA_SECONDS = 12.0

OnMember = Callable[[Member, Member | None], None]


class GossipStopped(MembershipError):
    """This node's gossip has stopped."""


class GossipBusy(MembershipError):
    """Too many peer requests are in progress, so this one was not handled."""


class Gossip:
    """A node's membership. Set the callbacks, await `start`, then `join`.

    With `adopt`, a blank node joins the first cluster that admits it. Otherwise the caller persists the cluster from
    `on_joined` and calls `set_cluster`. Raises InvalidMeta, or MalformedMessage for invalid ids.

    Most callbacks mirror the effects in `membership.events`. `on_refused` reports that this node's join was rejected,
    `on_turned_away` that it rejected another node, and `on_broken` that gossip stopped after an internal error.
    """

    def __init__(
        self,
        node: NodeId,
        disk: DiskId,
        *,
        address: str | None,
        boot: str | None = None,
        cluster: ClusterId | None = None,
        meta: Meta | None = None,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        lock_out: RemovedNodeGuard | None = None,
        adopt: bool = True,
        figures: MembershipConfig | None = None,
        draw: Draw | None = None,
        unix_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        self.on_change: OnMember = ignore
        self.on_update: OnMember = ignore
        self.on_hint: Callable[[LeaderHint], None] = ignore
        self.on_conflict: Callable[[events.Conflict], None] = ignore
        self.on_refused: Callable[[JoinRefused], None] = ignore
        self.on_turned_away: Callable[[events.ExchangeRefused], None] = ignore
        self.on_joined: Callable[[events.Joined], None] = ignore
        self.on_rotated: Callable[[str], None] = ignore  # the peer at this address rejected the token as rotated
        self.on_removed: Callable[[], None] = ignore  # a peer reports that this node is locked out or released
        self.on_outdated: Callable[[NodeId], None] = ignore  # this node has turned away a peer of an old release
        self.on_broken: Callable[[BaseException], None] = ignore
        self.refusals: dict[str, JoinRefused] = {}  # by address: the newest refusal of a join
        self.unreachable: dict[str, str] = {}  # by address: why there was no response
        self.rejection = ""  # why peers reject this node's credentials; empty once a peer responds
        self.in_clear = ""  # names a peer without TLS; empty once another peer responds
        self._lock_out = lock_out or RemovedNodeGuard()
        self.outdated = OutdatedNodes(self.member)
        self.network = Network(node)
        self._config = figures or MembershipConfig()
        self._unix_ms = unix_ms
        self._draw: Draw = draw or random.Random(secrets.randbits(64))  # noqa: S311  jitter, not secrets
        boot = boot or secrets.token_hex(8)
        self._record = first_record(node, disk, boot, started_ms=unix_ms(), address=address, cluster=cluster, meta=meta)
        self._adopt = adopt
        self._core: MembershipCore | None = None
        self._early: list[events.Event] = []  # events before `start`
        self._poster = Poster(node=node, token=token, tls=tls, lock_out=self._lock_out)
        self._capabilities = Capabilities(self._poster, self.member, self._draw)
        self._tasks: set[asyncio.Task[None]] = set()
        self._tickets: dict[int, asyncio.Future[Message]] = {}
        self._ticket = 0
        self._timer: asyncio.TimerHandle | None = None
        self._lag_timer: asyncio.TimerHandle | None = None
        self._round: JoinRound | None = None
        self._joining = asyncio.Lock()
        self._warned_at: dict[tuple[object, ...], float] = {}
        self._stopped = False  # no message is sent or handled any more
        self._closed = False

    # -- lifecycle -----------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Starts probing and replying. The route must be served before `join` is called."""
        assert self._core is None, "gossip is started once"
        await self._poster.open()
        self._core = MembershipCore(self._record, self._draw, self._now(), self._config, self.extra_seconds)
        if self._config.trusted:
            self._spawn(self._capabilities.run())
        self._measure_lag(self._now())
        for event in self._early:
            self._step(event)
        self._early.clear()
        self._arm()

    async def stop(self, *, leave: bool = True) -> None:
        """Announces the departure for at most a second, then cancels all tasks. Idempotent."""
        if self._core is None or self._closed:
            return
        self._closed = True
        if leave and not self._stopped:
            before = set(self._tasks)
            self._step(events.Leave())
            farewells = self._tasks - before
            if farewells:
                await asyncio.wait(farewells, timeout=FAREWELL_SECONDS)
        await self._close()

    async def _close(self) -> None:
        self._stopped = True
        if self._round is not None:
            self._round.settled.set()  # no more responses will arrive
        for timer in (self._timer, self._lag_timer):
            if timer is not None:
                timer.cancel()
        for future in self._tickets.values():
            if not future.done():
                future.set_exception(GossipStopped("this node's gossip has stopped"))
        await cancel_all(self._tasks - {asyncio.current_task()})
        await self._poster.close()

    def use_token(self, token: str | None) -> None:
        self._poster.use_token(token)

    # --- what is known --------------------------------------------------------------------------------------------

    @property
    def me(self) -> Member:
        return self._core.me if self._core is not None else self._record

    @property
    def cluster(self) -> ClusterId:
        """The cluster's id; "" for a blank node."""
        return self.me.cluster

    @property
    def leader_hint(self) -> LeaderHint:
        return self._running().leader_hint

    def metrics(self) -> tuple[int, Counter[str], HistogramSnapshot]:
        """The metrics: (health, stats, round trips of probes), all zero before the start and kept after the stop."""
        core = self._core
        if core is None:
            return 0, Counter(), Histogram(NETWORK_BOUNDS).look()
        return core.health.score, core.stats, core.round_trips.look()

    def members(self) -> Mapping[NodeId, Member]:
        """A live read-only view of all known members, including this node and tombstones."""
        return MappingProxyType(self._core.members if self._core is not None else {self.me.node: self._record})

    def member(self, node: NodeId) -> Member | None:
        return self.members().get(node)

    def last_seen_age(self, node: NodeId) -> float | None:
        """Seconds since the member's last message to this node; None if there was none."""
        at = self._running().heard_at(node)
        return 0.0 if node == self.me.node else None if at is None else max(self._now() - at, 0.0)

    def gone_age(self, node: NodeId) -> float | None:
        """Seconds since the member died or left; None if it has not."""
        at = self._running().gone_at(node)
        return None if at is None else max(self._now() - at, 0.0)

    def extra_seconds(self, node: NodeId) -> float:
        """The time that a far member, or one behind a full link, gets in addition to a limit made for a LAN."""
        delay = self.network.delay(node)
        return min(EXTRA_ROUND_TRIPS * delay, MOST_EXTRA_SECONDS) if delay >= FAR_SECONDS else 0.0

    # --- what this node announces ---------------------------------------------------------------------------------

    def set_meta(self, meta: Meta) -> None:
        """Announces this meta from now on; raises InvalidMeta. The same meta again costs nothing."""
        self._step(events.SetMeta(meta))

    def set_cluster(self, cluster: ClusterId) -> None:
        """This node belongs to the cluster from now on; raises MembershipError if it belongs to another."""
        self._step(events.SetCluster(cluster))

    def set_leader(self, term: int, leader: NodeId | None, address: str | None) -> None:
        """Reports the leader that this node's replica knows. Older or less complete hints are ignored."""
        self._step(LeaderHint(term, leader, address))

    def dismiss(self, nodes: Iterable[str]) -> None:
        """Records that these untrusted nodes have left."""
        for member in filter(None, (self.member(NodeId(node)) for node in nodes)):
            if member.state.here and is_marked(member) and not self._stopped:
                self._step(events.Dismiss(member.node))

    # --- capabilities ---------------------------------------------------------------------------------------------

    def capabilities_of(self, node: NodeId) -> dict[str, Any] | None:
        return self._capabilities.known.get(node)

    # --- joining --------------------------------------------------------------------------------------------------

    async def join(self, addresses: Iterable[str], *, patient: bool = True) -> events.Joined:
        """Tries all addresses with backoff until one admits this node, preferring cluster members to blank nodes.

        Rejections go to `refusals` and `on_refused` and are retried, since most can be fixed on the other side. Unless
        `patient`, raises JoinRefused once every address has rejected the join. Raises NotJoined without addresses.
        """
        async with self._joining:
            asked = [address for address in dict.fromkeys(addresses) if address != self.me.address]
            if not asked:
                raise NotJoined("there is no address to join through but this node's own")
            turns = rounds(asked)
            async for attempt in AsyncRetrying(
                wait=wait_random_exponential(multiplier=0.25, max=JOIN_WAIT_SECONDS),
                retry=retry_if_exception_type(NotJoined),
            ):
                with attempt:
                    return await self._join_once(next(turns), addresses=asked, patient=patient)
        raise AssertionError("unreachable: joins are retried forever")

    async def _join_once(self, asked: list[str], *, addresses: list[str], patient: bool) -> events.Joined:
        rival = self._running().displaced_by
        if rival is not None:
            raise MembershipError(f"an older process has the node id {rival.node}: this one may not join as it")
        round_ = self._round = JoinRound(asked)
        try:
            self._step(events.JoinThrough(tuple(asked), self._unix_ms()))
            # After a timeout, the responses that did arrive still count.
            await wait_for_event(round_.settled, 2 * self._config.request_timeout_seconds)
        finally:
            self._round = None
        if round_.joined:
            return max(round_.joined, key=lambda joined: bool(joined.cluster))
        refusals = [self.refusals[address] for address in addresses if address in self.refusals]
        if len(refusals) == len(addresses) and not patient:
            raise refusals[0]
        raise NotJoined("; ".join([*map(str, refusals), *(f"{a}: {why}" for a, why in self.unreachable.items())]))

    def _join_outcome(self, address: str, joined: events.Joined | None = None) -> None:
        if self._round is not None:
            self._round.outcome(address, joined)

    # --- the server's side ----------------------------------------------------------------------------------------

    async def handle(self, body: bytes, limit: Callable[[Message], Message] | None = None) -> bytes:
        """Handles a peer's request, or the part that `limit` leaves of it. Raises MalformedMessage (400), GossipBusy or
        GossipStopped (503)."""
        core = self._running()
        try:
            message = decode(body)
        except WrongVersion as error:
            self._step(events.Garbled(str(error)))
            self._warn(("version",), "a peer was refused: %s", error)
            fix = f"run a version that speaks gossip {VERSION} on both nodes"
            return encode(self._refusal(core, Refuse("version", str(error), fix)))
        except MalformedMessage as error:
            self._step(events.Garbled(str(error)))
            raise
        message = self._check_sender(message if limit is None else limit(message))
        if self.outdated.has_sent(message):
            return encode(self._refusal(core, self._turn_away_outdated(message.sender)))
        if len(self._tickets) >= MAX_REQUESTS:
            raise GossipBusy("this node has too many peer requests in progress")
        self._ticket += 1
        ticket = self._ticket
        future = self._tickets[ticket] = asyncio.get_running_loop().create_future()
        try:
            self._step(events.Requested(ticket, message, self._unix_ms()))
            self._learn_links(message)
            if not future.done():
                async with asyncio.timeout(HANDLE_SECONDS):
                    await future
            return encode(self._with_links(future.result(), request=message))
        except TimeoutError:
            raise GossipBusy("the request timed out") from None
        finally:
            del self._tickets[ticket]

    def _check_sender(self, message: Message) -> Message:
        if message.sender in self._lock_out.nodes:
            raise MalformedMessage(f"{message.sender} was removed from the cluster")
        return message

    def _turn_away_outdated(self, node: NodeId) -> Refuse:
        reason, fix = why_too_old(f"node {node}"), UPGRADE_STEP
        self._warn(("outdated", node), "%s; %s", reason, fix)
        self._call(self.on_outdated, node)
        return Refuse("outdated", reason, fix)

    def _refusal(self, core: MembershipCore, body: Refuse) -> Message:
        return Message(core.node, core.me.boot, core.me.cluster, None, core.leader_hint, (), body)

    # --- the network model ----------------------------------------------------------------------------------------

    def _with_links(self, message: Message, *, request: Message) -> Message:
        """Adds this node's report to a ping or its reply. An outbound-only member pings only its anchors, so they
        pass its report on to the nodes that ask for it."""
        if isinstance(request.body, Ping):
            return replace(message, links=self.network.own_report(self._has_journal))
        if isinstance(request.body, Probe) and isinstance(message.body, Ack):
            return replace(message, links=self.network.report_of(request.body.target))
        return message

    def _has_journal(self, node: str) -> bool:
        member = self.member(NodeId(node))
        return member is not None and member.state.here and bool(member.meta.get("copy"))

    def _learn_links(self, message: Message) -> None:
        if message.links and message.cluster == self.cluster and message.links.node in self.members():
            self.network.observe_report(message.links)

    # --- stepping -------------------------------------------------------------------------------------------------

    def _now(self) -> float:
        return asyncio.get_running_loop().time()

    def _running(self) -> MembershipCore:
        if self._core is None or self._stopped:
            raise GossipStopped("this node's gossip is not running")
        return self._core

    def _step(self, event: events.Event) -> None:
        if self._core is None and not self._stopped:
            self._early.append(event)
            return
        core = self._running()
        try:
            effects = core.step(event, self._now())
        except MembershipError:
            raise  # the event was illegal and has changed nothing
        except Exception as error:
            self._break(error)
            raise
        for effect in effects:
            self._act(effect)
        self._arm()

    def _break(self, error: Exception) -> None:
        """Stops gossip after an internal error, since this node's view cannot be trusted."""
        log.critical("gossip has stopped after an internal error", exc_info=error)
        self._stopped = True
        self.on_broken(error)

    def _arm(self) -> None:
        """One timer, at the core's next deadline."""
        if self._stopped:
            return
        due = self._running().next_deadline()
        if self._timer is not None and (due is None or due < self._timer.when()):
            self._timer.cancel()
            self._timer = None
        if self._timer is None and due is not None:
            self._timer = asyncio.get_running_loop().call_at(due, self._tick)

    def _tick(self) -> None:
        self._timer = None
        if not self._stopped:
            self._step(events.Tick())

    def _measure_lag(self, expected: float) -> None:
        late = self._now() - expected
        if late > self._config.lag_seconds and not self._stopped:
            self._step(events.LoopLag(late))
        at = next_beat(self._now() + LAG_EVERY_SECONDS)
        self._lag_timer = asyncio.get_running_loop().call_at(at, self._measure_lag, at)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None and not self._stopped:
            log.critical("a task of gossip failed", exc_info=error)

    # --- effects --------------------------------------------------------------------------------------------------

    def _act(self, effect: events.Effect) -> None:
        match effect:
            case events.Send():
                if len(self._tasks) >= MAX_EXCHANGES:
                    asyncio.get_running_loop().call_soon(self._fail, effect.id, "too many exchanges in progress")
                else:
                    self._spawn(self._exchange(effect))
            case events.Reply(ticket, message):
                future = self._tickets.get(ticket)
                if future is not None and not future.done():
                    future.set_result(message)
            case events.Changed(member, old):
                self._capabilities.record_changed(member)
                self._call(self.on_change, member, old)
            case events.Updated(member, old):
                self._capabilities.record_changed(member)
                self._call(self.on_update, member, old)
            case events.Hinted(hint):
                self._call(self.on_hint, hint)
            case events.Conflict():
                self._conflict(effect)
            case events.ExchangeRefused():
                self._refused(effect)
            case events.Joined():
                self._joined(effect)
            case events.JoinFailed(address, why):
                self._join_failed(address, why)
            case events.Met(cluster, node, address):
                log.info("met %s of cluster %s", node, cluster)
                if address is not None:
                    self._step(events.JoinThrough((address,), self._unix_ms()))

    def _call(self, callback: Callable[..., None], *arguments: object) -> None:
        try:
            callback(*arguments)
        except Exception:
            log.exception("a listener to gossip failed")

    def _fail(self, id_: int, why: str) -> None:
        if not self._stopped:
            self._step(events.Failed(id_, why))

    async def _exchange(self, send: events.Send) -> None:
        """Sends one request and passes the outcome to the core."""
        joining = isinstance(send.message.body, Join)
        event: events.Event
        try:
            event = events.Answered(send.id, await self._post(send))
            self.rejection = self.in_clear = ""
        except ExchangeFailed as error:
            event = events.Failed(send.id, str(error), refused=error.refused)
            if error.problem.get("field") == ROTATED:
                self.on_rotated(send.to_address)
            if error.problem.get("field") == REMOVED:
                self.on_removed()
            if error.problem.get("field") in (REMOVED, ROTATED) or (error.problem and not self._config.trusted):
                self.rejection = str(error.problem.get("detail"))
                self._warn(("rejected",), "%s rejects this node: %s", send.to_address, self.rejection)
            elif error.status in (401, 403) or str(error) == NOT_OURS or error.problem.get("code") == NEEDS_TLS:
                self._wrong_token(send.to_address, joining=joining)
            elif str(error) == IN_CLEAR:
                self.in_clear = f"the node at {send.to_address} is rejected: {IN_CLEAR}"
                self._warn(("in clear",), "%s", self.in_clear)
            elif error.status is not None:
                self._warn((send.to_address, error.status), "%s responds to gossip with %s", send.to_address, error)
        except MalformedMessage as error:
            event = events.Failed(send.id, str(error))
            if isinstance(error, WrongVersion) and joining:
                fix = f"run a version that speaks gossip {VERSION} on both nodes"
                self._report_refusal(JoinRefused("version", str(error), fix, send.to_address))
            if not self._stopped:
                self._step(events.Garbled(str(error)))
        if self._stopped:
            return
        try:
            self._step(event)
        except MalformedMessage as error:
            self._warn((send.to_address, "malformed"), "%s: %s", send.to_address, error)
            self._step(events.Failed(send.id, str(error)))

    async def _post(self, send: events.Send) -> Message:
        request = send.message
        hedge_seconds = None
        if isinstance(request.body, Ping) and request.to is not None:
            hedge_seconds = SECOND_CONNECTION_SECONDS + self.network.delay(request.to)
        response = await self._poster.post(
            send.to_address,
            encode(self._with_links(request, request=request)),
            send.timeout_seconds,
            hedge_seconds=hedge_seconds,
            on_late=lambda: self._fail(send.id, f"no response within {send.timeout_seconds:.1f} s"),
        )
        reply = self._check_sender(decode(response.body))
        if self.outdated.has_sent(reply):
            raise ExchangeFailed(self._turn_away_outdated(reply.sender).detail)
        self._learn_links(reply)
        if reply.sender != request.sender and not isinstance(request.body, Probe):  # that waits for a third node
            self.network.observe_round_trip(reply.sender, *response.timing)
        return reply

    # -- reporting -----------------------------------------------------------------------------------------------------

    def _joined(self, joined: events.Joined) -> None:
        self.refusals.pop(joined.address, None)
        self.unreachable.pop(joined.address, None)
        log.info("%s at %s admitted this node, cluster %s", joined.node, joined.address, joined.cluster or "(blank)")
        if self._adopt and joined.cluster and not self.cluster:
            self.set_cluster(joined.cluster)
        self._call(self.on_joined, joined)
        self._join_outcome(joined.address, joined)

    def _join_failed(self, address: str, why: str) -> None:
        if address not in self.refusals or self.refusals[address].code not in ("token", "version"):
            self.refusals.pop(address, None)
            self.unreachable[address] = why
        self._join_outcome(address)

    def _wrong_token(self, address: str, *, joining: bool) -> None:
        reason = "the two nodes have different cluster tokens or CAs"
        fix = "give both nodes the same token (--auth-token-file or RINGRIFT_CLUSTER_AUTH_TOKEN)"
        if joining:
            self._report_refusal(JoinRefused("token", reason, fix, address))
        else:
            self._warn((address, "token"), "no gossip with %s: %s; %s", address, reason, fix)

    def _refused(self, refused: events.ExchangeRefused) -> None:
        where = refused.address or str(refused.node)
        if refused.joining:
            if refused.code != "self":
                self._report_refusal(JoinRefused(refused.code, refused.detail, refused.fix, where, refused.node))
            self._join_outcome(where)
            return
        if refused.by_us:
            self._call(self.on_turned_away, refused)
        who = "this node refused" if refused.by_us else "this node was refused by"
        self._warn(
            (refused.code, refused.node, refused.by_us),
            *("%s %s (%s): %s; %s", who, refused.node, where, refused.detail, refused.fix),
        )

    def _report_refusal(self, refusal: JoinRefused) -> None:
        self.refusals[refusal.address] = refusal
        self.unreachable.pop(refusal.address, None)
        self._warn((refusal.address, refusal.code), "%s", refusal)
        self._call(self.on_refused, refusal)

    def _conflict(self, conflict: events.Conflict) -> None:
        log.error(
            "two running processes have the node id %s: %s (boot %s) keeps it, %s (boot %s) must stop",
            *(conflict.holder.node, conflict.holder.address, conflict.holder.boot),
            *(conflict.claimant.address, conflict.claimant.boot),
        )
        self._call(self.on_conflict, conflict)

    def _warn(self, key: tuple[object, ...], text: str, *arguments: object) -> None:
        """Logs a warning, once a minute for the same key."""
        now = self._now()
        if now - self._warned_at.get(key, -WARN_AGAIN_SECONDS) < WARN_AGAIN_SECONDS:
            return
        if len(self._warned_at) >= MAX_WARNINGS:
            self._warned_at.clear()
        self._warned_at[key] = now
        log.warning(text, *arguments)
