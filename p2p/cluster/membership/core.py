"""The state machine of the membership protocol. It does no I/O and reads no clock.

`step` is the only mutator. It takes an event and the time, and returns effects for `p2p.cluster.transport.gossip`.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from math import ceil, log2
from typing import Any, NamedTuple

from p2p.cluster.membership import anchors, events
from p2p.cluster.membership.broadcast import Broadcasts, Feed, retransmit_limit
from p2p.cluster.membership.config import (
    MAX_CLAIMS,
    MAX_DETAIL_CHARS,
    MAX_MEMBERS,
    MAX_RELAYS,
    MAX_RIVALS,
    MAX_SEEDS,
    MAX_TOMBSTONES,
    MembershipConfig,
)
from p2p.cluster.membership.hint import NO_LEADER, LeaderHint
from p2p.cluster.membership.member import MalformedMessage, Member, MembershipError, Meta, State, checked_meta
from p2p.cluster.membership.message import (
    MAX_PATIENCE_MS,
    Ack,
    Body,
    Digest,
    FullState,
    Join,
    Message,
    Nack,
    News,
    Ping,
    Probe,
    Refuse,
    Welcome,
)
from p2p.cluster.membership.pending import (
    AnchorPing,
    Direct,
    Indirect,
    JoinTry,
    NameClaim,
    OwnProbe,
    Pending,
    Relay,
    StateSent,
    Sync,
)
from p2p.cluster.membership.probe_order import Draw
from p2p.cluster.membership.roster import Roster
from p2p.cluster.membership.suspicion import Awareness, Suspicion, least_seconds
from p2p.cluster.membership.timers import Timers
from p2p.system.histograms import NETWORK_BOUNDS, Histogram
from p2p.system.ids import ClusterId, NodeId

ENVELOPE_BYTES = 96  # of a message without its names and updates
FEED_UPDATES = 32  # changes looked at for one reply to an outbound-only member
SWEEP_SECONDS = 10.0  # interval for expiring requests without a result
FORGET_SECONDS = 60.0  # interval for expiring tombstones
RESYNC_SECONDS = 3.0  # a joiner syncs with its seed again within this time, to learn of concurrent joins
BLANK_RETRY_SECONDS = 1.0  # a full comparison with a member that is still blank is tried again after this

PROBE, HELP, GOSSIP, SYNC, RECONNECT, ANCHOR, FORGET, SWEEP = (
    *("probe", "help", "gossip", "sync", "reconnect", "anchor", "forget", "sweep"),
)


class Transition(NamedTuple):
    """A change of a member's state and its reason, for debugging."""

    at: float
    node: NodeId
    old: str  # "" for a new member
    new: str
    incarnation: int
    why: str


