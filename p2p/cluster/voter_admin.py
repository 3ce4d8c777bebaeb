"""Applies voter changes on the leader, for operators and `p2p.cluster.autopilot`, committing one at a time."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Container, Coroutine, Iterable, Mapping
from concurrent.futures import Future
from typing import Annotated, Any, NamedTuple, NotRequired, TypeVar

from typing_extensions import TypedDict

from config.settings import ClusterSettings
from coordination.errors import OutcomeUnknown, Refused
from coordination.events import EventType as E
from coordination.job_warnings import first_of
from coordination.releases import PREVIOUS_LEVEL
from coordination.responses import At, says
from p2p.cluster import autopilot, autopilot_facts, fault_tolerance
from p2p.cluster.autopilot_facts import AutopilotPolicy, Follower
from p2p.cluster.fault_tolerance import FaultTolerance
from p2p.cluster.formation import Formation
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.membership.member import Member, State
from p2p.cluster.membership.untrusted import is_marked
from p2p.cluster.outdated_nodes import level_of
from p2p.cluster.sites import SiteMap
from p2p.cluster.state_durations import StateDurations, is_leaving
from p2p.cluster.transport.gossip import Gossip
from p2p.cluster.voter_levels import VoterLevels
from p2p.raft.driver import Driver, FollowerStatus, Unknown, View
from p2p.raft.effects import Config
from p2p.raft.election.distance import Distances
from p2p.raft.election.rank import LONGEST_ROUND_TRIP_SECONDS, WAN, Timers
from p2p.raft.replica import CLOSE_ENTRIES, ConfigRefused, NotLeader
from p2p.system.ids import NodeId, VoterId, disk_of, node_of, voter_id

log = logging.getLogger(__name__)
T = TypeVar("T")

OPERATOR_SECONDS = 10.0  # the autopilot pauses this long, so that gossip can spread an operator's change
URGENT_OPERATOR_SECONDS = 2.0  # the same while a node with a copy is leaving
CHANGES_A_TURN = 4  # one after the other, each committed before the next is decided
CATCH_UP_SECONDS = 60.0
SILENT_SECONDS = Timers().longest_election  # a voter that is silent for this long is unhealthy
TRANSFER_SECONDS = 2.0
TRANSFER_ROUND_TRIPS = 8  # in addition: a transfer takes three, and a lost packet as many again
READY_SECONDS, READY_PAUSE_SECONDS = 4.0, 0.05  # for a named target of a transfer that has just started, or lags
SITES_SECONDS = 2.0  # between two updates of the sites; longer if they would take more than 1 % of the time
SUCCESSION_SECONDS = 6.0  # allows for an election on busy machines after the leader was removed


class VoterRecord(TypedDict):
    """A voter or learner. The fields after `leads` are the leader's view of the other nodes."""

    node: str
    disk: str
    state: Annotated[str, says("alive, suspect, dead, left, unknown, or `another disk` if the node lost its disk")]
    leads: bool
    match_index: NotRequired[Annotated[int, says("index of its newest journal entry")]]
    contact_age_seconds: NotRequired[float]
    ready: NotRequired[Annotated[bool, says("whether it could become leader")]]
    priority: NotRequired[int]
    lost_entries: NotRequired[bool]
    diverged: NotRequired[bool]


class Voters(TypedDict):
    cluster: str
    leader: str | None
    leader_since: At | None
    term: int
    last_index: int
    commit_index: int
    voters: list[VoterRecord]
    learners: list[VoterRecord]
    voter_target: int
    autopilot: Annotated[str, says("the autopilot's current action, or why it is idle")]
    sites: Annotated[dict[str, list[str]], says("the live nodes of each site")]
    fault_tolerance: FaultTolerance


class Led(TypedDict):
    leader: str
    term: int


class Standing(TypedDict):
    """There was no leader, so this voter started an election."""

    standing: str


class VoteNeeded(NamedTuple):
    """Why the cluster still depends on a node for the queue. `reason` is empty if it does not."""

    reason: str = ""
    blocked: bool = False  # waiting does not help: an operator has to act


