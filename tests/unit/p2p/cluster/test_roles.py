"""How `p2p.cluster.cluster` reacts to Raft and gossip events: gaining and losing leadership, tracking the leader, and
running operator commands alongside the autopilot. The replica, gossip and peers are fakes."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from config.settings import build
from coordination.clock import SystemClock
from coordination.errors import OutcomeUnknown, Refused
from coordination.events import EventBus
from coordination.releases import LEVEL, PREVIOUS_LEVEL
from p2p.cluster import cluster as module
from p2p.cluster import formation, voter_admin
from p2p.cluster.address_book import AddressBook
from p2p.cluster.cluster import OWN_CONFLICT_SECONDS, Cluster, ClusterCallbacks
from p2p.cluster.leader_tracker import KnownLeader, LeaderTracker
from p2p.cluster.lock_out import RemovedNodeGuard
from p2p.cluster.membership.events import Joined
from p2p.cluster.membership.hint import LeaderHint
from p2p.cluster.membership.link_report import LinkReport
from p2p.cluster.membership.member import MembershipError, State
from p2p.cluster.network import Network
from p2p.cluster.state_durations import StateDurations
from p2p.cluster.transport.gossip_join import JoinRefused
from p2p.cluster.voter_admin import VoterAdmin
from p2p.cluster.voter_alerts import VoterAlerts, queues_differ
from p2p.cluster.voter_levels import VoterLevels
from p2p.raft.effects import Config, RoleChanged
from p2p.raft.election.distance import Distances
from p2p.raft.election.rank import WAN
from p2p.raft.replica import ConfigRefused, NotLeader
from p2p.system.ids import ClusterId, DiskId, NodeId, Term, VoterId, voter_id
from tests.support.patience import HUNG


def v(name: str) -> VoterId:
    return voter_id(NodeId(name), DiskId(name))


A, B, C, D = map(v, "abcd")


class FakeDriver:
    """A replica whose state the test sets. Configurations commit immediately unless `refusals` holds an error."""

    def __init__(self, config: Config) -> None:
        self.view = SimpleNamespace(
            config=config, term=Term(1), followers=(), last_index=0, commit_index=0, config_index=0, leader=None
        )
        self.refusals: list[Exception] = []
        self.configs: list[Config] = []
        self.transfers: list[VoterId] = []
        self.removal_notices: list[VoterId] = []
        self.campaigns = 0
        self.on_config: Callable[[Config], None] = lambda config: None

    def reconfigure(self, config: Config) -> Future[None]:
        future: Future[None] = Future()
        if self.refusals:
            future.set_exception(self.refusals.pop(0))
            return future
        old = self.view.config
        new = set(config.voters) - set(old.voters)
        if new - set(old.learners):
            future.set_exception(ConfigRefused("it must be a learner first"))
            return future
        self.view.config = config
        self.configs.append(config)
        self.on_config(config)
        future.set_result(None)
        return future

    def transfer(self, to: VoterId) -> Future[None]:
        self.transfers.append(to)
        future: Future[None] = Future()
        future.set_result(None)
        return future

    def notify_removed(self, voter: VoterId) -> None:
        self.removal_notices.append(voter)

    def measured(self, distances: Distances, spot: frozenset[VoterId]) -> None:
        self.spot = spot
        self.distances = distances

    def stand(self) -> None:
        self.campaigns += 1


class FakeGossip:
    def __init__(self, names: str) -> None:
        self.records = {name: self._record(name) for name in names}
        self.leader_hint = LeaderHint(0, None, None)
        self.metas: list[Any] = []
        self.trouble: Exception | None = None
        self.me = self._record("a")
        self.network = Network("a")
        self.seen_age: float | None = 0.1

    def last_seen_age(self, node: NodeId) -> float | None:
        return self.seen_age

    @staticmethod
    def _record(name: str) -> Any:
        place = {"node": NodeId(name), "disk": DiskId(name), "address": f"{name}:1", "via": ()}
        return SimpleNamespace(**place, state=State.ALIVE, meta={"entries": LEVEL}, started_ms=0)

    def members(self) -> dict[str, Any]:
        return self.records

    def member(self, node: NodeId) -> Any:
        return self.records.get(node)

    def set_meta(self, meta: Any) -> None:
        if self.trouble is not None:
            raise self.trouble
        self.metas.append(meta)

    def set_leader(self, *_: Any) -> None: ...


class LocalNode(Cluster):
    """Node a. `leads` records the leadership callbacks: True for gained, False for lost."""

    def __init__(self, voters: str = "a b c", learners: str = "", members: str = "abcd", **cluster: Any) -> None:
        self.settings = build({"node_id": "a", "host": "127.0.0.1", "data_dir": "d", "cluster": cluster})
        self.me, self.cluster, self.address = A, ClusterId("C"), "a:1"
        self.leadership, self._bus, self._clock = LeaderTracker(), EventBus(), SystemClock()
        config = Config(tuple(map(v, voters.split())), tuple(map(v, learners.split())))
        self.driver: Any = FakeDriver(config)
        self.gossip: Any = FakeGossip(members)
        self.peers: Any = SimpleNamespace(call=self._call)
        self._book: Any = SimpleNamespace(addresses={}, knows=lambda addresses: True)
        self.links: Any = SimpleNamespace(hold=lambda *_, **__: None, retune=lambda: None)
        self.tunnel: Any = SimpleNamespace(hold=lambda anchors: None)
        self._version, self._wish = "1", None
        self._tasks, self._leadership_change, self._leads = set(), None, False
        self._refused_since: dict[str, float] = {}
        self._leaderless = 0
        self.lock_out = RemovedNodeGuard()
        self._durations = StateDurations()
        self.leads: list[bool] = []
        self.alerts: list[tuple[str, ...]] = []
        self.refusals: list[str] = []
        self.wishes: list[tuple[str, bool]] = []
        self.on_leads: Callable[[bool], Any] = self._noted
        self._callbacks = ClusterCallbacks(
            lambda: self.on_leads(True),
            lambda: self.on_leads(False),
            dict,
            lambda: None,
            lambda *alert: self.alerts.append(alert),
            self.refusals.append,
            pytest.fail,
        )
        self._alerts = VoterAlerts(self.me, self._callbacks.alert)
        self._voter_admin = VoterAdmin(
            self.me,
            self.settings.cluster,
            driver=self._replica,
            gossip=self.gossip,
            leadership=self.leadership,
            durations=self._durations,
            set_wish=self._set_wish,
            levels=VoterLevels(None),
            publish=self._publish,
        )

    async def _noted(self, leads: bool) -> None:
        self.leads.append(leads)

    async def _call(self, method: str, address: str, path: str, body: Any = None, *, seconds: float) -> Any:
        assert path == "/peer/wish"
        self.wishes.append((address[0], body["voter"]))
        return {}

    def remember_wish(self, wish: bool) -> None:
        self._wish = wish
        self.wishes.append(("a", wish))

    def role(self, role: str, term: int, leader: VoterId | None, *, established: bool = False) -> None:
        self.driver.view.term = Term(term)
        self._on_role(RoleChanged(role, Term(term), leader, established, "why"))

    async def settled(self) -> None:
        for _ in range(20):
            await asyncio.sleep(0)

    def heard(self, name: str, *, ready: bool = True, wish: bool | None = None, **more: Any) -> Any:
        follower = SimpleNamespace(
            voter=v(name),
            ready=ready,
            match=0,
            priority=0,
            contact_age=0.0,
            round_seconds=0.0,
            regressed=False,
            agrees=None,
            is_far=False,
            is_impaired=False,
        )
        vars(follower).update(more)
        self.driver.view.followers = (*self.driver.view.followers, follower)
        if wish is not None:
            self.gossip.records[name].meta |= {"voter": wish}
        return follower

    async def end(self) -> None:
        for task in tuple(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


# -- gaining and losing the leadership -------------------------------------------------------------------------------


async def test_leadership_callbacks_follow_the_established_term() -> None:
    local = LocalNode()
    local.role("leader", 2, A)
    await local.settled()
    assert (local.leads, local.leadership.leader.node) == ([], None)  # it must not serve requests yet
    local.role("leader", 2, A, established=True)
    await local.settled()
    assert (local.leads, local.leadership.leader) == ([True], KnownLeader(Term(2), NodeId("a"), "a:1"))
    local.role("follower", 2, None)
    await local.settled()
    assert (local.leads, local.leadership.leader) == ([True, False], KnownLeader(Term(2), None, None))


async def test_losing_leadership_cancels_its_startup_and_runs_the_lost_callback() -> None:
    local = LocalNode()
    cut: list[str] = []

    async def slow(on: bool) -> None:
        if on:
            try:
                await asyncio.Event().wait()
            finally:
                cut.append("cut")
        local.leads.append(on)

    local.on_leads = slow
    local.role("leader", 2, A, established=True)
    await local.settled()
    local.role("follower", 3, B)
    await local.settled()
    assert (cut, local.leads) == (["cut"], [False])


async def test_last_of_rapid_leadership_changes_wins() -> None:
    local = LocalNode()
    for term in (2, 4, 6):
        local.role("leader", term, A, established=True)
        local.role("follower", term + 1, B)
    local.role("leader", 8, A, established=True)
    await local.settled()
    assert local.leads[-1] is True
    local.role("follower", 8, None)
    local.role("leader", 9, A, established=True)
    local.role("follower", 9, None)
    await local.settled()
    assert local.leads[-1] is False


async def test_failed_leadership_startup_is_retried(quick_retries: None, caplog: pytest.LogCaptureFixture) -> None:
    """A leader that fails to start its services serves no requests and prevents other nodes from leading."""
    local = LocalNode()
    taken = asyncio.Event()
    troubles = [OSError("busy"), RuntimeError("busy")]

    async def troubled(on: bool) -> None:
        if troubles:
            raise troubles.pop()
        local.leads.append(on)
        taken.set()

    local.on_leads = troubled
    with caplog.at_level(logging.CRITICAL + 1, "p2p.cluster.cluster"):
        local.role("leader", 2, A, established=True)
        async with asyncio.timeout(HUNG):
            await taken.wait()
    assert local.leads == [True]


# -- tracking the leader -----------------------------------------------------------------------------------------------


async def test_removed_voter_keeps_the_leader_known_from_gossip() -> None:
    """The replica of a removed voter gets no more messages and forgets its leader, and gossip has no new term to
    announce. If the node forgot the leader too, it could neither forward nor claim until the next election."""
    local = LocalNode(voters="b c d")
    local.leadership.learn(KnownLeader(Term(5), NodeId("b"), "b:1"))
    local.role("follower", 5, None)
    assert local.leadership.leader.node == "b"
    voter = LocalNode()
    voter.leadership.learn(KnownLeader(Term(5), NodeId("b"), "b:1"))
    voter.role("follower", 5, None)
    assert voter.leadership.leader.node is None


async def test_removed_leader_does_not_consider_itself_leader() -> None:
    local = LocalNode(voters="b c d")
    local.leadership.learn(KnownLeader(Term(5), NodeId("a"), "a:1"))
    local._leads = True
    local.role("follower", 5, None)
    assert local.leadership.leader.node is None


async def test_voter_replaced_while_offline_eventually_follows_gossip() -> None:
    local = LocalNode()
    local.leadership.learn(KnownLeader(Term(5), NodeId("b"), "b:1"))
    local.gossip.leader_hint = LeaderHint(5, NodeId("b"), "b:1")
    local.role("follower", 5, None)
    for _ in range(module.LEADERLESS_TURNS):
        local._follow_gossip()
        assert local.leadership.leader.node is None  # an election may take this long
    local.gossip.seen_age = None
    local._follow_gossip()
    assert local.leadership.leader.node is None  # a leader without recent contact may be frozen
    local.gossip.seen_age = 0.1
    local._follow_gossip()
    assert local.leadership.leader == KnownLeader(Term(5), NodeId("b"), "b:1")


@pytest.mark.parametrize(
    "hint", [LeaderHint(4, NodeId("b"), "b:1"), LeaderHint(5, None, None), LeaderHint(5, NodeId("a"), "a:1")]
)
async def test_stale_hint_or_hint_naming_this_node_is_ignored(hint: LeaderHint) -> None:
    local = LocalNode()
    local.leadership.learn(KnownLeader(Term(5), None, None))
    local.gossip.leader_hint = hint
    for _ in range(5):
        local._follow_gossip()
    assert local.leadership.leader.node is None


async def test_leader_address_follows_its_gossip_record() -> None:
    local = LocalNode()
    local.role("follower", 2, B)
    assert local.leadership.leader.address == "b:1"
    local.gossip.records["b"].address = "b:2"
    local._on_member_updated(local.gossip.records["b"], None)
    assert local.leadership.leader.address == "b:2"


# -- operator commands and the autopilot -------------------------------------------------------------------------------


async def test_add_voter_retries_after_concurrent_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another change is still uncommitted, and then an earlier autopilot decision removes the learner."""
    local = LocalNode()
    local.driver.refusals = [ConfigRefused("another change of voters is not committed yet")]
    once = [D]

    def meddle(config: Config) -> None:
        if once and D in config.learners:
            once.pop()
            local.driver.view.config = Config(config.voters)

    local.driver.on_config = meddle
    monkeypatch.setattr(asyncio, "sleep", _no_sleep(asyncio.sleep))
    await local.add_voter("d")
    assert local.driver.view.config == Config((A, B, C, D))
    assert local.wishes == [("d", True)]