class MembershipCore:
    """One node's view of all members. Built from its own first record; `draw` is its only randomness.

    Callers may read `members` (with this node's own record), `leader_hint`, `health` and `stats`, not change them.
    `extra_seconds` is the time that a far member, or one behind a full link, gets in addition to each limit.
    """

    def __init__(
        self,
        me: Member,
        draw: Draw,
        now: float,
        config: MembershipConfig | None = None,
        extra_seconds: Callable[[NodeId], float] = lambda node: 0.0,
    ) -> None:
        self._extra_seconds = extra_seconds
        self.config = config = config or MembershipConfig()
        self.node = me.node
        self.leader_hint: LeaderHint = NO_LEADER
        self.health = Awareness(highest=config.health_max, silent=config.health_silent, enabled=config.lifeguard)
        self.stats: Counter[str] = Counter()
        self.round_trips = Histogram(NETWORK_BOUNDS)  # of direct probes that were answered
        self.leaving = False
        self.displaced_by: Member | None = None  # the older process that keeps this node's name
        self._roster = Roster(replace(me, meta=checked_meta(me.meta)), draw, config)
        self._broadcasts = Broadcasts()
        self._feed = Feed()
        self._suspicions: dict[NodeId, Suspicion] = {}
        self._heard_at: dict[NodeId, float] = {}
        self._story: deque[Transition] = deque(maxlen=config.story_entries)
        self._draw = draw
        self._now = now
        self._out: list[events.Effect] = []
        self._sent = 0
        self._pending: dict[int, tuple[float, Pending]] = {}
        self._probe: OwnProbe | None = None
        self._relays = 0
        self._claims = 0
        self._gossiped_at = now - config.gossip_interval_seconds
        self._hint_sends = 0
        self._hinted_at = now - config.hint_gap_seconds
        self._late_at = now - config.probe_interval_seconds
        self._rivals: dict[str, int] = {}  # boot -> the incarnation we have already outbid
        self._met: set[ClusterId] = set()
        self._anchor_turn = 0
        self._anchors_stale = True
        self._failed_anchors: dict[NodeId, float] = {}  # unresponsive anchors, and until when they are avoided
        self._timers = self._first_timers()

    # --- what is known --------------------------------------------------------------------------------------------

    @property
    def me(self) -> Member:
        return self._roster.members[self.node]

    @property
    def members(self) -> Mapping[NodeId, Member]:
        """All known members, including this node and tombstones."""
        return self._roster.members

    @property
    def size(self) -> int:
        """The number of alive or suspect members, including this node."""
        return self._roster.size

    @property
    def digest(self) -> bytes:
        return self._roster.digest()

    def heard_at(self, node: NodeId) -> float | None:
        """When this node last received a message from the member itself; None if it has not."""
        return self._heard_at.get(node)

    def gone_at(self, node: NodeId) -> float | None:
        return self._roster.gone_at.get(node)

    def story(self, node: NodeId) -> list[Transition]:
        """The newest transitions of a member, oldest first. All members share one log of limited length."""
        return [line for line in self._story if line.node == node]

    def next_deadline(self) -> float | None:
        """When a `Tick` is due at the latest; None once this node has left."""
        return self._timers.next()

    # --- the one mutator ------------------------------------------------------------------------------------------

    def step(self, event: events.Event, now: float) -> list[events.Effect]:
        """Handles one event. Raises MalformedMessage (counted, nothing changed), InvalidMeta, or MembershipError."""
        assert now >= self._now, f"time went from {self._now} back to {now}"
        if type(event) is events.Requested or type(event) is events.Answered:
            self._check(event)
        self._now = now
        due = self._timers.next()
        if due is not None and now - due > self.config.lag_seconds:
            self._woke_late(now - due)
        out: list[events.Effect] = []
        self._out = out
        self._HANDLERS[type(event)](self, event)
        return out

    def _check(self, event: events.Requested | events.Answered) -> None:
        """Rejects messages that no correct peer sends, before changing any state."""
        message = event.message
        body = message.body
        if isinstance(event, events.Answered):
            if isinstance(body, Ping | Probe | News | Digest | Join):
                self._malformed("a request arrived as a response")
        elif isinstance(body, Ack | Nack | Welcome | Refuse):
            self._malformed("a response arrived as a request")
        elif isinstance(body, Join):
            member = body.member
            named = (message.sender, message.boot, message.cluster) == (member.node, member.boot, member.cluster)
            if not named or member.state is not State.ALIVE:
                self._malformed("a join must carry the sender's own alive record")

    def _malformed(self, why: str) -> None:
        self.stats["malformed"] += 1
        raise MalformedMessage(why)

    def _woke_late(self, late: float) -> None:
        """Extends all deadlines after this process was paused, since replies may be waiting unread.

        This happens at most once per probe interval, so that a node that is always late still detects failures.
        """
        if not self.config.lifeguard or self._now - self._late_at < self.config.probe_interval_seconds:
            return
        self._late_at = self._now
        self.stats["late"] += 1
        self.health.add(min(1 + int(late), self.config.health_silent))
        more = late + self.config.probe_timeout_seconds
        self._timers.postpone(more)
        if GOSSIP in self._timers:
            self._timers.set(GOSSIP, self._now)  # pending updates are not delayed
        if self._probe:
            self._probe.deadline += more
        for suspicion in self._suspicions.values():
            suspicion.postpone(more)

    # --- time -----------------------------------------------------------------------------------------------------

    def _first_timers(self) -> Timers:
        config, draw, now = self.config, self._draw, self._now
        timers = Timers()
        if config.trusted:
            timers.set(PROBE, now + draw.random() * config.probe_interval_seconds)
        timers.set(SYNC, now + draw.random() * config.push_pull_seconds)
        timers.set(RECONNECT, now + draw.random() * config.reconnect_seconds)
        timers.set(FORGET, now + FORGET_SECONDS)
        timers.set(SWEEP, now + SWEEP_SECONDS)
        if self.me.address is None:
            timers.set(ANCHOR, now)
        return timers

    def on_tick(self, _: events.Tick) -> None:
        while (key := self._timers.pop_due(self._now)) is not None:
            match key:
                case ("suspect", str(node)):
                    self._suspicion_ended(NodeId(node))
                case ("answer", int(id_)):
                    self._on_timeout(id_)
                case ("again", str(node)):
                    self._compare([NodeId(node)] if NodeId(node) in self._roster.dialable else [])
                case _:
                    self._TIMERS[str(key)](self)

    def _on_timeout(self, id_: int) -> None:
        if (entry := self._pending.pop(id_, None)) is not None:
            self._no_answer(entry[1])

    def _sweep(self) -> None:
        """Expires requests for which the shell failed to report a result."""
        self._timers.set(SWEEP, self._now + SWEEP_SECONDS)
        for id_ in [id_ for id_, (deadline, _) in self._pending.items() if deadline + SWEEP_SECONDS < self._now]:
            self._on_timeout(id_)

    def _forget(self) -> None:
        self._timers.set(FORGET, self._now + FORGET_SECONDS)
        for node in self._roster.forget(self._now):
            self._drop(node)

    def _drop(self, node: NodeId) -> None:
        self._broadcasts.drop(node)
        self._heard_at.pop(node, None)
        self._failed_anchors.pop(node, None)
        self._feed.forget(node)
        self._end_suspicion(node)

    # --- sending --------------------------------------------------------------------------------------------------

    def _message(self, to: NodeId | None, body: Body, updates: tuple[Member, ...]) -> Message:
        me = self.me
        return Message(self.node, me.boot, me.cluster, to, self.leader_hint, updates, body)

    def _send(
        self,
        member: Member,
        body: Body,
        timeout: float,
        pending: Pending | None = None,
        updates: tuple[Member, ...] | None = None,
    ) -> int:
        """Sends to a member that can be dialled. `updates` are piggybacked; None: as many queued ones as fit."""
        assert member.address is not None, f"{member.node} cannot be dialled"
        if updates is None:
            updates = self._piggyback(member.node, member.boot, member.cluster)
        timeout += self._extra_seconds(member.node)
        return self._post(member.address, member.node, body, timeout, pending, updates)

    def _post(
        self,
        address: str,
        node: NodeId | None,
        body: Body,
        timeout: float,
        pending: Pending | None,
        updates: tuple[Member, ...] = (),
    ) -> int:
        self._sent += 1
        if pending is not None:
            self._pending[self._sent] = (self._now + timeout, pending)
        message = self._message(node, body, updates)
        self._out.append(events.Send(self._sent, address, node, message, timeout))
        return self._sent

    def _reply(self, ticket: int, asker: Message, body: Body) -> None:
        updates: tuple[Member, ...] = ()
        if not isinstance(body, FullState | Welcome | Refuse):
            updates = self._piggyback(asker.sender, asker.boot, asker.cluster, asker=asker)
        self._out.append(events.Reply(ticket, self._message(asker.sender, body, updates)))

    def _piggyback(
        self, peer: NodeId, boot: str, cluster: ClusterId, *, asker: Message | None = None
    ) -> tuple[Member, ...]:
        """Chooses the updates for a message to this peer.

        The peer's own record comes first if it is suspect, dead or from another process (Lifeguard's buddy system,
        §IV-C). This node's record follows if `asker`, the request being replied to, repeats a rumour about it.

        In a reply, this node's record does not count as sent. A node that was paused replies to many expired requests
        first, which would use up its refutation.
        """
        if cluster != self.me.cluster:
            return ()
        names = 2 * len(self.node) + len(boot) + len(cluster) + len(peer) + len(self.leader_hint.address or "")
        budget = self.config.message_bytes - ENVELOPE_BYTES - names
        updates: list[Member] = []
        known = self._roster.get(peer)
        if known is not None and (known.state is not State.ALIVE or known.boot != boot):
            updates.append(known)
            budget -= known.size()
        exclude = [peer]
        if asker is not None:
            exclude += (record.node for record in asker.updates)  # it knows these: it has just sent them
            if any(self._rumour(record) for record in asker.updates):
                updates.append(self.me)
                budget -= self.me.size()
        if known is not None and known.address is None and known.state.here:
            self._feed_to(peer, budget, updates)
        elif self._broadcasts:
            uncounted = None if asker is None else self.node
            updates += self._broadcasts.take(budget, self._retransmits(), exclude=exclude, uncounted=uncounted)
        return tuple(updates)

    def _rumour(self, record: Member) -> bool:
        return record.node == self.node and record.state is not State.ALIVE and self.me.overrides(record)

    def _feed_to(self, peer: NodeId, budget: int, updates: list[Member]) -> None:
        """Adds the changes that an outbound-only member may have missed."""
        new: list[NodeId] = []
        self._feed.track(peer)
        for number, node in self._feed.unsent(peer, FEED_UPDATES):
            member = self._roster.get(node)
            if member is not None and node != peer and member not in updates:
                if member.size() > budget:
                    break
                budget -= member.size()
                updates.append(member)
                new.append(node)
            self._feed.mark_sent(peer, number)
        for node in self._feed.again(peer):
            member = self._roster.get(node)
            if member is not None and member not in updates and member.size() <= budget:
                budget -= member.size()
                updates.append(member)
        self._feed.replied(peer, tuple(new))

    def _retransmits(self) -> int:
        return retransmit_limit(self._roster.size, self.config.retransmit_mult)

    # --- gossip ---------------------------------------------------------------------------------------------------

    def _arm_gossip(self) -> None:
        """Schedules a gossip round if there are both updates and recipients."""
        if GOSSIP in self._timers or self.leaving or self.displaced_by:
            return
        if not self._roster.dialable:
            self._broadcasts.clear()  # a member that joins later is sent the full state
            return
        if self._broadcasts or self._hint_sends:
            at = max(self._now, self._gossiped_at + self.config.gossip_interval_seconds)
            self._timers.set(GOSSIP, at)

    def _gossip(self) -> None:
        self._gossiped_at = self._now
        sent = False
        for node in self._roster.dialable.pick(self.config.gossip_fanout):
            member = self._roster.members[node]
            if member.cluster != self.me.cluster:
                continue  # one of the two is blank, and the message would be refused
            updates = self._piggyback(node, member.boot, member.cluster)
            if updates or self._hint_sends:
                self._hint_sends = max(self._hint_sends - 1, 0)
                self._send(member, News(), self.config.probe_interval_seconds, updates=updates)
                sent = True
        if not sent and len(self._roster.dialable) <= self.config.gossip_fanout:
            self._broadcasts.clear()  # what is left is about the only members it could be sent to
        self._arm_gossip()

    def on_hint(self, hint: LeaderHint) -> None:
        """Passes on a newer leader hint immediately."""
        if not hint.beats(self.leader_hint):
            return
        self.leader_hint = hint
        self._hint_sends = self._retransmits()
        self._out.append(events.Hinted(hint))
        if self.leaving or self.displaced_by:
            return
        if self._now - self._hinted_at >= self.config.hint_gap_seconds:
            self._hinted_at = self._now
            self._timers.cancel(GOSSIP)
            self._gossip()
        self._arm_gossip()

    # --- push/pull ------------------------------------------------------------------------------------------------

    def _sync(self) -> None:
        config, size = self.config, self._roster.size
        scale = 1 + max(ceil(log2(size / config.push_pull_scale_from)), 0)
        self._timers.set(SYNC, self._now + config.push_pull_seconds * scale)
        self._compare(self._roster.dialable.pick(1))

    def _reconnect(self) -> None:
        """Compares states with a dead member, since after a partition each side considers the other dead."""
        self._timers.set(RECONNECT, self._now + self.config.reconnect_seconds)
        self._compare(self._roster.lost.pick(1))

    def _compare(self, nodes: list[NodeId]) -> None:
        for node in nodes:
            self._send(self._roster.members[node], Digest(self.digest), self.config.request_timeout_seconds, Sync())

    def _push(self, address: str, node: NodeId, theirs: FullState) -> None:
        """Sends the records that are missing or older in the other state."""
        lacking = tuple(
            record for record in self._roster.difference(theirs) if self.config.trusted or record is self.me
        )
        if lacking:
            state = self._roster.state_of(lacking, self._now)
            self._post(address, node, state, self.config.request_timeout_seconds, StateSent())

    def _merge_state(self, state: FullState, sender: NodeId, *, spread: bool) -> None:
        """Merges a full state. Members dead there become suspect here, so they can refute (as in memberlist)."""
        for record in state.members:
            known = self._roster.get(record.node)
            if not record.state.here and known is None:
                self._add_tombstone(record, state.ages.get(record.node, 0))
                continue
            doubted = record.state is State.DEAD and known is not None and known.state.here
            believed = record.as_(State.SUSPECT, by=sender) if doubted else record
            self._merge_record(believed, sender, "full state", spread=spread or known is not None)

    def _add_tombstone(self, record: Member, age: int) -> None:
        """Adopts the record and age of a dead member that was never known here."""
        full = len(self._roster.gone_at) >= MAX_TOMBSTONES
        if age < self._roster.kept_seconds(record) and not full and self._ours(record) and record.node != self.node:
            self._put(record, "full state", spread=False)
            self._roster.gone_at[record.node] = self._now - age

    # --- merging --------------------------------------------------------------------------------------------------

    def _merge_envelope(self, message: Message) -> None:
        """Handles what every accepted message carries besides its body: the sender, the leader hint and updates."""
        self._mark_heard(message.sender, message.boot)
        if message.cluster != self.me.cluster:
            self._report_cluster(message)
            return  # between a blank node and a member of a cluster, only joins carry records of others
        if message.hint.beats(self.leader_hint):
            self.on_hint(message.hint)
        for record in message.updates:
            self._merge_record(record, message.sender, "gossip")

    def _mark_heard(self, node: NodeId, boot: str) -> None:
        known = self._roster.get(node)
        if known is not None and known.boot == boot:
            self._heard_at[node] = self._now
            if self._probe is not None and self._probe.target.node == node:
                self._acked(self._probe)

    def _report_cluster(self, message: Message) -> None:
        if message.cluster and message.cluster not in self._met and len(self._met) < MAX_RIVALS:
            self._met.add(message.cluster)
            known = self._roster.get(message.sender)
            self._out.append(events.Met(message.cluster, message.sender, known.address if known else None))

    def _ours(self, record: Member) -> bool:
        """Whether the record is from this cluster, or either side is blank."""
        if record.cluster and self.me.cluster and record.cluster != self.me.cluster:
            self.stats["foreign_records"] += 1
            return False
        return True

    def _merge_record(self, record: Member, sender: NodeId, why: str, *, spread: bool = True) -> None:
        """Applies a record if it is newer than the known one."""
        old = self._roster.members.get(record.node)
        if record.node == self.node:
            self._merge_own_record(record)
            return
        if old is not None and old.incarnation > record.incarnation:
            return  # most records that arrive are old
        if not self._ours(record):
            return
        if old is None and record.state.here and self._roster.size >= MAX_MEMBERS:
            self.stats["full"] += 1
        elif old is None or record.overrides(old):
            self._put(record, why if record.by is None else f"{why}; reported by {record.by}", spread=spread)
        elif record.state is State.SUSPECT and record == old:
            self._confirm(old, record.by or sender)

    def _put(self, record: Member, why: str, *, spread: bool = True) -> None:
        """Stores a record, then broadcasts and reports it and updates its suspicion."""
        node = record.node
        old = self._roster.get(node)
        self._roster.put(record, self._now)
        self._feed.changed(node)
        if spread and self.config.trusted:
            self._broadcasts.put(record)
        self._end_suspicion(node)
        if record.state is State.SUSPECT:
            self.stats["suspicions"] += 1
            self._suspicions[node] = suspicion = Suspicion(record.by or node, self._now, self._roster.size, self.config)
            suspicion.postpone(self._extra_seconds(node))
            self._timers.set(("suspect", node), suspicion.deadline)
        elif not record.state.here:
            self.stats["deaths"] += record.state is State.DEAD
            self._heard_at.pop(node, None)
            self._feed.forget(node)
        self._report_change(record, old, why)
        self._arm_gossip()

    def _report_change(self, record: Member, old: Member | None, why: str) -> None:
        if old is None or old.state is not record.state or old.boot != record.boot:
            self._anchors_stale = True
            before = "" if old is None else str(old.state)
            self._story.append(Transition(self._now, record.node, before, str(record.state), record.incarnation, why))
            self._out.append(events.Changed(record, old))
        else:
            self._anchors_stale |= old.address != record.address
            self._out.append(events.Updated(record, old))

    # --- this node's own record -----------------------------------------------------------------------------------

    def _announce(self, incarnation: int | None = None, **changes: Any) -> None:
        me = self.me
        new = replace(me, incarnation=max(incarnation or 0, me.incarnation + 1), **changes)
        self._roster.put(new, self._now)
        self._feed.changed(self.node)
        self._broadcasts.put(new)
        self._arm_gossip()

    def _merge_own_record(self, record: Member, *, joining: bool = False) -> None:
        """Refutes a suspect or dead record of this node with a higher incarnation (SWIM §4.2)."""
        me = self.me
        if self.leaving or self.displaced_by or record.incarnation < me.incarnation:
            return
        if record.boot != me.boot:
            self._on_rival(record, joining=joining)
        elif record.state is not State.ALIVE or record.incarnation > me.incarnation:
            self.stats["refutations"] += 1
            self.health.add(1)
            self._announce(record.incarnation + 1)
            why = f"refuted {record.by or 'a rumour'}"
            self._story.append(Transition(self._now, self.node, str(record.state), "alive", self.me.incarnation, why))

    def _on_rival(self, record: Member, *, joining: bool) -> None:
        """Handles a record of another process with this node's name, which may be this node's predecessor."""
        me = self.me
        older = (me.started_ms, me.boot) < (record.started_ms, record.boot)
        outbid = self._rivals.get(record.boot)
        if not record.state.here or joining:
            pass
        elif older:
            if outbid is None:
                self._out.append(events.Conflict(me, record, ours=False))
        elif outbid is not None and record.incarnation > outbid:
            # It has raised its incarnation above ours again, so it is alive. It is the older one and keeps the name.
            self.displaced_by = record
            self._stop_timers()
            self._out.append(events.Conflict(record, me, ours=True))
            return
        if len(self._rivals) < MAX_RIVALS or record.boot in self._rivals:
            self._rivals[record.boot] = record.incarnation
        self._announce(record.incarnation + 1)

    def on_set_meta(self, event: events.SetMeta) -> None:
        meta: Meta = checked_meta(event.meta)
        if meta != self.me.meta and not self.leaving:
            self._announce(meta=meta)

    def on_set_cluster(self, event: events.SetCluster) -> None:
        mine = self.me.cluster
        if event.cluster == mine or self.leaving:
            return
        if mine or not event.cluster:
            raise MembershipError(f"this node belongs to cluster {mine}; it cannot become {event.cluster!r}")
        self._announce(cluster=event.cluster)
        for node in [node for node, member in self.members.items() if not self._ours(member)]:
            self._roster.remove(node)
            self._drop(node)
        self._timers.set(SYNC, self._now)

    def on_leave(self, _: events.Leave) -> None:
        if self.leaving:
            return
        self._announce(state=State.LEFT)
        self.leaving = True
        self._stop_timers()
        receivers = [*self.me.via, *self._roster.dialable.pick(self.config.leave_fanout, exclude=self.me.via)]
        for node in receivers[: self.config.leave_fanout]:
            if node in self._roster.dialable:
                self._send(self._roster.members[node], News(), self.config.probe_interval_seconds, updates=(self.me,))

    def on_dismiss(self, event: events.Dismiss) -> None:
        member = self._roster.get(event.node)
        if member is not None and member.state.here and event.node != self.node:
            self._put(member.as_(State.LEFT), "its credential has ended")

    def _stop_timers(self) -> None:
        """Afterwards this node only replies to requests."""
        self._timers = Timers()
        self._probe = None

    def on_loop_lag(self, event: events.LoopLag) -> None:
        if event.seconds > self.config.lag_seconds:
            self.stats["lag"] += 1
            self.health.add(1)

    def on_garbled(self, _: events.Garbled) -> None:
        self.stats["malformed"] += 1

    # --- suspicion ------------------------------------------------------------------------------------------------

    def _suspect(self, member: Member) -> None:
        if member.state is State.SUSPECT:
            self._confirm(member, self.node)
        else:
            self._put(member.as_(State.SUSPECT, by=self.node), "no response to a probe")

    def _confirm(self, member: Member, accuser: NodeId) -> None:
        suspicion = self._suspicions[member.node]
        if suspicion.confirm(accuser):
            self._timers.set(("suspect", member.node), suspicion.deadline)
            self._broadcasts.put(member.as_(State.SUSPECT, by=accuser))
            self._arm_gossip()

    def _suspicion_ended(self, node: NodeId) -> None:
        if not self.health.may_accuse and self._suspicions[node].hold_back():
            # A node that misses messages may have missed the refutation too.
            self._timers.set(("suspect", node), self._now + least_seconds(self._roster.size, self.config))
            return
        self._put(self._roster.members[node].as_(State.DEAD, by=self.node), "did not refute the suspicion")

    def _end_suspicion(self, node: NodeId) -> None:
        if self._suspicions.pop(node, None) is not None:
            self._timers.cancel(("suspect", node))

    # --- probing --------------------------------------------------------------------------------------------------

    def _probe_next(self) -> None:
        if self._probe is not None and not self._probe.acked and self._probe.extra_seconds > 0:
            seconds = min(self._probe.extra_seconds, self.config.probe_interval_seconds)
            self._probe.extra_seconds -= seconds
            self._timers.set(PROBE, self._now + seconds)
            return
        self._end_probe()
        interval = self.health.scaled(self.config.probe_interval_seconds)
        self._timers.set(PROBE, self._now + interval)
        node = self._roster.ring.next()
        if node is None:
            return
        target = self._roster.members[node]
        extra_seconds = self._extra_seconds(node)
        self._probe = probe = OwnProbe(target, self._now, self._now + interval + extra_seconds, extra_seconds)
        self.stats["probes"] += 1
        self._timers.set(HELP, self._now + self.health.scaled(self.config.probe_timeout_seconds))
        if target.address is None:
            self._ask_anchor(probe)
        else:
            self._send(target, Ping(), interval, Direct(probe))

    def _help(self) -> None:
        """Starts an indirect probe because the direct ack is late."""
        if self._probe is not None and not self._probe.acked:
            self._ask_others(self._probe)

    def _ask_others(self, probe: OwnProbe) -> None:
        if probe.asked_others:
            return
        probe.asked_others = True
        if probe.target.address is None:
            self._ask(probe, [node for node in probe.anchors[1:] if node != self.node])
        else:
            helpers = self._roster.dialable.pick(self.config.helpers, exclude=(probe.target.node,))
            probe.nacks_expected = len(helpers)
            self._ask(probe, helpers)

    def _ask(self, probe: OwnProbe, helpers: list[NodeId]) -> None:
        patience = max(probe.deadline - self._now, 0.0)
        question = Probe(probe.target.node, min(int(patience * 1_000), MAX_PATIENCE_MS))
        for helper in helpers:
            if helper in self._roster.dialable:
                self._send(self._roster.members[helper], question, patience, Indirect(probe, helper))

    def _ask_anchor(self, probe: OwnProbe) -> None:
        """Asks the anchors of an outbound-only target whether they have heard from it: first one, then all."""
        target = probe.target
        vouching = target.via or tuple(self._roster.dialable.pick(self.config.anchors))
        if (self.node in target.via or not target.via) and self._vouches(target.node):
            self._acked(probe)
            return
        others = [node for node in vouching if node in self._roster.dialable and node != self.node]
        turn = self._draw.randrange(0, len(others)) if others else 0
        probe.anchors = tuple(others[turn:] + others[:turn])
        self._ask(probe, others[turn : turn + 1])

    def _vouches(self, node: NodeId) -> bool:
        """Whether an outbound-only member has sent this node a message recently."""
        at = self._heard_at.get(node)
        return at is not None and self._now - at <= self.config.anchor_fresh_seconds + self._extra_seconds(node)

    def _acked(self, probe: OwnProbe) -> None:
        probe.acked = True
        if probe is self._probe:
            self._timers.cancel(HELP)

    def _end_probe(self) -> None:
        """Judges the target and updates the local health."""
        probe, self._probe = self._probe, None
        self._timers.cancel(HELP)
        if probe is None:
            return
        if probe.acked:
            self.health.add(-1)
            return
        target = self._roster.get(probe.target.node)
        if target is None or not target.state.here or target.boot != probe.target.boot:
            return
        self.stats["probe_failures"] += 1
        refused = False
        if target.address is None:
            # The result is unknown while a live anchor has not responded. Dead anchors do not count.
            if any(anchor in self._roster.dialable and anchor not in probe.gone for anchor in probe.anchors):
                return
        elif refused := probe.refused and not self._spoke_lately(target.node):
            # A refused connection proves that this node's network works. Without this rule the last surviving node
            # would never declare the others dead.
            self.health.add(-1)
        else:
            # Helpers that did not even send a nack make it likelier that the fault is here (Lifeguard §IV-A).
            self.health.add(probe.nacks_expected - probe.nacks if probe.nacks_expected else 1)
        if refused or probe.nacks or self.health.may_accuse:
            self._suspect(target)
        else:
            self.stats["held_back"] += 1

    def _spoke_lately(self, node: NodeId) -> bool:
        """Whether the node sent a message in the last two probe rounds. If so, refusals probably come from a
        firewall."""
        at = self._heard_at.get(node)
        return at is not None and self._now - at < 2 * self._roster.size * self.config.probe_interval_seconds

    # --- an outbound-only node's own anchors ----------------------------------------------------------------------

    def _ping_anchor(self) -> None:
        """Pings each anchor once per probe interval, to receive updates in the replies."""
        self._choose_anchors()
        via = self.me.via
        self._timers.set(ANCHOR, self._now + self.config.probe_interval_seconds / max(len(via), 1))
        if not via:
            return
        self._anchor_turn += 1
        anchor = via[self._anchor_turn % len(via)]
        if anchor in self._roster.dialable:
            pending = AnchorPing(anchor, self._now)
            self._send(self._roster.members[anchor], Ping(), self.config.probe_interval_seconds, pending)

    def _choose_anchors(self) -> None:
        over = [node for node, until in self._failed_anchors.items() if until <= self._now]
        for node in over:
            del self._failed_anchors[node]
        if not self._anchors_stale and not over:
            return
        self._anchors_stale = False
        alive = [n for n in self._roster.dialable if self._roster.members[n].state is State.ALIVE]
        reachable = [node for node in alive if node not in self._failed_anchors]
        via = anchors.choose(self.node, reachable or alive, self.config.anchors)
        if via != self.me.via:
            self._announce(via=via)

    # --- requests -------------------------------------------------------------------------------------------------

    def on_requested(self, event: events.Requested) -> None:
        ticket, message = event.ticket, event.message
        body = message.body
        refusal = self._refusal(message)
        if refusal is not None:
            self._refuse(ticket, message, refusal)
            return
        self._merge_envelope(message)
        match body:
            case Ping():
                self._reply(ticket, message, Ack() if message.to == self.node else Nack())
            case Probe():
                self._probe_for(ticket, message, body)
            case Digest(digest):
                same = digest == self.digest
                self._reply(ticket, message, Ack() if same else self._roster.full(self._now))
            case FullState():
                self._merge_state(body, message.sender, spread=True)
                self._reply(ticket, message, Ack())
            case Join():
                self._on_join(event, body)
            case _:
                self._reply(ticket, message, Ack())

    def _refusal(self, message: Message) -> Refuse | None:
        """The reason to reject this peer's message, or None."""
        ours, theirs = self.me.cluster, message.cluster
        if message.sender == self.node and message.boot == self.me.boot:
            return Refuse("self", f"{self.node} called itself", "remove this node's own address from --peers")
        if ours == theirs:
            return None
        if ours and theirs:
            return Refuse(
                "cluster",
                f"{self.node} belongs to cluster {ours}, {message.sender} belongs to cluster {theirs}",
                "two clusters never merge: correct --peers, or give the node a new --data-dir to move it",
            )
        if isinstance(message.body, Join | Welcome | Ping | Ack | Nack | Refuse):
            return None
        blank = message.sender if ours else self.node
        return Refuse("blank", f"{blank} belongs to no cluster yet", "it takes part once it has joined one")

    def _refuse(self, ticket: int, message: Message, refusal: Refuse) -> None:
        self.stats[f"refused_{refusal.code}"] += 1
        self._reply(ticket, message, refusal)
        if refusal.code not in ("blank", "self"):
            address = message.body.member.address if isinstance(message.body, Join) else None
            self._refused(refusal, message, address, by_us=True, joining=False)

    def _refused(self, refusal: Refuse, message: Message, address: str | None, *, by_us: bool, joining: bool) -> None:
        known = self._roster.get(message.sender)
        if address is None and known is not None:
            address = known.address
        self._out.append(
            events.ExchangeRefused(refusal.code, refusal.detail, refusal.fix, by_us, message.sender, address, joining)
        )

    def _probe_for(self, ticket: int, message: Message, body: Probe) -> None:
        """Probes a target for another member. An outbound-only target is judged by its last message."""
        target = self._roster.get(body.target)
        if body.target == self.node:
            self._reply(ticket, message, Ack())
        elif target is None or not target.state.here or self._relays >= MAX_RELAYS:
            self._reply(ticket, message, Nack())
        elif target.address is None:
            self._reply(ticket, message, Ack() if self._vouches(target.node) else Nack())
        else:
            self._relays += 1
            patience = self.config.nack_share * body.patience_ms / 1_000
            id_ = self._send(target, Ping(), patience, Relay(ticket, message, target.node))
            self._timers.set(("answer", id_), self._now + patience)

    # -- admitting other nodes -----------------------------------------------------------------------------------------

    def _on_join(self, event: events.Requested, join: Join) -> None:
        """Rejects a join if the clocks differ or the table is full, and delays it if the name may be in use."""
        message, member = event.message, join.member
        apart = (join.unix_ms - event.unix_ms) / 1_000
        known = self._roster.get(member.node)
        if abs(apart) > self.config.clock_skew_seconds:
            ahead = "ahead of" if apart > 0 else "behind"
            refusal = Refuse(
                "clock",
                f"the clock of {member.node} is {abs(apart):.0f} s {ahead} that of {self.node}",
                "set both clocks (timedatectl set-ntp true) and start the node again",
            )
            self._refuse(event.ticket, message, refusal)
        elif member.node == self.node:
            self._refuse_claimant(event.ticket, message, self.me, member)
        elif known is None and self._roster.size >= MAX_MEMBERS:
            refusal = Refuse("full", f"{self.node} has reached the limit of {MAX_MEMBERS} nodes", "run fewer nodes")
            self._refuse(event.ticket, message, refusal)
        elif known is not None and known.state.here and not known.same_process(member):
            self._verify(event.ticket, message, join, known)
        else:
            self._admit(event.ticket, message, join)

    def _verify(self, ticket: int, message: Message, join: Join, holder: Member) -> None:
        """Probes the holder of the joiner's name first, unless disk and address show that it is a restart."""
        claim = NameClaim(ticket, message, join, holder)
        patience = self.config.probe_timeout_seconds
        if holder.address is None:
            if self._vouches(holder.node):
                self._refuse_claimant(ticket, message, holder, join.member)
                return
            witness = next((node for node in holder.via if node in self._roster.dialable), None)
        else:
            witness = holder.node
        restarted = holder.address is not None and holder.same_machine(join.member)
        if restarted or witness is None or self._claims >= MAX_CLAIMS:
            self._admit(ticket, message, join)
            return
        self._claims += 1
        body = Ping() if holder.address else Probe(holder.node, int(patience * 1_000))
        # No updates are piggybacked: if the address is the joiner's own, it would learn of its rival too early.
        id_ = self._send(self._roster.members[witness], body, patience, claim, updates=())
        self._timers.set(("answer", id_), self._now + patience)

    def _refuse_claimant(self, ticket: int, message: Message, holder: Member, claimant: Member) -> None:
        where = holder.address or "an outbound-only address"
        refusal = Refuse(
            "conflict",
            f"a running process at {where} already has the node id {holder.node}"[:MAX_DETAIL_CHARS],
            "give this node another --node-id, or stop the other one",
        )
        self._refuse(ticket, message, refusal)
        self._out.append(events.Conflict(holder, claimant, ours=False))

    def _admit(self, ticket: int, message: Message, join: Join) -> None:
        self._merge_record(join.member, message.sender, "joined")
        self._mark_heard(message.sender, message.boot)
        self._reply(ticket, message, Welcome(self._roster.full(self._now)))

    # -- joining a cluster ---------------------------------------------------------------------------------------------

    def on_join_through(self, event: events.JoinThrough) -> None:
        if self.leaving or self.displaced_by:
            return
        for address in event.addresses[:MAX_SEEDS]:
            body = Join(self.me, event.unix_ms)
            self._post(address, None, body, self.config.request_timeout_seconds, JoinTry(address))

    def _on_welcome(self, message: Message, welcome: Welcome, address: str) -> None:
        """Merges the seed's state without spreading it, and overrides records of this node's earlier processes."""
        for record in welcome.state.members:
            if record.node == self.node:
                self._merge_own_record(record, joining=True)
        self._merge_state(welcome.state, message.sender, spread=False)
        self._mark_heard(message.sender, message.boot)
        if message.cluster == self.me.cluster:
            self._push(address, message.sender, welcome.state)
            self._timers.set(("again", message.sender), self._now + RESYNC_SECONDS * (1 + self._draw.random()) / 2)
        self._out.append(events.Joined(message.cluster, message.sender, address))

    # -- responses -----------------------------------------------------------------------------------------------------

    def on_answered(self, event: events.Answered) -> None:
        message = event.message
        entry = self._pending.pop(event.id, None)
        pending = entry[1] if entry is not None else None
        refusal = message.body if isinstance(message.body, Refuse) else None
        by_us = refusal is None
        if refusal is None:
            refusal = self._refusal(message)
        if refusal is not None:
            self._on_refusal(pending, refusal, message, by_us=by_us)
            return
        self._merge_envelope(message)
        if pending is not None:
            self._on_reply(pending, message)

    def on_failed(self, event: events.Failed) -> None:
        entry = self._pending.pop(event.id, None)
        if entry is not None:
            if event.refused and isinstance(entry[1], Direct):
                entry[1].probe.refused = True
            self._no_answer(entry[1], event.why)

    def _on_refusal(self, pending: Pending | None, refusal: Refuse, message: Message, *, by_us: bool) -> None:
        self.stats[f"refused_{refusal.code}"] += 1
        joining = isinstance(pending, JoinTry)
        address = pending.address if isinstance(pending, JoinTry) else None
        if joining or refusal.code not in ("blank", "self"):
            self._refused(refusal, message, address, by_us=by_us, joining=joining)
        if isinstance(pending, Sync) and refusal.code == "blank":
            self._timers.set(SYNC, self._now + BLANK_RETRY_SECONDS)
        elif pending is not None and not joining:
            self._no_answer(pending)

    def _on_reply(self, pending: Pending, message: Message) -> None:
        yes = isinstance(message.body, Ack)
        match pending:
            case Direct(probe):
                if yes and message.sender == probe.target.node:
                    self.round_trips.observe(self._now - probe.began)
                    self._acked(probe)
                else:
                    self._no_answer(pending)
            case Indirect(probe, helper):
                self._on_helper_reply(probe, helper, yes=yes)
            case Relay(ticket, asker, target):
                self._relays -= 1
                good = yes and message.sender == target
                self._reply(ticket, asker, Ack() if good else Nack())
            case NameClaim(ticket, asker, join, holder):
                self._claims -= 1
                relayed = holder.address is None
                if yes and (relayed or (message.sender, message.boot) == (holder.node, holder.boot)):
                    self._refuse_claimant(ticket, asker, holder, join.member)
                else:
                    self._admit(ticket, asker, join)
            case AnchorPing(anchor):
                known = self._roster.get(anchor)
                if not (yes and message.sender == anchor):
                    self._no_answer(pending)
                elif not self.config.trusted and known is not None and known.address and known.boot != message.boot:
                    self._compare([anchor])  # it has restarted, and may not know this node
            case Sync() if isinstance(message.body, FullState):
                self._merge_state(message.body, message.sender, spread=True)
                known = self._roster.get(message.sender)
                if known is not None and known.address is not None:
                    self._push(known.address, message.sender, message.body)
            case JoinTry(address):
                if isinstance(message.body, Welcome):
                    self._on_welcome(message, message.body, address)
                else:
                    self._no_answer(pending, "unexpected response")

    def _on_helper_reply(self, probe: OwnProbe, helper: NodeId, *, yes: bool) -> None:
        if yes:
            self._acked(probe)
            return
        probe.nacks += 1
        if probe.target.address is None:
            probe.gone.add(helper)
            if probe is self._probe:
                self._ask_others(probe)

    def _no_answer(self, pending: Pending, why: str = "no response") -> None:
        match pending:
            case Direct(probe):
                if probe is self._probe and not probe.acked:
                    self._ask_others(probe)  # a refused connection comes early: no need to wait for the timeout
            case Indirect(probe) if probe.target.address is None and probe is self._probe:
                self._ask_others(probe)
            case Relay(ticket, asker):
                self._relays -= 1
                self._reply(ticket, asker, Nack())
            case NameClaim(ticket, asker, join):
                self._claims -= 1
                self._admit(ticket, asker, join)
            case AnchorPing(anchor, sent_at) if self._heard_at.get(anchor, sent_at) <= sent_at:
                self._failed_anchors[anchor] = self._now + self.config.anchor_retry_seconds
                self._anchors_stale = True
            case JoinTry(address):
                self._out.append(events.JoinFailed(address, why))

    # --- under test -----------------------------------------------------------------------------------------------

    def check_invariants(self) -> None:
        self._roster.check_invariants()
        self._broadcasts.check_invariants()
        suspects = {node for node, member in self.members.items() if member.state is State.SUSPECT}
        assert set(self._suspicions) == suspects, "every suspect has one clock"
        silent = self.leaving or self.displaced_by is not None
        assert silent or all(("suspect", node) in self._timers for node in suspects)
        assert self.me.state is (State.LEFT if self.leaving else State.ALIVE)
        assert self._relays == sum(isinstance(pending, Relay) for _, pending in self._pending.values())
        assert self._claims == sum(isinstance(pending, NameClaim) for _, pending in self._pending.values())
        assert 0 <= self._relays <= MAX_RELAYS and 0 <= self._claims <= MAX_CLAIMS
        assert 0 <= self.health.score <= self.config.health_max
        has_updates = bool(self._broadcasts or self._hint_sends) and len(self._roster.dialable) > 0
        assert silent or GOSSIP in self._timers or not has_updates, "updates are pending without a gossip round"
        assert set(self._heard_at) <= set(self.members)

    _TIMERS: Mapping[str, Callable[[MembershipCore], None]] = {
        PROBE: _probe_next,
        HELP: _help,
        GOSSIP: _gossip,
        SYNC: _sync,
        RECONNECT: _reconnect,
        ANCHOR: _ping_anchor,
        FORGET: _forget,
        SWEEP: _sweep,
    }
    _HANDLERS: Mapping[type[Any], Callable[[MembershipCore, Any], None]] = {
        events.Tick: on_tick,
        events.Requested: on_requested,
        events.Answered: on_answered,
        events.Failed: on_failed,
        events.Garbled: on_garbled,
        events.JoinThrough: on_join_through,
        events.Leave: on_leave,
        events.Dismiss: on_dismiss,
        events.SetMeta: on_set_meta,
        events.SetCluster: on_set_cluster,
        LeaderHint: on_hint,
        events.LoopLag: on_loop_lag,
    }