class VoterAdmin:
    """Adds and removes voters and transfers leadership. Commands raise Refused or OutcomeUnknown."""

    def __init__(
        self,
        me: VoterId,
        settings: ClusterSettings,
        *,
        driver: Callable[[], Driver],
        gossip: Gossip,
        leadership: LeaderTracker,
        durations: StateDurations,
        set_wish: Callable[[Member, bool], Coroutine[Any, Any, None]],
        publish: Callable[..., None],
        levels: VoterLevels,
    ) -> None:
        self._me, self._settings = me, settings
        self._driver, self._gossip, self._leadership, self._durations = driver, gossip, leadership, durations
        self._set_wish, self._publish, self._levels = set_wish, publish, levels
        self._ordered_at = float("-inf")  # monotonic: when an operator last changed the voters
        self.given_up: set[tuple[str, str]] = set()  # (node, boot) of voters removed by an operator while dead
        self.locked_out: Container[str] = ()
        self.saving_until = float("-inf")  # monotonic; see `Cluster.keep_leading`
        self.autopilot_status = "not leading"
        self.formation = Formation()
        self._last_change: autopilot.VoterChange | None = None
        self._site_map, self._sites_due_at = SiteMap(), float("-inf")
        self._zones: dict[str, str] = {}  # by node, as of the last update of the sites
        self._policy = policy_of(settings)

    @property
    def _view(self) -> View:
        return self._driver().view

    # -- operator commands ---------------------------------------------------------------------------------------------

    async def add(self, member: Member) -> None:
        """Makes the member a learner, and a voter as soon as it has caught up."""
        if member.state is not State.ALIVE:
            raise Refused(409, f"{member.node} is {member.state}", field="node")
        if member.node in self.locked_out:
            raise Refused(409, f"{member.node} was removed from the cluster", field="node")
        if is_leaving(member):
            raise Refused(409, f"{member.node} is leaving the cluster", field="node")
        voter = voter_id(member.node, member.disk)
        await self._set_wish(member, True)
        deadline = time.monotonic() + CATCH_UP_SECONDS
        while voter not in self._view.config.voters:
            self._ordered_at = time.monotonic()
            config = self._view.config
            learners = tuple(v for v in config.learners if v != voter)
            try:
                if voter in config.learners:
                    await self._reconfigure(Config((*config.voters, voter), learners))
                else:
                    await self._reconfigure(Config(config.voters, (*config.learners, voter)))
            except Refused as error:
                if error.status != 409 or time.monotonic() > deadline:
                    raise
                await asyncio.sleep(0.1)

    async def remove(self, node: str, *, remember: bool = True) -> None:
        """Removes a voter. If it is the leader, returns once another node leads. With `remember`, a running node
        stores that it is not to vote again."""
        config = self._view.config
        removed = {voter for voter in config.everyone if node_of(voter) == node}
        member = self._gossip.member(NodeId(node))
        if not removed and member is not None and not member.state.here and member.meta.get("copy"):
            self.given_up.add((node, member.boot))  # the autopilot has already replaced it
            return
        if not removed:
            raise Refused(404, f"{node} is not a voter", field="node")
        if len(config.voters) == 1 and removed & set(config.voters):
            raise Refused(409, "the last voter cannot be removed", field="node")
        self._ordered_at = time.monotonic()
        if member is not None and member.state.here and remember:
            await self._set_wish(member, False)
        else:
            self.given_up.add((node, member.boot if member is not None else ""))
        left = Config(
            tuple(v for v in config.voters if v not in removed), tuple(v for v in config.learners if v not in removed)
        )
        term = self._view.term
        await self._reconfigure(left)
        if self._me in removed:  # keep the next request from arriving during the election
            await self._leadership.successor(node_of(self._me), term, SUCCESSION_SECONDS)

    async def transfer(self, to: str | None, *, patient: bool = False) -> Led:
        """Transfers leadership, by default to the best voter, and returns once another node leads."""
        view, me = self._view, node_of(self._me)
        voters = [v for v in view.config.voters if v != self._me and to in (None, node_of(v))]
        if to == me:
            return {"leader": me, "term": view.term}
        if not voters:
            raise Refused(409, f"{to} is not a voter" if to else "there is no other voter", field="to")
        voters = [voter for voter in voters if not self.is_leaving(voter)]
        if not voters:
            raise Refused(409, f"{to or 'every other voter'} is leaving the cluster", field="to")
        merits = {f.voter: _merit_as_successor(f, view) for f in view.followers}
        target = max(voters, key=lambda v: (merits.get(v, ()), v))
        await self._begin_transfer(target, READY_SECONDS if patient else 0.0)
        seconds = self.transfer_seconds()
        successor = await self._leadership.successor(me, view.term, seconds)
        if successor is None or successor.node is None:
            raise OutcomeUnknown(f"{node_of(target)} has not taken over within {seconds:.0f} s; look at /status")
        return {"leader": successor.node, "term": successor.term}

    def transfer_seconds(self) -> float:
        """How long a transfer of leadership may take."""
        farthest = max((self._round_trip(node_of(voter)) or 0.0 for voter in self._view.config.voters), default=0.0)
        return TRANSFER_SECONDS + TRANSFER_ROUND_TRIPS * min(farthest, LONGEST_ROUND_TRIP_SECONDS)

    async def _begin_transfer(self, target: VoterId, seconds: float) -> None:
        """Waits for up to `seconds` until the target is healthy and up to date."""
        deadline = time.monotonic() + seconds
        while True:
            try:
                return await _outcome(self._driver().transfer(target))
            except Refused as error:
                if error.status != 409 or time.monotonic() >= deadline:
                    raise
            await asyncio.sleep(READY_PAUSE_SECONDS)

    async def _reconfigure(self, config: Config) -> None:
        before = self._view.config
        await _outcome(self._driver().reconfigure(config))
        for voter in sorted(set(config.voters) - set(before.voters)):
            self._publish(E.VOTER_ADDED, node=str(node_of(voter)))
        for voter in sorted(set(before.voters) - set(config.voters)):
            self._publish(E.VOTER_REMOVED, node=str(node_of(voter)))

    # -- the network ---------------------------------------------------------------------------------------------

    def report_distances(self) -> None:
        """Gives the replica the current round trips. Called on every node."""
        everyone = self._view.config.everyone
        if len(everyone) > 1:
            spot = frozenset(filter(self._is_spot, everyone))
            self._driver().measured(Distances.among(everyone, self._gossip.network.round_trip), spot)
        if self._me in everyone:
            self.sites()  # a future leader must remember which nodes have been near each other

    def sites(self) -> Mapping[str, str]:
        """The site of each member. Untrusted nodes have none, because they could report any distance."""
        members = (member for member in self._gossip.members().values() if not is_marked(member))
        zones, began = {str(member.node): str(member.meta.get("zone") or "") for member in members}, time.monotonic()
        if began >= self._sites_due_at or zones != self._zones:
            self._zones = zones
            self._site_map.update(zones, self._gossip.network.measured_round_trips(), began)
            self._sites_due_at = began + max(SITES_SECONDS, 100 * (time.monotonic() - began))
        return self._site_map.sites

    def _is_spot(self, voter: VoterId) -> bool:
        member = self._gossip.member(node_of(voter))
        return member is not None and member.meta.get("spot") is True

    def _round_trip(self, node: NodeId) -> float | None:
        return self._gossip.network.round_trip(node_of(self._me), node)

    def _rate(self, node: NodeId) -> float | None:
        links = self._gossip.network.links_of(node)
        return min(filter(None, (links.download_rate, links.upload_rate)), default=None)

    # -- the autopilot -------------------------------------------------------------------------------------------

    async def run_autopilot(self) -> None:
        """Applies the changes that are due. A rejected change is reconsidered in the next iteration."""
        urgent = any(map(self.is_leaving, self._view.config.everyone))
        if time.monotonic() - self._ordered_at < (URGENT_OPERATOR_SECONDS if urgent else OPERATOR_SECONDS):
            self.autopilot_status = "an operator has just changed the voters"
            return
        for _ in range(CHANGES_A_TURN):
            change = self.next_change()
            self.autopilot_status = change.why if change is not None else "nothing to do"
            if change is None:
                return
            try:
                if change.hand_over is not None:
                    log.info("handing the leadership over: %s", change.why)
                    await self.transfer(node_of(change.hand_over))
                    return
                if change.config.voters != self._view.config.voters:
                    self._last_change = change
                await self._reconfigure(change.config)
            except (Refused, OutcomeUnknown) as error:
                log.info("not changed (%s): %s", change.why, error)
                return
            log.info("voters are %s: %s", ", ".join(map(node_of, change.config.voters)), change.why)

    def next_change(self) -> autopilot.VoterChange | None:
        view = self._view
        followers = [_follower(f, view) for f in view.followers]
        return autopilot.decide(self._me, view.config, self._members(), followers, self._policy, self._last_change)

    def is_leaving(self, voter: VoterId) -> bool:
        return is_leaving(self._gossip.member(node_of(voter)))

    @property
    def is_saving(self) -> bool:
        return time.monotonic() < self.saving_until

    def _members(self) -> list[autopilot_facts.GossipedMember]:
        known = list(self._gossip.members().values())
        started_together = self.formation.started_together(known)
        self._durations.keep_only(known)
        written = self._needed_level()
        members, sites = [], self.sites()
        for member in known:
            facts = self._durations.facts(member, sites.get(member.node, ""))
            # A node of a lower level would halt at the first entry that it cannot read.
            wish = facts.wish if level_of(member) >= written else False
            if member.node in self.locked_out:
                wish = False
            if facts.voter == self._me:
                facts = facts._replace(is_saving=self.is_saving)
            elif wish is not False:
                facts = facts._replace(round_trip_seconds=self._round_trip(member.node), rate=self._rate(member.node))
            members.append(facts._replace(wish=wish, started_together=member.node in started_together))
        return members

    def _needed_level(self) -> int:
        """The journal level that a node needs to hold a copy.

        With three or more voters only they count, so that an outdated standby is dropped and does not block new
        entries.
        """
        own, voters = level_of(self._gossip.me), self._view.config.voters
        if len(voters) < fault_tolerance.FEWEST_VOTERS:
            return self.least_level(own)
        levels = self._levels_of_others()
        return min(own, *(levels[node_of(voter)] for voter in voters if voter != self._me))

    def least_level(self, own: int) -> int:
        """The lowest journal level of the nodes with a copy of the queue, `own` among them. A node below the previous
        release's level does not lower it, because that node must be upgraded before it receives any entry."""
        return max(min([own, *self._levels_of_others().values()]), PREVIOUS_LEVEL)

    async def note_levels(self) -> None:
        """Stores the levels of the other nodes with a copy, if they have changed. Raises OSError."""
        if not self._levels.knows(levels := self._levels_of_others()):
            await asyncio.to_thread(self._levels.note, levels)

    def _levels_of_others(self) -> dict[NodeId, int]:
        """A node that is unknown to gossip keeps its last stored level."""
        levels = {}
        for node in (node_of(voter) for voter in self._view.config.everyone if voter != self._me):
            member = self._gossip.member(node)
            levels[node] = level_of(member) if member is not None else self._levels.last(node)
        return levels

    def vote_needed(self) -> VoteNeeded:
        """See `Cluster.vote_needed`. Unlike the other methods, this one is called on any node."""
        view, leader = self._view, self._leadership.leader.node
        if self._me not in view.config.everyone:
            # Until its removal is committed, another leader could still count on this node. If gossip knows a leader
            # that sends this node nothing, the node has only missed the commit.
            pending = view.config_index > view.commit_index and (view.leader is not None or leader is None)
            return VoteNeeded("its removal from the voters is not committed yet" if pending else "")
        holds = "it votes" if self._me in view.config.voters else "it holds a copy of the queue"
        if leader is None:
            return VoteNeeded(f"{holds}, and the cluster has no leader that could release it")
        if not self.is_leaving(self._me):
            return VoteNeeded(f"{holds} and has not announced that it is leaving")
        known = {member.voter: member for member in self._members()}
        staying = [v for v in view.config.everyone if v in known and known[v].alive_for > 0 and not known[v].leaving]
        if not staying and not autopilot.eligible(view.config, known):
            why, advice = _why_no_successor(known.values()), "start a node that may vote"
            return VoteNeeded(f"{holds}, and no other node can take over the queue{why}: {advice}", blocked=True)
        if leader == node_of(self._me):
            until = "its jobs have saved" if self.is_saving else "a successor has caught up"
            return VoteNeeded(f"it leads until {until}")
        return VoteNeeded(f"{holds} until the leader has released it")

    # -- the status ----------------------------------------------------------------------------------------------

    def status(self, cluster: str) -> Voters:
        view = self._view
        return {
            "cluster": cluster,
            "leader": self._leadership.leader.node,
            "leader_since": self._leadership.since,
            "term": view.term,
            "last_index": view.last_index,
            "commit_index": view.commit_index,
            "voters": [self._row(view, voter) for voter in view.config.voters],
            "learners": [self._row(view, voter) for voter in view.config.learners],
            "voter_target": self._settings.voter_target,
            "autopilot": self.autopilot_status,
            "sites": self._live_nodes_by_site(),
            "fault_tolerance": self._fault_tolerance(view),
        }

    def _live_nodes_by_site(self) -> dict[str, list[str]]:
        members, nodes = self._gossip.members(), dict[str, list[str]]()
        for node, site in sorted(self.sites().items()):
            if (member := members.get(NodeId(node))) is not None and member.state.here:
                nodes.setdefault(site, []).append(node)
        return nodes

    def _fault_tolerance(self, view: View) -> fault_tolerance.FaultTolerance:
        config, known = view.config, {member.voter: member for member in self._members()}
        responsive = [f for f in view.followers if f.contact_age < SILENT_SECONDS and f.ready and not f.regressed]
        # A new voter counts only once it has stored the entry that makes it one. Until then, the loss of the leader
        # could leave the other nodes with a configuration in which they have no majority.
        current = {f.voter for f in responsive if f.match >= view.config_index}
        joining = {f.voter for f in responsive} | {member.voter for member in autopilot.eligible(config, known)}
        joining |= {learner for learner in config.learners if learner in known and known[learner].alive_for > 0}
        joining = {voter for voter in joining if not self.is_leaving(voter)}
        return fault_tolerance.assess(
            voters={node_of(voter) for voter in config.voters},
            healthy={node_of(voter) for voter in config.voters if voter == self._me or voter in current},
            joining={*map(node_of, joining), *self.formation.awaited(self._gossip.members().values())},
            wanted=autopilot.wanted_voters(config, known, self._policy),
        )

    def _row(self, view: View, voter: VoterId) -> VoterRecord:
        row: VoterRecord = {
            "node": node_of(voter),
            "disk": disk_of(voter),
            "state": _state_of(voter, self._gossip.member(node_of(voter))),
            "leads": voter == view.leader,
        }
        follower = next((f for f in view.followers if f.voter == voter), None)
        if follower is not None:
            row |= {
                "match_index": follower.match,
                "contact_age_seconds": round(follower.contact_age, 3),
                "ready": follower.ready,
                "priority": follower.priority,
                "lost_entries": follower.regressed,
                "diverged": follower.agrees is False,
            }
        return row