def _no_sleep(sleep: Any) -> Any:
    async def quick(seconds: float) -> None:
        await sleep(0)

    return quick


@pytest.mark.parametrize(
    ("node", "error", "status"),
    [
        ("x", None, 404),
        ("d", NotLeader("this node does not lead"), 503),
    ],
)
async def test_add_voter_failure_has_the_right_status(node: str, error: Exception | None, status: int) -> None:
    local = LocalNode()
    local.driver.refusals = [error] if error else []
    with pytest.raises(Refused) as refused:
        await local.add_voter(node)
    assert refused.value.status == status
    assert local.driver.configs == []


async def test_a_voter_that_is_dead_is_not_added() -> None:
    local = LocalNode()
    local.gossip.records["d"].state = State.DEAD
    with pytest.raises(Refused) as refused:
        await local.add_voter("d")
    assert refused.value.status == 409


async def test_voter_is_notified_before_removal_so_that_it_is_not_added_again() -> None:
    local = LocalNode()
    local.driver.on_config = lambda config: local.wishes.append(("committed", C in config.voters))
    await local.remove_voter("c")
    assert local.wishes == [("c", False), ("committed", False)]
    assert local.driver.view.config == Config((A, B))


@pytest.mark.parametrize(("voters", "node", "status"), [("a b c", "d", 404), ("a", "a", 409)])
async def test_non_voter_and_sole_voter_cannot_be_removed(voters: str, node: str, status: int) -> None:
    local = LocalNode(voters=voters)
    with pytest.raises(Refused) as refused:
        await local.remove_voter(node)
    assert refused.value.status == status


