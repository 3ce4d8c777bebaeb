"""The administration of voters: what an operator orders, and what the autopilot decides.

Who votes is an entry of the journal, so every change here is committed before the next one begins. Which change is due
is `p2p.cluster.autopilot`'s decision. Everything here is called on the leader.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar

from config.settings import ClusterSettings
from coordination.errors import OutcomeUnknown, Refused
from coordination.events import EventType as E
from p2p.cluster import autopilot, fault_tolerance
from p2p.cluster.formation import Formation
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.membership.member import Member, State
from p2p.cluster.state_durations import StateDurations
from p2p.cluster.transport.gossip import Gossip
from p2p.cluster.voter_levels import VoterLevels
from p2p.ids import NodeId, VoterId, disk_of, node_of, voter_id
from p2p.raft.driver import Driver, Unknown, View
from p2p.raft.effects import Config
from p2p.raft.election.rank import WAN, Timers
from p2p.raft.replica import ConfigRefused, NotLeader

log = logging.getLogger(__name__)
T = TypeVar("T")

OPERATOR_SECONDS = 10.0  # the autopilot waits so long, until all members have heard of an operator's change
CHANGES_A_TURN = 4  # one after the other, each committed before the next is decided
CATCH_UP_SECONDS = 60.0
SILENT_SECONDS = Timers().longest_election  # a voter that has not responded for this long does not count as healthy
TRANSFER_SECONDS = 2.0
SUCCESSION_SECONDS = 6.0  # an election after the leader was removed, on machines that have other things to do


class VoterAdmin:
    """Adds and removes voters and hands the leadership over.

    `driver` gives the replica. `set_wish` has a node remember whether it is to vote. `publish` takes an event and its
    fields. All orders raise Refused or OutcomeUnknown.
    """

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
        self.given_up: set[tuple[str, str]] = set()  # (node, boot) whose vote an operator took when they were dead
        self.autopilot_status = "not leading"
        self.formation = Formation()
        self._policy = autopilot.Policy(
            target=settings.voter_target,
            steady=settings.steady_seconds,
            young_steady=settings.young_steady_seconds,
            replace_dead_after=settings.replace_dead_after_seconds,
            round_seconds=(WAN if settings.profile == "wan" else Timers()).election,
        )

    @property
    def _view(self) -> View:
        return self._driver().view

    # -- an operator's orders ------------------------------------------------------------------------------------

    async def add(self, member: Member) -> None:
        """Makes the member a learner, and a voter as soon as it has caught up."""
        if member.state is not State.ALIVE:
            raise Refused(409, f"{member.node} is {member.state}", field="node")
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

    async def remove(self, node: str) -> None:
        """Takes the node's vote. If it was the leader's own, this returns once another node leads."""
        config = self._view.config
        removed = {voter for voter in config.everyone if node_of(voter) == node}
        if not removed:
            raise Refused(404, f"{node} is no voter", field="node")
        if len(config.voters) == 1 and removed & set(config.voters):
            raise Refused(409, "the last voter cannot be removed", field="node")
        self._ordered_at = time.monotonic()
        member = self._gossip.member(NodeId(node))
        if member is not None and member.state.here:
            await self._set_wish(member, False)
        else:
            self.given_up.add((node, member.boot if member is not None else ""))
        left = Config(
            tuple(v for v in config.voters if v not in removed), tuple(v for v in config.learners if v not in removed)
        )
        term = self._view.term
        await self._reconfigure(left)
        if self._me in removed:  # the next request is not to fall into the election
            await self._leadership.successor(node_of(self._me), term, SUCCESSION_SECONDS)

    async def transfer(self, to: str | None) -> dict[str, Any]:
        """Hands the leadership over, to the readiest voter if `to` is None; returns when another node leads."""
        view, me = self._view, node_of(self._me)
        voters = [v for v in view.config.voters if v != self._me and to in (None, node_of(v))]
        if to == me:
            return {"leader": to, "term": view.term}
        if not voters:
            raise Refused(409, f"{to} is not a voter" if to else "there is no other voter", field="to")
        heirs = {f.voter: (f.ready, f.match, f.priority, f.voter) for f in view.followers}
        target = max(voters, key=lambda v: heirs.get(v, (False, 0, 0, v)))
        await _outcome(self._driver().transfer(target))
        successor = await self._leadership.successor(me, view.term, TRANSFER_SECONDS)
        if successor is None:
            raise OutcomeUnknown(f"{node_of(target)} has not taken over within {TRANSFER_SECONDS:g} s; look at /status")
        return {"leader": successor.node, "term": successor.term}

    async def _reconfigure(self, config: Config) -> None:
        before = self._view.config
        await _outcome(self._driver().reconfigure(config))
        for voter in sorted(set(config.voters) - set(before.voters)):
            self._publish(E.VOTER_ADDED, node=str(node_of(voter)))
        for voter in sorted(set(before.voters) - set(config.voters)):
            self._publish(E.VOTER_REMOVED, node=str(node_of(voter)))

    # -- the autopilot -------------------------------------------------------------------------------------------

    async def run_autopilot(self) -> None:
        """Makes the changes that are due now. What is refused is decided again in the next turn."""
        if time.monotonic() - self._ordered_at < OPERATOR_SECONDS:
            self.autopilot_status = "an operator has just changed the voters"
            return
        for _ in range(CHANGES_A_TURN):
            change = self.next_change()
            self.autopilot_status = change.why if change is not None else "nothing to do"
            if change is None:
                return
            try:
                await self._reconfigure(change.config)
            except (Refused, OutcomeUnknown) as error:
                log.info("not changed (%s): %s", change.why, error)
                return
            log.info("voters are %s: %s", ", ".join(map(node_of, change.config.voters)), change.why)

    def next_change(self) -> autopilot.Change | None:
        """The autopilot's decision on what gossip and the replica know now."""
        view = self._view
        followers = [
            autopilot.Follower(f.voter, view.last_index - f.match, f.contact_age, f.round_seconds, f.regressed)
            for f in view.followers
        ]
        return autopilot.decide(self._me, view.config, self._members(), followers, self._policy)

    def _members(self) -> list[autopilot.Member]:
        known = list(self._gossip.members().values())
        started_together = self.formation.started_together(known)
        self._durations.keep_only(known)
        written = self.least_level(announced_number(self._gossip.member(node_of(self._me)), "entries"))
        members = []
        for member in known:
            alive_for, dead_for = self._durations.seconds(member)
            meta = member.meta
            # An earlier build would halt at the first entry that it cannot read.
            wish = meta.get("voter") if announced_number(member, "entries") >= written else False
            members.append(
                autopilot.Member(
                    voter_id(member.node, member.disk),
                    alive_for,
                    dead_for,
                    member.address is not None,
                    wish if isinstance(wish, bool) else None,
                    _int(meta.get("priority")),
                    str(meta.get("zone") or ""),
                    member.node in started_together,
                )
            )
        return members

    def least_level(self, own: int) -> int:
        """The lowest journal level of the nodes with a copy of the queue, `own` among them."""
        return min([own, *self._levels_of_others().values()])

    async def note_levels(self) -> None:
        """Stores the levels of the other nodes with a copy, if they have changed. Raises OSError."""
        if not self._levels.knows(levels := self._levels_of_others()):
            await asyncio.to_thread(self._levels.note, levels)

    def _levels_of_others(self) -> dict[NodeId, int]:
        """A node of the first release announces no level and counts as 1. A node that gossip does not know counts with
        the level that it announced last."""
        levels = {}
        for node in (node_of(voter) for voter in self._view.config.everyone if voter != self._me):
            member = self._gossip.member(node)
            levels[node] = announced_number(member, "entries") if member is not None else self._levels.last(node)
        return levels

    # -- the status ----------------------------------------------------------------------------------------------

    def status(self) -> dict[str, Any]:
        """The body of ``/admin/voters`` without the cluster's id."""
        view = self._view
        return {
            "leader": self._leadership.leader.node,
            "leader_since": self._leadership.since,
            "term": view.term,
            "last_index": view.last_index,
            "commit_index": view.commit_index,
            "voters": [self._row(view, voter) for voter in view.config.voters],
            "learners": [self._row(view, voter) for voter in view.config.learners],
            "voter_target": self._settings.voter_target,
            "autopilot": self.autopilot_status,
            "fault_tolerance": self._fault_tolerance(view)._asdict(),
        }

    def _fault_tolerance(self, view: View) -> fault_tolerance.FaultTolerance:
        config, known = view.config, {member.voter: member for member in self._members()}
        responsive = [f for f in view.followers if f.contact_age < SILENT_SECONDS and f.ready and not f.regressed]
        # A new voter counts only once it has stored the entry that makes it one. Until then, the loss of the leader
        # could leave the other nodes with a configuration in which they have no majority.
        current = {f.voter for f in responsive if f.match >= view.config_index}
        joining = {f.voter for f in responsive} | {member.voter for member in autopilot.eligible(config, known)}
        joining |= {learner for learner in config.learners if learner in known and known[learner].alive_for > 0}
        return fault_tolerance.assess(
            voters={node_of(voter) for voter in config.voters},
            healthy={node_of(voter) for voter in config.voters if voter == self._me or voter in current},
            joining={*map(node_of, joining), *self.formation.awaited(self._gossip.members().values())},
            wanted=autopilot.wanted_voters(config, known, self._policy),
        )

    def _row(self, view: View, voter: VoterId) -> dict[str, Any]:
        row: dict[str, Any] = {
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


async def _outcome(order: Future[T]) -> T:
    """Waits for the replica's answer to an order. Its errors become Refused and OutcomeUnknown."""
    try:
        async with asyncio.timeout(CATCH_UP_SECONDS):
            return await asyncio.wrap_future(order)
    except ConfigRefused as error:
        raise Refused(409, str(error)) from None
    except NotLeader as error:
        raise Refused(503, f"{error}; nothing was done") from None
    except (Unknown, TimeoutError):
        raise OutcomeUnknown("no answer from a majority; look at /admin/voters") from None


def _state_of(voter: VoterId, member: Member | None) -> str:
    """The state of a voter: its node may be alive while its disk is gone."""
    if member is None:
        return "unknown"
    return str(member.state) if member.disk == disk_of(voter) else "another disk"


def announced_number(member: Member | None, key: str) -> int:
    """The number that a member announces under `key`; 1 if it announces none."""
    return (_int(member.meta.get(key)) if member is not None else 0) or 1


def _int(value: Any) -> int:
    return value if isinstance(value, int) and not isinstance(value, bool) else 0
