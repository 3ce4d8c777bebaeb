"""Connects gossip, the Raft replica, the links and the autopilot of one node.

It runs on the event loop, except for `send`, `role_changed` and `download`, which the replica calls from any thread.
`p2p.cluster.membership` decides who is alive, `p2p.raft.election` who leads, `p2p.cluster.bootstrap` how a blank node
joins, and `p2p.cluster.autopilot` who votes.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import secrets
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from concurrent.futures import Future
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple, cast

from config.settings import Settings
from coordination.alert_catalogue import CLONED_DISK, AlertName
from coordination.clock import Clock
from coordination.errors import OutcomeUnknown, Refused
from coordination.events import Event, EventBus
from coordination.events import EventType as E
from coordination.releases import too_old
from coordination.retries import STEADY
from p2p.cluster import bootstrap
from p2p.cluster.address_book import AddressBook, own_address
from p2p.cluster.autopilot import LEAVING_PRIORITY
from p2p.cluster.bootstrapper import Bootstrapper, WouldFound
from p2p.cluster.clocks import Clocks
from p2p.cluster.leader_tracker import KnownLeader, LeaderTracker
from p2p.cluster.membership import anchors, untrusted
from p2p.cluster.membership.config import MembershipConfig
from p2p.cluster.membership.events import Conflict, Joined
from p2p.cluster.membership.hint import LeaderHint
from p2p.cluster.membership.member import Member, MembershipError, State
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerRoute, PeerUnreachable, routes
from p2p.cluster.refused_nodes import RefusedNodes
from p2p.cluster.snapshot_download import SnapshotDownloader
from p2p.cluster.state_durations import StateDurations
from p2p.cluster.transport.gossip import Gossip
from p2p.cluster.transport.gossip_join import JoinRefused
from p2p.cluster.transport.links import RAFT, PeerLinks
from p2p.cluster.transport.streams import TunnelError
from p2p.cluster.transport.tunnel import Tunnel
from p2p.cluster.voter_admin import Led, Standing, VoteNeeded, VoterAdmin, Voters
from p2p.cluster.voter_alerts import VoterAlerts
from p2p.cluster.voter_levels import VoterLevels
from p2p.raft.driver import Driver, View
from p2p.raft.effects import RoleChanged, SnapshotMeta
from p2p.raft.messages import Append, BadMessage, Message, decode, encode
from p2p.raft.storage import Identity
from p2p.runner.linux.processes import boot_id
from p2p.system.ids import ClusterId, NodeId, Term, VoterId, disk_of, node_of, voter_id
from p2p.system.tasks import cancel_all

log = logging.getLogger(__name__)

PROTOCOL = 1
TURN_SECONDS = 1.0  # the interval of `_run_turns`
MAX_FAILED_TURNS = 10  # in a row, after internal errors
NEW_SECONDS = 5.0  # a node opens its tunnels within two seconds of joining, unless it is overloaded
# A restarted outbound-only node can conflict with its previous process for this long: anchors vouch for that process
# for 3 s, and joins are retried within 5 s.
OWN_CONFLICT_SECONDS = 10.0
LEADERLESS_TURNS = 2  # iterations without a leader before a voter trusts gossip's hint
UNREACHED_SECONDS = 3.0  # after this long without a leader, voters have dialled each other
SUSPECT_LEADER_SECONDS = 1.5  # a false suspicion is refuted sooner
CUT_OFF_SECONDS = 15.0
REQUEST_SECONDS = 2.0
QUEUED_SECONDS = 0.25  # a near node whose packets take this long is behind a full link
WISH = "voter.wish"  # the file that persists an operator's decision about this node's vote

_EVENTS = {State.ALIVE: E.NODE_JOINED, State.SUSPECT: E.NODE_SUSPECT, State.DEAD: E.NODE_DEAD, State.LEFT: E.NODE_LEFT}


class ClusterCallbacks(NamedTuple):
    on_leadership_gained: Callable[[], Coroutine[Any, Any, None]]  # the node may now serve clients
    on_leadership_lost: Callable[[], Coroutine[Any, Any, None]]
    meta: Callable[[], dict[str, Any]]  # the few values that gossip announces
    capabilities: Callable[[], Mapping[str, Any] | None]
    alert: Callable[[AlertName, str], None]  # raises an alert, or clears it if the message is empty
    refused: Callable[[str], None]  # the cluster rejected this node, with this message
    broken: Callable[[str], None]  # a part that the node cannot do without has stopped, for this reason
    removed: Callable[[], None] = lambda: None  # a peer reports that this node is locked out or released


class Cluster:
    """Start it after the node listens, and stop it before the node stops listening."""

    _yields_elections = False  # this node is leaving, and its replica has the lowest priority

    def __init__(
        self,
        settings: Settings,
        identity: Identity,
        *,
        port: int,
        peers: PeerClient,
        leadership: LeaderTracker,
        bus: EventBus,
        clock: Clock,
        version: str,
        callbacks: ClusterCallbacks,
        tls: ssl.SSLContext | None = None,
        founding_objection: str = "",
    ) -> None:
        self.settings, self.peers, self.leadership = settings, peers, leadership
        self._bus, self._clock, self._version, self._callbacks = bus, clock, version, callbacks
        self.me = voter_id(identity.node, identity.disk)
        self.cluster = identity.cluster
        self.snapshots = settings.data_dir / "snapshots"
        self.address = own_address(settings, port)
        self.driver: Driver | None = None  # set by the node before it listens
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._started_at = time.monotonic()
        self._first_contact = 0.0  # the driver's contact before this node had heard from any leader
        self._leads = False  # established as leader
        self._leadership_change: asyncio.Task[None] | None = None
        self._leaderless = 0  # iterations without a leader
        self._refused_since: dict[str, float] = {}  # time of the first name conflict, by address
        self.lock_out = peers.lock_out
        self.lock_out.members = self.members
        self.refused = RefusedNodes(identity.node)
        self.clocks = Clocks(str(identity.node))
        self._durations = StateDurations()
        self._wish = settings.voter if settings.voter is not None else _read_wish(settings.data_dir)
        token = settings.auth_token.get_secret_value() if settings.auth_token else None
        boot = secrets.token_hex(8)
        self.links = PeerLinks(
            cluster=self.cluster,
            voter=self.me,
            boot=boot,
            resolve=self.address_of,
            is_far=self._is_far,
            token=token,
            tls=tls,
        )
        own_url = f"{'https' if settings.serves_tls else 'http'}://127.0.0.1:{port}"
        self.tunnel = Tunnel(self.links, base_url=own_url, token=token, tls=tls)
        self.tunnel.is_opening = self._is_opening_tunnel
        self._book = AddressBook(settings.data_dir / "members.json")
        self.gossip = Gossip(
            identity.node,
            identity.disk,
            address=self.address,
            boot=boot,
            cluster=self.cluster,
            meta=self._meta(),
            token=token,
            tls=tls,
            lock_out=self.lock_out,
            adopt=False,
            figures=MembershipConfig(trusted=not settings.untrusted),
        )
        self.network = self.gossip.network
        self._bootstrapper = Bootstrapper(
            self._hello,
            address=self.address,
            max_clock_skew_seconds=settings.cluster.max_clock_skew_seconds,
            peers=peers,
            driver=self._replica,
            on_member=self._belong,
            objection=founding_objection,
        )
        self._downloader = SnapshotDownloader(
            self.snapshots, peers=peers, tunnel=self.tunnel, address_of=self.address_of
        )
        self._alerts = VoterAlerts(self.me, callbacks.alert)
        self._voter_admin = VoterAdmin(
            self.me,
            settings.cluster,
            driver=self._replica,
            gossip=self.gossip,
            leadership=leadership,
            durations=self._durations,
            set_wish=self._set_wish,
            levels=VoterLevels(settings.data_dir / "voter_levels.json"),
            publish=self._publish,
        )
        self.links.on_receive = self._on_payload
        self.links.on_link = self._on_link
        self.links.on_clone = self._on_clone
        self.gossip.on_change = self._on_member_changed
        self.gossip.on_update = self._on_member_updated
        self.gossip.on_hint = self._on_hint
        self.gossip.on_conflict = self._on_conflict
        self.gossip.on_refused = self._on_join_refused
        self.gossip.on_joined = self._on_joined
        self.gossip.on_rotated = peers.on_rotated
        self.gossip.on_removed = callbacks.removed
        self.gossip.on_outdated = self._on_outdated
        self.gossip.on_broken = lambda error: callbacks.broken(f"gossip has stopped: {error!r}")
        self.gossip.on_turned_away = lambda turned_away: self.refused.note(
            str(turned_away.node), f"{turned_away.detail}; {turned_away.fix}"
        )

    def _replica(self) -> Driver:
        assert self.driver is not None, "the node sets the driver before it listens"
        return self.driver

    # -- start and stop --------------------------------------------------------------------------------------

    async def start(self, driver: Driver) -> None:
        """Opens links and joins or founds the cluster, in the background."""
        self.driver, self._first_contact, self._started_at = driver, driver.view.contact, time.monotonic()
        await self.tunnel.start()
        await self.links.start()
        self._own(self._join(), "formation")
        self._own(self._run_turns(), "autopilot")

    async def stop(self) -> None:
        await cancel_all(self._tasks)
        await self.gossip.stop()
        await self.tunnel.stop()
        await self.links.stop()

    def _own(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        task = asyncio.get_running_loop().create_task(work, name=f"cluster-{name}")
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("%s failed", task.get_name(), exc_info=error)
            if not isinstance(error, MembershipError):  # a taken name is reported to `refused`, not as a crash
                self._callbacks.broken(f"{task.get_name()} has stopped: {error!r}")

    def _publish(self, type: E, **fields: Any) -> None:
        self._bus.publish([Event(type, self._clock.now_ms(), fields)])

    # -- called by the replica, on any thread ------------------------------------------------------------------

    def send(self, messages: Sequence[tuple[VoterId, Message]]) -> None:
        """Encodes on this thread, and hands all messages to the event loop at once."""
        packed = [(to, "log" if isinstance(m, Append) and m.entries else "control", encode(m)) for to, m in messages]
        self._call_soon(self._send_all, packed)

    def _send_all(self, packed: list[tuple[VoterId, Any, bytes]]) -> None:
        for to, channel, payload in packed:
            self.links.send(to, channel, payload)

    def role_changed(self, change: RoleChanged) -> None:
        self._call_soon(self._on_role, change)

    def download(self, source: VoterId, meta: SnapshotMeta) -> Future[Path]:
        """Downloads and verifies a snapshot from the leader."""
        return asyncio.run_coroutine_threadsafe(self._downloader.download(node_of(source), meta), self._loop)

    def _call_soon(self, call: Callable[..., None], *arguments: Any) -> None:
        try:
            if threading.get_ident() == self._loop_thread:
                self._loop.call_soon(call, *arguments)  # saves the system calls that wake the loop
            else:
                self._loop.call_soon_threadsafe(call, *arguments)
        except RuntimeError:
            pass  # the node has stopped and the loop is closed

    # -- from the network ----------------------------------------------------------------------------------------

    def _on_payload(self, sender: VoterId, payload: bytes) -> None:
        try:
            self._replica().receive(sender, decode(payload))
        except BadMessage as error:
            log.warning("dropped a message from %s: %s", node_of(sender), error)

    def _on_link(self, node: NodeId, up: bool) -> None:
        if not up and self.driver is not None:
            for voter in self.driver.view.config.everyone:
                if node_of(voter) == node:
                    self.driver.unreachable(voter)

    def _is_far(self, node: NodeId) -> bool:
        return self.network.is_far(node) or self.network.delay(node) >= QUEUED_SECONDS

    def _on_clone(self, voter: VoterId) -> None:
        self._callbacks.alert(
            CLONED_DISK.name,
            f"two running processes have the disk of {node_of(voter)}: one of them was cloned or restored from a copy; "
            "stop it and start it with --adopt",
        )

    def links_status(self) -> dict[str, Any]:
        """The body of ``/peer/links``."""
        return {
            "links": self.links.peers(),
            "counts": dict(self.links.counts),
            "refused": dict(self.links.refused),
            "view": str(self.view()),
        }

    # -- who leads -------------------------------------------------------------------------------------------------

    def _on_role(self, change: RoleChanged) -> None:
        leader = node_of(change.leader) if change.leader is not None else None
        if change.leader == self.me and not change.established:
            return  # it cannot serve clients yet
        if change.leader == self.me:
            log.info("this node leads term %d: %s", change.term, change.why)
            self.leadership.learn(KnownLeader(change.term, node_of(self.me), self.address))
            self.gossip.set_leader(change.term, node_of(self.me), self.address)
            self._set_leads(True)
            self._publish(E.LEADER_ELECTED, node=str(leader), term=change.term)
            return
        self._set_leads(False)
        if leader is None:
            if not self._votes() and self.leadership.leader.node != node_of(self.me):
                return  # a non-voter learns the leader only from gossip
            if self.leadership.lost(change.term):
                log.info("no leader in term %d: %s", change.term, change.why)
                self._publish(E.LEADER_LOST, term=change.term, reason=change.why)
        elif self.leadership.learn(KnownLeader(change.term, leader, self.address_of(leader))):
            self.gossip.set_leader(change.term, leader, self.address_of(leader))
            self._publish(E.LEADER_ELECTED, node=str(leader), term=change.term)

    def _set_leads(self, leads: bool) -> None:
        """Starts or stops the leader's work. A new change cancels the previous one."""
        if leads == self._leads:
            return
        self._leads = leads
        before = self._leadership_change
        callback = self._callbacks.on_leadership_gained if leads else self._callbacks.on_leadership_lost

        def log_failure(error: Exception) -> None:
            log.error("leadership could not be %s; retrying", "taken" if leads else "left", exc_info=error)

        async def change() -> None:
            if before is not None:
                before.cancel()
                await asyncio.gather(before, return_exceptions=True)
            # Any error is retried, since an idle leader would block the whole cluster.
            await STEADY.retry_async(callback, on=Exception, on_retry=log_failure)

        self._leadership_change = self._own(change(), "leadership")

    def _on_hint(self, hint: LeaderHint) -> None:
        if hint.leader is None or hint.leader == node_of(self.me):
            return
        known = self.leadership.leader
        reported = KnownLeader(Term(hint.term), hint.leader, hint.address or self.address_of(hint.leader))
        if self.leadership.learn(reported) and (known.node, known.term) != (reported.node, reported.term):
            self._publish(E.LEADER_ELECTED, node=str(reported.node), term=reported.term)

    def _follow_gossip(self) -> None:
        """Uses gossip's leader when the replica has found none for a while, as after this voter was replaced.

        This node must have heard from that leader meanwhile. A request sent to a frozen leader has an unknown outcome,
        whereas one still held here has certainly not run.
        """
        self._give_up_dead_leader()
        self._leaderless = self._leaderless + 1 if self.leadership.leader.node is None else 0
        hint = self.gossip.leader_hint
        if self._leaderless > LEADERLESS_TURNS and hint.leader is not None:
            age = self.gossip.last_seen_age(hint.leader)
            if self.settings.untrusted:  # it hears only from its anchors, and trusts their verdict
                member = self.gossip.member(hint.leader)
                age = 0.0 if member is not None and member.state is State.ALIVE else None
            if age is not None and age < (self._leaderless - 1) * TURN_SECONDS:
                self._on_hint(hint)

    def _give_up_dead_leader(self) -> None:
        """Forgets a leader known only from gossip once it is suspect or dead. Non-voters have no other signal."""
        leader = self.leadership.leader
        if leader.node in (None, node_of(self.me)) or self.view().leader is not None:
            return
        member = self.gossip.member(leader.node)
        if member is None or member.state is State.ALIVE:
            return
        patience_seconds = SUSPECT_LEADER_SECONDS + self.gossip.extra_seconds(member.node)
        if self._durations.seconds(member)[1] >= patience_seconds and self.leadership.lost(leader.term):
            log.info("no leader in term %d: %s is %s", leader.term, leader.node, member.state)
            self._publish(E.LEADER_LOST, term=leader.term, reason=f"{leader.node} is {member.state}")

    def is_cut_off(self) -> bool:
        """Whether this is an untrusted node that no anchor responds to. It never declares a leader dead."""
        if not self.settings.untrusted:
            return False
        ages = (self.gossip.last_seen_age(member.node) for member in self.members() if member.address)
        return not any(age is not None and age < CUT_OFF_SECONDS for age in ages)

    def _votes(self) -> bool:
        return self.me in self.view().config.voters

    # -- members ---------------------------------------------------------------------------------------------------

    def address_of(self, node: NodeId) -> str | None:
        """A node's address, from gossip or else the address book. None if it is unknown, outbound-only or removed."""
        if node in self.lock_out.nodes:
            return None
        member = self.gossip.member(node)
        return member.address if member is not None else self._book.addresses.get(node)

    def set_removed(self, records: Mapping[str, Mapping[str, Any]]) -> None:
        """Applies the records of the removed nodes (`p2p.cluster.lock_out`)."""
        before = self.lock_out.nodes
        self.lock_out.update(records)
        self._voter_admin.locked_out = self.lock_out.nodes
        self.links.lock_out(self.lock_out.nodes)
        for node in before - self.lock_out.nodes:
            self.refused.admit(node)

    def _on_outdated(self, node: NodeId) -> None:
        self.refused.note(node, too_old("it"))
        self.links.reject_outdated(self.gossip.outdated)

    def _on_member_changed(self, member: Member, old: Member | None) -> None:
        self._durations.changed(member)
        self._voter_admin.formation.changed(member, old)
        if member.state is State.ALIVE:
            self.refused.admit(member.node)
        if (old is None or old.state is not member.state) and member.node != node_of(self.me):
            self._publish(_EVENTS[member.state], node=str(member.node))
        self._on_member_updated(member, old)

    def _on_member_updated(self, member: Member, _old: Member | None) -> None:
        leader = self.leadership.leader
        if leader.node == member.node and member.address and leader.address != member.address:
            self.leadership.learn(leader._replace(address=member.address))

    def members(self) -> list[Member]:
        return list(self.gossip.members().values())

    def names(self) -> list[NodeId]:
        """The members that have not left."""
        return [member.node for member in self.members() if member.state is not State.LEFT]

    def pool_nodes(self) -> dict[str, float]:
        """The members that belong to pools, each with the seconds since it died or left, or 0 if it has not."""
        pooled = (member for member in self.members() if member.meta.get("pool"))
        return {m.node: 0.0 if m.state.here else self.gossip.gone_age(m.node) or 0.0 for m in pooled}

    def knows(self, node: str | None) -> bool:
        return node is not None and self.gossip.member(NodeId(node)) is not None

    def _member(self, node: str) -> Member:
        member = self.gossip.member(NodeId(node))
        if member is None:
            raise Refused(404, f"there is no node {node!r}", field="node")
        return member

    def last_seen_age(self, node: NodeId) -> float | None:
        """Seconds since the node's last message, or since it died or left."""
        if not self.cluster:
            return None
        gone = self.gossip.gone_age(node)
        return self.gossip.last_seen_age(node) if gone is None else gone

    def expects_tunnel(self, node: str) -> bool:
        """Whether a node is reached through tunnels. It can run a job before it has announced its first anchors."""
        member = self._member(node)
        return member.address is None and node not in self.lock_out.nodes and (bool(member.via) or member.state.here)

    def routes_to(self, node: str, *, open_tunnel: bool = False) -> list[PeerRoute]:
        """The routes to a node, in the order to try them. They include its tunnel to this node if it announces one, or
        with `open_tunnel` if one is open or about to open. Raises Refused (404)."""
        member, me = self._member(node), node_of(self.me)
        if node in self.lock_out.nodes:
            return []
        via, is_new = member.via, self._is_new(member)
        if is_new and not via:  # it has not announced its anchors yet, but every node can compute its choice
            candidates = (peer.node for peer in self.members() if peer.address and peer.state is State.ALIVE)
            via = anchors.choose(member.node, candidates, MembershipConfig().anchors)
        addresses = (self.address_of(anchor) for anchor in via if anchor != me)
        has_tunnel = (self.tunnel.reaches(member.node) or (is_new and me in via)) if open_tunnel else me in via
        return routes(node, member.address, filter(None, addresses), has_tunnel=has_tunnel)

    def _is_new(self, member: Member) -> bool:
        """Whether this is an outbound-only node that has just joined or returned, and may have no tunnels yet."""
        is_alive = member.state is State.ALIVE and member.node not in self.lock_out.nodes
        return member.address is None and is_alive and self._durations.seconds(member)[0] < NEW_SECONDS

    def _is_opening_tunnel(self, node: NodeId) -> bool:
        """Whether a tunnel from the node is expected soon. A request for a new node can arrive before its record."""
        member = self.gossip.member(node)
        return member is None or (self._is_new(member) and (not member.via or node_of(self.me) in member.via))

    def capabilities_of(self, node: str) -> Mapping[str, Any] | None:
        if node == node_of(self.me):
            return self._callbacks.capabilities()
        return self.gossip.capabilities_of(NodeId(node))

    async def ask_capabilities(self, node: str) -> Mapping[str, Any] | None:
        """Like `capabilities_of`, but queries an outbound-only node if this node is its anchor."""
        member = self.gossip.member(NodeId(node))
        if member is not None and member.address is None and node_of(self.me) in member.via:
            try:
                opening = self.tunnel.open(member.node, "GET", "/peer/capabilities", timeout=REQUEST_SECONDS)
                async with await opening as response, asyncio.timeout(REQUEST_SECONDS):
                    if response.status == 200:
                        return dict(json.loads(await response.read()))
            except (TunnelError, TimeoutError, TypeError, ValueError, RecursionError):
                pass  # fall back to the cached value
        return self.capabilities_of(node)

    # -- what this node announces ----------------------------------------------------------------------------------

    def _meta(self) -> dict[str, Any]:
        own = {"version": self._version, "priority": self.settings.priority, "voter": self._wish, "protocol": PROTOCOL}
        if self.driver is not None and self.has_copy():
            own["copy"] = True
        if self.settings.spot:
            own["spot"] = True
        if self.settings.pool is not None:
            own["pool"] = self.settings.pool
        if self.settings.untrusted:
            own[untrusted.MARK] = True
        else:
            own["machine"] = _machine()
        return own | self._callbacks.meta()

    def refresh(self) -> None:
        """Announces this node's meta again if it has changed."""
        meta = self._meta()
        # A leader with the lowest priority would transfer its leadership without the autopilot.
        yields = meta.get("leaving") is True and not (self._leads and self._voter_admin.is_saving)
        if yields != self._yields_elections and self.driver is not None:
            self._yields_elections = yields
            self.driver.override_priority(LEAVING_PRIORITY if yields else None)
        self.gossip.set_meta(meta)

    def keep_leading(self, seconds: float) -> None:
        """Puts off the transfer of this leaving node's leadership while its jobs save, for at most `seconds`."""
        self._voter_admin.saving_until = time.monotonic() + seconds

    def remember_wish(self, wish: bool) -> None:
        """Persists an operator's decision about this node's vote. Blocks. `refresh` announces it."""
        if self.settings.pool is not None:
            return
        (self.settings.data_dir / WISH).write_text("vote" if wish else "no vote", encoding="ascii")
        self._wish = wish

    async def _set_wish(self, member: Member, wish: bool) -> None:
        """Stores the decision on the member itself, so that it outlives this leader."""
        if member.node == node_of(self.me):
            await asyncio.to_thread(self.remember_wish, wish)
            self.refresh()
        elif member.address is not None:
            try:
                await self.peers.call("POST", member.address, "/peer/wish", {"voter": wish}, seconds=REQUEST_SECONDS)
            except (PeerUnreachable, PeerRefused) as error:
                log.warning("%s was not notified about its vote: %s", member.node, error)

    # -- joining ---------------------------------------------------------------------------------------------------

    def hello(self, headers: Mapping[str, str] | None = None) -> dict[str, Any]:
        """The body of ``/peer/hello``. `headers` describe the caller."""
        me, most = self._hello(), self.settings.cluster.max_clock_skew_seconds
        if me.cluster and headers is not None:
            self.refused.judge(headers, time_ms=me.time_ms, most_skew_seconds=most, protocol=PROTOCOL)
        return me.to_wire()

    def _hello(self) -> bootstrap.BootstrapHello:
        return bootstrap.BootstrapHello(
            node=node_of(self.me),
            disk=disk_of(self.me),
            cluster=self.cluster,
            priority=self.settings.priority,
            addresses=self.settings.peers,
            version=self._version,
            protocol=PROTOCOL,
            time_ms=self._clock.now_ms(),
            dialable=self.address is not None,
            votes=self._wish is not False,
        )

    @property
    def waiting_for(self) -> str | None:
        """Why this node is in no cluster yet; None once it is in one."""
        return self._bootstrapper.waiting_for

    @property
    def waiting_code(self) -> str:
        """The code of `waiting_for`, from `coordination.findings.readiness`."""
        return self._bootstrapper.waiting_code

    async def confirms(self, members: list[tuple[str, str]]) -> str:
        return await self._bootstrapper.confirms(members)

    async def _join(self) -> None:
        """Founds or joins a cluster, then starts gossip."""
        try:
            await self._bootstrapper.run()
        except WouldFound as error:
            self._callbacks.refused(str(error))
            return
        await self.gossip.start()
        seeds = [*self.settings.peers, *(a for n, a in self._book.addresses.items() if n != node_of(self.me))]
        if any(seed != self.address for seed in seeds):
            await self.gossip.join(seeds)

    def _belong(self, cluster: ClusterId) -> None:
        self.cluster = cluster
        if self._bootstrapper.founders:
            self._voter_admin.formation.begin(self._bootstrapper.founders)
        self.links.adopt(cluster)
        self.gossip.set_cluster(cluster)

    def _on_joined(self, _: Joined) -> None:
        self._refused_since.clear()

    def _on_join_refused(self, refusal: JoinRefused) -> None:
        """Stops this node if another live process has its name. Joins that fail for other reasons are retried.

        Anchors may still vouch for an outbound-only node's previous process, so only a lasting conflict counts. A
        successful join resets the timer, because an anchor that was frozen notices late.
        """
        if refusal.code != "conflict":
            return
        now = time.monotonic()
        refused_since = self._refused_since.setdefault(refusal.address, now)
        if self.address is not None or now - refused_since > OWN_CONFLICT_SECONDS:
            self._callbacks.refused(f"{refusal.reason}; {refusal.fix}")

    def _on_conflict(self, conflict: Conflict) -> None:
        """Stops this node if it is the newer of two live processes with one name."""
        if conflict.ours:
            self._callbacks.refused(
                f"another running node has the id {conflict.holder.node} (at {conflict.holder.address}): "
                "give one of them another --node-id"
            )

    # -- the replica and its copies --------------------------------------------------------------------------------

    def view(self) -> View:
        return self._replica().view

    def voting(self) -> set[str]:
        return {node_of(voter) for voter in self.view().config.voters}

    def nodes_with_journal(self) -> set[str]:
        """The voters and learners, as far as this node's own copy of the journal names them."""
        return {node_of(voter) for voter in self.view().config.everyone} if self.driver is not None else set()

    def sites(self) -> Mapping[str, str]:
        """The site of each trusted member (`p2p.cluster.sites`)."""
        return self._voter_admin.sites()

    def known_voters(self) -> set[str]:
        """The voters that a node without a copy knows: only the leader, by gossip."""
        leader = self.leadership.leader.node
        return {leader} if leader is not None else set()

    def is_sole_voter(self) -> bool:
        voters = self.view().config.voters
        return not voters or voters == (self.me,)

    def vote_needed(self) -> VoteNeeded:
        """Why the cluster still depends on this node for the queue, if it does. The leader's autopilot releases a node
        that announces ``leaving``. Makes no request, so it can be polled."""
        return self._voter_admin.vote_needed() if self.cluster else VoteNeeded()

    def has_copy(self) -> bool:
        """Whether the queue is replicated to this node."""
        return self.me in self.view().config.everyone

    def copies(self) -> list[tuple[NodeId, str]]:
        """Other living members that have a copy of the queue and can be dialled, with their addresses."""
        return [
            (m.node, m.address)
            for m in self.members()
            if m.state is State.ALIVE and m.address is not None and m.meta.get("copy") and m.node != node_of(self.me)
        ]

    def copy_age(self) -> float:
        """Seconds since the last contact with a leader; infinite if there was none since this process started."""
        contact = self.view().contact
        if not self.has_copy() or contact <= self._first_contact:
            return float("inf")
        return max(self._replica().now() - contact, 0.0)

    def unreached_voters(self) -> list[NodeId] | None:
        """The voters that this voter has no link to. None unless it has had no leader for UNREACHED_SECONDS.

        Leaderless voters contact each other constantly, so this is more reliable than gossip, in which a slow node
        declares no other dead (`p2p.cluster.membership.suspicion`).
        """
        leaderless_seconds = min(self.copy_age(), time.monotonic() - self._started_at)
        if not self._votes() or self.leadership.leader.node is not None or leaderless_seconds < UNREACHED_SECONDS:
            return None
        others = sorted(node_of(voter) for voter in self.view().config.voters if voter != self.me)
        return [node for node in others if not any(self.links.newest(node, channel) for channel in RAFT)]

    # -- once a second ---------------------------------------------------------------------------------------------

    async def _run_turns(self) -> None:
        failures = 0
        while True:
            await asyncio.sleep(TURN_SECONDS)
            if not self.cluster:
                continue
            try:
                await self._turn()
                failures = 0
            except (MembershipError, OSError) as error:
                log.warning("cluster maintenance failed and will be retried: %s", error)
            except Exception:
                if (failures := failures + 1) >= MAX_FAILED_TURNS:
                    raise
                log.exception("cluster maintenance failed and will be retried")

    async def _turn(self) -> None:
        self.refresh()
        lasting = (m for m in self.members() if m.state.here and not m.meta.get("pool"))
        addresses = {m.node: m.address for m in lasting if m.address is not None}
        if not self._book.knows(addresses):
            await asyncio.to_thread(self._book.note, addresses)
        await self._voter_admin.note_levels()
        self._voter_admin.report_distances()
        self.links.retune()
        self._hold_links()
        self._follow_gossip()
        self._alerts.check_votes(self.leadership.leader.node, self.view().config.voters, self.members())
        if not self._leads:
            self._voter_admin.autopilot_status = "not leading"
            return
        self._notify_removed()
        self._alerts.check_queues(self.view())
        if not await self._hand_over_if_hidden():
            await self._voter_admin.run_autopilot()

    def _hold_links(self) -> None:
        """An outbound-only node keeps links open to its anchors and, if it has a copy, to the other replicas."""
        if self.address is not None:
            return
        others = {node_of(v) for v in self.view().config.everyone if v != self.me} if self.has_copy() else set()
        self.links.hold(others)
        self.tunnel.hold(set(self.gossip.me.via))

    def _notify_removed(self) -> None:
        """Notifies voters that were removed while down. They would otherwise request votes forever."""
        everyone = self.view().config.everyone
        for member in self.members():
            voter = voter_id(member.node, member.disk)
            if member.state is State.ALIVE and member.meta.get("copy") and voter not in everyone:
                self._replica().notify_removed(voter)

    async def _hand_over_if_hidden(self) -> bool:
        """Transfers leadership if this leader is outbound-only and another voter is ready. Returns whether it tried."""
        heirs = [f for f in self.view().followers if f.ready and f.voter in self.view().config.voters]
        if self.address is not None or all(self._voter_admin.is_leaving(heir.voter) for heir in heirs):
            return False
        try:
            await self.transfer(None)
        except (Refused, OutcomeUnknown) as error:
            log.info("this node cannot be dialled, but failed to transfer leadership: %s", error)
        return True

    # -- operator commands ---------------------------------------------------------------------------------------------

    async def voters(self) -> Voters:
        """The body of ``/admin/voters``, from the leader."""
        return self._voter_admin.status(self.cluster)

    async def add_voter(self, node: str) -> Voters:
        member = self._member(node)
        if pool := member.meta.get("pool"):
            raise Refused(409, f"{node} belongs to the pool {pool}, and a pool's nodes never vote", field="node")
        if untrusted.is_marked(member):
            advice = f"to trust it: p2pctl fleet invite {node} --trusted"
            raise Refused(409, f"{node} is an untrusted node, and cannot vote; {advice}", field="node")
        await self._voter_admin.add(member)
        return await self.voters()

    async def remove_voter(self, node: str) -> Voters:
        await self._voter_admin.remove(node)
        return await self.voters()

    async def release_voter(self, node: str) -> None:
        """Takes the vote of a node that is being removed. The node may vote again if it is readmitted."""
        await self._voter_admin.remove(node, remember=False)

    @property
    def given_up(self) -> set[tuple[str, str]]:
        """(node, boot) of the voters that an operator removed while they were dead."""
        return self._voter_admin.given_up

    def least_level(self, own: int) -> int:
        return self._voter_admin.least_level(own)

    async def transfer(self, to: str | None) -> Led:
        """Transfers leadership, and returns once another node leads."""
        return await self._voter_admin.transfer(to, patient=to is not None)

    async def start_election(self) -> Led | Standing:
        """Makes the leader transfer its leadership. Without a leader, this voter campaigns."""
        leader = self.leadership.leader
        if self._leads:
            return await self.transfer(None)
        if leader.node is not None and leader.address is not None:
            path, seconds = "/admin/leadership/transfer", self._voter_admin.transfer_seconds() + 1
            try:
                return cast(Led, await self.peers.call("POST", leader.address, path, {}, seconds=seconds))
            except PeerRefused as error:
                raise Refused(error.status, error.detail) from None
            except PeerUnreachable:
                pass  # campaign instead
        if not self._votes():
            raise Refused(409, "there is no leader now, and this node does not vote: send the request to a voter")
        self._replica().stand()
        return {"standing": node_of(self.me)}

    async def resign(self) -> None:
        """Before a clean stop: hands the leadership over, if there is another voter."""
        if self._leads and len(self.view().config.voters) > 1:
            try:
                await self.transfer(None)
            except (Refused, OutcomeUnknown) as error:
                log.info("stopping without a hand-over: %s", error)


def _read_wish(folder: Path) -> bool | None:
    try:
        return {"vote": True, "no vote": False}.get((folder / WISH).read_text(encoding="ascii").strip())
    except OSError:
        return None


@cache
def _machine() -> str:
    """The same for all nodes that share a kernel, also in containers. Copies go to another machine if they can."""
    return hashlib.sha256(boot_id().encode()).hexdigest()[:8]