def _follower(f: FollowerStatus, view: View) -> Follower:
    gap = view.last_index - f.match
    return Follower(f.voter, gap, f.contact_age, f.round_seconds, f.regressed, f.ready, f.is_far, f.is_impaired)


def _merit_as_successor(f: FollowerStatus, view: View) -> tuple[int, ...]:
    can_take_over = f.contact_age < SILENT_SECONDS and f.match + CLOSE_ENTRIES >= view.last_index
    return (f.ready, can_take_over, not f.is_impaired, f.match, f.priority, not f.is_far)


def policy_of(settings: ClusterSettings) -> AutopilotPolicy:
    """An explicit `replace_dead_after_seconds` applies to every absent voter, however it went away."""
    default, explicit = AutopilotPolicy(), settings.replace_dead_after_seconds
    return AutopilotPolicy(
        target=settings.voter_target,
        standbys=settings.standbys,
        steady=settings.steady_seconds,
        young_steady=settings.young_steady_seconds,
        replace_dead_after=explicit or default.replace_dead_after,
        replace_stopped_after=explicit or default.replace_stopped_after,
        round_seconds=(WAN if settings.profile == "wan" else Timers()).election,
    )


async def _outcome(order: Future[T]) -> T:
    """Awaits a replica command, translating its errors into Refused and OutcomeUnknown."""
    try:
        async with asyncio.timeout(CATCH_UP_SECONDS):
            return await asyncio.wrap_future(order)
    except ConfigRefused as error:
        raise Refused(409, str(error)) from None
    except NotLeader as error:
        raise Refused(503, f"{error}; nothing was done") from None
    except (Unknown, TimeoutError):
        raise OutcomeUnknown("no response from a majority; check /admin/voters") from None


def _state_of(voter: VoterId, member: Member | None) -> str:
    """The state of a voter: its node may be alive while its disk is gone."""
    if member is None:
        return "unknown"
    return str(member.state) if member.disk == disk_of(voter) else "another disk"


def _why_no_successor(members: Iterable[autopilot_facts.GossipedMember]) -> str:
    """Why the live nodes that stay are not eligible, in parentheses. Empty if there are no such nodes."""
    nodes: dict[str, list[str]] = {}
    for member in members:
        if member.alive_for > 0 and not member.leaving:
            why = "started with --no-voter" if member.wish is False else "accepting no connections"
            nodes.setdefault(why, []).append(node_of(member.voter))
    causes = [f"{why}: {first_of(sorted(names))}" for why, names in nodes.items()]
    return f" ({'; '.join(causes)})" if causes else ""