async def test_idle_wan_learners_are_promoted() -> None:
    """In an idle cluster, a round of replication lasts from one heartbeat to the next."""
    local = LocalNode("a", "b c", "abc", profile="wan")
    for name in "bc":
        local.heard(name).round_seconds = WAN.resting_heartbeat + 0.01
    await local._voter_admin.run_autopilot()
    assert local.driver.view.config == Config((A, B, C))


async def test_a_broken_voter_is_removed_even_without_a_stabilization_wait() -> None:
    local = LocalNode(members="abc", young_steady_seconds=0)
    local.heard("b").contact_age = 0.2
    local.heard("c").regressed = True
    await local._voter_admin.run_autopilot()
    assert local.driver.configs[0] == Config((A, B))


def founded(founders: str, members: str) -> LocalNode:
    """Node a has just founded a cluster with `founders`, and gossip knows `members`."""
    local = LocalNode("a", "", members, young_steady_seconds=3600)
    local._voter_admin.formation.begin(map(NodeId, founders))
    for name in members[1:]:
        local.heard(name)
    return local


@pytest.mark.parametrize("founders", ["abc", "a"], ids=["all name each other", "the others name a seed"])
async def test_nodes_started_together_become_voters_in_the_first_iteration(founders: str) -> None:
    local = founded(founders, "abc")
    await local._voter_admin.run_autopilot()
    assert local.driver.view.config == Config((A, B, C))


async def test_voters_are_chosen_from_all_founders_and_not_from_the_first_to_join() -> None:
    local = founded("abcd", "abc")
    assert local._voter_admin.next_change() is None
    local.gossip.records["d"] = FakeGossip._record("d")
    local.heard("d", wish=True)
    await local._voter_admin.run_autopilot()
    assert D in local.driver.view.config.voters


async def test_a_founder_that_has_flapped_must_be_stable_first() -> None:
    local = founded("ab", "ab")
    assert local._voter_admin.next_change() is not None
    suspect = SimpleNamespace(**{**vars(local.gossip.records["b"]), "state": State.SUSPECT})
    local._on_member_changed(suspect, local.gossip.records["b"])  # type: ignore[arg-type]
    assert local._voter_admin.next_change() is None


async def test_a_node_that_joins_an_established_cluster_must_be_stable_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(formation, "FORMING_SECONDS", 0.0)
    assert founded("a", "abc")._voter_admin.next_change() is None


def test_a_voter_counts_towards_fault_tolerance_once_it_has_stored_the_configuration() -> None:
    local = LocalNode()
    local.driver.view.config_index = local.heard("b").match = 7
    late = local.heard("c")
    assert local._voter_admin.status("cluster")["fault_tolerance"]["failures"] == 0
    late.match = 7
    assert local._voter_admin.status("cluster")["fault_tolerance"]["failures"] == 1
    late.contact_age = voter_admin.SILENT_SECONDS
    assert local._voter_admin.status("cluster")["fault_tolerance"]["failures"] == 0


def test_founders_that_have_not_joined_yet_count_as_future_voters() -> None:
    assert founded("abc", "a")._voter_admin.status("cluster")["fault_tolerance"]["pending"]
    assert not founded("a", "a")._voter_admin.status("cluster")["fault_tolerance"]["pending"]


async def test_autopilot_pauses_while_an_operator_command_propagates() -> None:
    """Until its preference has been gossiped, a removed voter looks like any other candidate."""
    local = LocalNode(members="abc")
    local._leads = True
    local.heard("b")
    local.heard("c", wish=False)  # the autopilot would remove this voter
    local._voter_admin._ordered_at = time.monotonic()
    await local._turn()
    assert local.driver.configs == []
    local._voter_admin._ordered_at -= voter_admin.OPERATOR_SECONDS
    await local._turn()
    assert local.driver.configs == [Config((A, B))]


@pytest.mark.parametrize("trouble", [MembershipError("gossip stops"), OSError(28, "No space left on device")])
async def test_failed_iteration_does_not_stop_the_autopilot(
    trouble: Exception, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    local = LocalNode()
    local.gossip.trouble = trouble
    turns = 0
    sleep = asyncio.sleep

    async def tick(seconds: float) -> None:
        nonlocal turns
        turns += 1
        await sleep(0)

    monkeypatch.setattr(asyncio, "sleep", tick)
    keeping = asyncio.create_task(local._run_turns())
    while turns < 5:
        await sleep(0)
    assert not keeping.done()
    keeping.cancel()
    await asyncio.gather(keeping, return_exceptions=True)
    assert "cluster maintenance failed" in caplog.text


async def test_restarted_node_tolerates_a_stale_name_conflict_from_an_anchor(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The node is undialable. One anchor was frozen, and rejects it long after the others have accepted it."""
    local, now = LocalNode(), 1_000.0
    local.address = None
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now))
    refusal = JoinRefused("conflict", "a living process already has the node id a", "stop it", "b:1")
    local._on_join_refused(refusal)
    local._on_joined(Joined(local.cluster, NodeId("c"), "c:1"))
    now += 60
    local._on_join_refused(refusal)
    assert local.refusals == []
    now += OWN_CONFLICT_SECONDS + 1
    local._on_join_refused(refusal)
    assert len(local.refusals) == 1, "repeated rejections mean that another process has the name"


async def test_state_history_of_a_forgotten_member_is_dropped() -> None:
    local = LocalNode(members="abcd")
    local._leads = True
    local._voter_admin.next_change()
    assert set(local._durations._histories) == {A, B, C, D}
    del local.gossip.records["d"]
    local._voter_admin.next_change()
    assert set(local._durations._histories) == {A, B, C}


@pytest.mark.parametrize(("reads", "votes"), [(PREVIOUS_LEVEL, False), (LEVEL, True), (LEVEL + 1, True)])
async def test_older_build_that_cannot_read_the_journal_gets_no_vote(
    reads: int, votes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    local = LocalNode(voters="a", members="abc")
    local._leads = True
    monkeypatch.setattr(local._durations, "seconds", lambda member: (3600.0, 0.0))
    for name in "bc":
        local.gossip.records[name].meta = {"entries": reads}
    assert (local._voter_admin.next_change() is not None) == votes


async def test_undialable_leader_hands_over_when_a_follower_is_ready() -> None:
    local = LocalNode()
    local._leads, local.address = True, None
    await local._turn()
    assert local.driver.transfers == []  # no follower is ready
    local.heard("b", ready=False)
    local.heard("c")
    giving = asyncio.create_task(local._turn())
    while not local.driver.transfers:
        await asyncio.sleep(0)
    local.leadership.learn(KnownLeader(Term(2), NodeId("c"), "c:1"))
    await giving
    assert local.driver.transfers == [C]


@pytest.mark.parametrize(
    ("voters", "leaving", "waits"), [("a b c", "a", True), ("a b", "a", False), ("a b c", "ab", False)]
)
async def test_leaving_leader_lets_its_jobs_save_first_unless_the_cluster_needs_its_vote(
    voters: str, leaving: str, waits: bool
) -> None:
    local, priorities = LocalNode(voters, members=voters.replace(" ", "")), list[Any]()
    local._leads, local.driver.override_priority = True, priorities.append
    local._callbacks = local._callbacks._replace(meta=lambda: {"leaving": True})
    for name in voters.split()[1:]:
        local.heard(name)
    for name in leaving:
        local.gossip.records[name].meta |= {"leaving": True}

    def hands_over() -> bool:
        local.refresh()
        return (change := local._voter_admin.next_change()) is not None and change.hand_over is not None

    local.keep_leading(HUNG)
    assert (hands_over(), priorities) == (not waits, [])
    local.keep_leading(0)
    assert hands_over() and priorities


async def test_dialable_leader_does_not_hand_over() -> None:
    local = LocalNode()
    local._leads = True
    local.heard("c")
    assert not await local._hand_over_if_hidden()


async def test_transfer_to_a_named_voter_waits_until_it_has_caught_up(monkeypatch: pytest.MonkeyPatch) -> None:
    local, refusals = LocalNode(), [ConfigRefused("b is unhealthy or not up to date")] * 2
    local.heard("b")

    def transfer(to: VoterId) -> Future[None]:
        future: Future[None] = Future()
        if refusals:
            future.set_exception(refusals.pop())
        else:
            future.set_result(None)
            local.leadership.learn(KnownLeader(Term(2), NodeId("b"), "b:1"))
        return future

    monkeypatch.setattr(local.driver, "transfer", transfer)
    assert await local.transfer("b") == {"leader": "b", "term": 2}

    monkeypatch.setattr(voter_admin, "READY_SECONDS", 0.0)
    refusals.append(ConfigRefused("b is unhealthy or not up to date"))
    with pytest.raises(Refused, match="not up to date"):
        await local.transfer("b")


@pytest.mark.parametrize(("contact_age", "successor"), [(0.0, B), (60.0, C)], ids=["alive", "silent"])
async def test_transfer_chooses_an_impaired_voter_only_if_the_other_cannot_take_over(
    monkeypatch: pytest.MonkeyPatch, contact_age: float, successor: VoterId
) -> None:
    monkeypatch.setattr(voter_admin, "TRANSFER_SECONDS", 0.0)
    local = LocalNode()
    local.heard("b", match=1, contact_age=contact_age)
    local.heard("c", match=2, is_impaired=True)
    with pytest.raises(OutcomeUnknown):
        await local.transfer(None)
    assert local.driver.transfers == [successor]


async def test_transfer_timeout_raises_outcome_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(voter_admin, "TRANSFER_SECONDS", 0.01)
    local = LocalNode()
    local.heard("b")
    with pytest.raises(OutcomeUnknown, match="has not taken over"):
        await local.transfer("b")
    with pytest.raises(Refused, match="is not a voter"):
        await local.transfer("d")
    assert await local.transfer("a") == {"leader": "a", "term": 1}


async def test_only_a_voter_can_start_an_election() -> None:
    local = LocalNode()
    assert await local.start_election() == {"standing": "a"}
    assert local.driver.campaigns == 1
    non_voter = LocalNode(voters="b c d")
    with pytest.raises(Refused) as refused:
        await non_voter.start_election()
    assert (refused.value.status, non_voter.driver.campaigns) == (409, 0)


async def test_losing_a_majority_of_voter_disks_raises_an_alert_with_a_remedy() -> None:
    local = LocalNode()
    local.gossip.records["b"].disk = DiskId("new")
    await local._turn()
    assert local.alerts == [], "two of three can still elect a leader"
    local.gossip.records["c"].disk = DiskId("new")
    await local._turn()
    await local._turn()
    ((name, told),) = local.alerts
    assert name == "votes_lost"
    assert "b, c of 3 voters" in told
    assert "p2pctl cluster recover" in told
    local.leadership.learn(KnownLeader(Term(3), NodeId("b"), "b:1"))
    await local._turn()
    assert local.alerts[1:] == [("votes_lost", "")]


async def test_diverged_alert_is_active_while_a_queue_differs_from_the_leaders() -> None:
    local = LocalNode()
    local.role("leader", 2, A, established=True)
    await local.settled()
    b, c = local.heard("b"), local.heard("c")
    local.heard("d").agrees = False  # not in the configuration
    await local._turn()
    assert local.alerts == []
    b.agrees, c.agrees = False, True
    await local._turn()
    await local._turn()
    told = "the queue of b differs from that of a, c, though the journals are equal: b went wrong"
    assert local.alerts == [("diverged", told)]
    b.agrees = None  # the voter has replaced its copy
    await local._turn()
    assert local.alerts[1:] == [("diverged", "")]


@pytest.mark.parametrize(
    ("copies", "said"),
    [
        ({"b": None, "c": None}, ""),
        ({"b": True}, ""),
        ({"b": False}, "the queue of b differs from that of a, though the journals are equal: it is not known which"),
        ({"b": False, "c": None}, "it is not known which one went wrong; c cannot be compared yet"),
        (
            {"b": False, "c": False},
            "the queue of b, c differs from that of a, though the journals are equal: it is not",
        ),
        (
            {"b": False, "c": True},
            "the queue of b differs from that of a, c, though the journals are equal: b went wrong",
        ),
        ({"b": False, "c": True, "d": None}, "it is not known which one went wrong; d cannot be compared yet"),
        ({"b": False, "c": True, "d": True, "e": None}, "b went wrong"),
    ],
)
def test_copy_is_blamed_only_if_a_majority_disagrees_with_it(copies: dict[NodeId, bool | None], said: str) -> None:
    told = queues_differ(NodeId("a"), copies)
    assert said in told
    assert bool(told) == bool(said)


def test_least_level_is_the_minimum_over_copies_but_not_below_the_previous_release() -> None:
    local = LocalNode(voters="a b", learners="c")
    local.gossip.records["b"].meta = {}
    assert local.least_level(LEVEL) == PREVIOUS_LEVEL
    local.gossip.records["b"].meta, local.gossip.records["c"].meta = {"entries": LEVEL + 1}, {"entries": PREVIOUS_LEVEL}
    assert local.least_level(LEVEL) == PREVIOUS_LEVEL
    local.gossip.records["c"].meta, local.gossip.records["d"].meta = {"entries": LEVEL}, {"entries": PREVIOUS_LEVEL}
    assert local.least_level(LEVEL) == LEVEL  # d has no copy, so its level does not count
    del local.gossip.records["c"]
    assert local.least_level(LEVEL) == PREVIOUS_LEVEL


async def test_a_voter_that_is_unknown_after_a_restart_counts_with_its_last_level(tmp_path: Path) -> None:
    before, after = LocalNode(voters="a b"), LocalNode(voters="a b", members="a")
    before._voter_admin._levels = VoterLevels(tmp_path / "levels.json")
    await before._voter_admin.note_levels()
    after._voter_admin._levels = VoterLevels(tmp_path / "levels.json")
    assert after.least_level(LEVEL) == LEVEL


async def test_leader_notifies_live_nodes_that_hold_a_copy_after_removal() -> None:
    local = LocalNode(voters="a b")
    local.gossip.records["b"].meta |= {"copy": True}
    local.gossip.records["c"].meta |= {"copy": True}
    await local._turn()
    assert local.driver.removal_notices == []  # not the leader yet
    local.role("leader", 2, A, established=True)
    await local.settled()
    await local._turn()
    assert local.driver.removal_notices == [v("c")]
    local.gossip.records["c"].state = State.DEAD
    await local._turn()
    assert local.driver.removal_notices == [v("c")]


async def test_leaving_node_cannot_become_leader_or_voter() -> None:
    local = LocalNode()
    for name in "bd":
        local.gossip.records[name].meta |= {"leaving": True}
    with pytest.raises(Refused, match="b is leaving"):
        await local.transfer("b")
    with pytest.raises(Refused, match="d is leaving"):
        await local._voter_admin.add(local.gossip.records["d"])


def test_vote_is_needed_until_the_removal_is_committed() -> None:
    local = LocalNode("a", "", "a")
    view, leaving = local.driver.view, {"leaving": True, "entries": LEVEL}
    local.gossip.records["a"].meta = leaving
    assert "no leader" in local.vote_needed().reason
    local.leadership.learn(KnownLeader(Term(1), NodeId("a"), "a:1"))
    assert "no other node can take over" in local.vote_needed().reason
    local.gossip.records["b"] = FakeGossip._record("b")
    local.leadership.learn(KnownLeader(Term(2), NodeId("b"), "b:1"))
    view.config, view.config_index, view.leader = Config((B,)), 1, B
    assert "not committed" in local.vote_needed().reason
    view.commit_index = 1
    assert local.vote_needed() == ("", False)


async def test_standby_of_the_previous_release_is_dropped() -> None:
    local = LocalNode(learners="d")
    local.gossip.records["d"].meta = {"entries": PREVIOUS_LEVEL}
    await local._voter_admin.run_autopilot()
    assert local.driver.view.config == Config((A, B, C))


async def test_removing_a_dead_voter_that_was_already_replaced_succeeds() -> None:
    local = LocalNode()
    vars(local.gossip.records["d"]).update(state=State.DEAD, boot="1", meta={"copy": True})
    await local._voter_admin.remove("d")
    assert (local.given_up, local.driver.configs) == ({("d", "1")}, [])


def test_address_book_lists_living_members_before_replaced_ones(tmp_path: Path) -> None:
    book = AddressBook(tmp_path / "members.json")
    for name in "abc":
        book.note({NodeId(name): f"{name}:1"})
    assert list(AddressBook(tmp_path / "members.json").addresses) == ["c", "b", "a"]


# -- the network -------------------------------------------------------------------------------------------------------


async def test_replica_is_given_the_round_trips_and_the_spot_nodes() -> None:
    local = LocalNode()
    local.gossip.network.observe_round_trip("b", 0.2)
    local.gossip.records["c"].meta |= {"spot": True}
    await local._turn()
    assert local.driver.spot == {C}
    assert local.driver.distances.between(A, B) == 0.2


async def test_autopilot_takes_another_site_and_passes_over_the_nodes_that_the_network_shows_as_slow() -> None:
    local = LocalNode("a", "", "abcd", young_steady_seconds=0)
    for name, seconds in {"b": 0.001, "c": 0.2, "d": 0.2}.items():
        local.gossip.network.observe_round_trip(name, seconds)
        local.gossip.records[name].started_ms = ord(name)
    local.gossip.network.observe_report(LinkReport("c", {}, 1_000_000, 0))
    assert local._voter_admin.next_change().config.learners == (D,)
