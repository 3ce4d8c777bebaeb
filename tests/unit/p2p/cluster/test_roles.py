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
from coordination.queue.commands import KEEPING
from p2p.cluster import cluster as module
from p2p.cluster import formation, voter_admin
from p2p.cluster.address_book import AddressBook
from p2p.cluster.cluster import OWN_CONFLICT_SECONDS, Cluster, ClusterCallbacks
from p2p.cluster.leader_tracker import Leader, LeaderTracker
from p2p.cluster.membership.events import Joined
from p2p.cluster.membership.hint import LeaderHint
from p2p.cluster.membership.member import MembershipError, State
from p2p.cluster.state_durations import StateDurations
from p2p.cluster.transport.gossip import JoinRefused
from p2p.cluster.voter_admin import VoterAdmin
from p2p.cluster.voter_alerts import VoterAlerts, queues_differ
from p2p.cluster.voter_levels import VoterLevels
from p2p.ids import ClusterId, DiskId, NodeId, Term, VoterId, voter_id
from p2p.raft.effects import Config, RoleChanged
from p2p.raft.election.rank import WAN
from p2p.raft.replica import ConfigRefused, NotLeader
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
        self.farewells: list[VoterId] = []
        self.stood = 0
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
        self.farewells.append(voter)

    def stand(self) -> None:
        self.stood += 1


class FakeGossip:
    def __init__(self, names: str) -> None:
        self.records = {name: self._record(name) for name in names}
        self.leader_hint = LeaderHint(0, None, None)
        self.metas: list[Any] = []
        self.trouble: Exception | None = None
        self.me = self._record("a")
        self.seen_age: float | None = 0.1

    def last_seen_age(self, node: NodeId) -> float | None:
        return self.seen_age

    @staticmethod
    def _record(name: str) -> Any:
        return SimpleNamespace(
            node=NodeId(name), disk=DiskId(name), address=f"{name}:1", state=State.ALIVE, meta={}, via=(), started_ms=0
        )

    def members(self) -> dict[str, Any]:
        return self.records

    def member(self, node: NodeId) -> Any:
        return self.records.get(node)

    def set_meta(self, meta: Any) -> None:
        if self.trouble is not None:
            raise self.trouble
        self.metas.append(meta)

    def set_leader(self, *_: Any) -> None: ...


class Here(Cluster):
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
        self.links: Any = SimpleNamespace(hold=lambda *_, **__: None)
        self._version, self._wish = "1", None
        self._tasks, self._leadership_change, self._leads = set(), None, False
        self._refused_since: dict[str, float] = {}
        self._leaderless = 0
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

    def heard(self, name: str, *, ready: bool = True, wish: bool | None = None) -> Any:
        follower = SimpleNamespace(
            voter=v(name),
            ready=ready,
            match=0,
            priority=0,
            contact_age=0.0,
            round_seconds=0.0,
            regressed=False,
            agrees=None,
        )
        self.driver.view.followers = (*self.driver.view.followers, follower)
        if wish is not None:
            self.gossip.records[name].meta = {"voter": wish}
        return follower

    async def end(self) -> None:
        for task in tuple(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


# -- gaining and losing the leadership -------------------------------------------------------------------------------


async def test_leadership_callbacks_follow_the_established_term() -> None:
    here = Here()
    here.role("leader", 2, A)
    await here.settled()
    assert (here.leads, here.leadership.leader.node) == ([], None)  # it must not serve requests yet
    here.role("leader", 2, A, established=True)
    await here.settled()
    assert (here.leads, here.leadership.leader) == ([True], Leader(Term(2), NodeId("a"), "a:1"))
    here.role("follower", 2, None)
    await here.settled()
    assert (here.leads, here.leadership.leader) == ([True, False], Leader(Term(2), None, None))


async def test_losing_leadership_cancels_its_startup_and_runs_the_lost_callback() -> None:
    here = Here()
    cut: list[str] = []

    async def slow(on: bool) -> None:
        if on:
            try:
                await asyncio.Event().wait()
            finally:
                cut.append("cut")
        here.leads.append(on)

    here.on_leads = slow
    here.role("leader", 2, A, established=True)
    await here.settled()
    here.role("follower", 3, B)
    await here.settled()
    assert (cut, here.leads) == (["cut"], [False])


async def test_last_of_rapid_leadership_changes_wins() -> None:
    here = Here()
    for term in (2, 4, 6):
        here.role("leader", term, A, established=True)
        here.role("follower", term + 1, B)
    here.role("leader", 8, A, established=True)
    await here.settled()
    assert here.leads[-1] is True
    here.role("follower", 8, None)
    here.role("leader", 9, A, established=True)
    here.role("follower", 9, None)
    await here.settled()
    assert here.leads[-1] is False


async def test_failed_leadership_startup_is_retried(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A leader that fails to start its services serves no requests and prevents other nodes from leading."""
    monkeypatch.setattr(module, "LEADERSHIP_RETRY_SECONDS", 0.001)
    here = Here()
    taken = asyncio.Event()
    troubles = [OSError("busy"), RuntimeError("busy")]

    async def troubled(on: bool) -> None:
        if troubles:
            raise troubles.pop()
        here.leads.append(on)
        taken.set()

    here.on_leads = troubled
    with caplog.at_level(logging.CRITICAL + 1, "p2p.cluster.cluster"):
        here.role("leader", 2, A, established=True)
        async with asyncio.timeout(HUNG):
            await taken.wait()
    assert here.leads == [True]


# -- tracking the leader -----------------------------------------------------------------------------------------------


async def test_removed_voter_keeps_the_leader_known_from_gossip() -> None:
    """The replica of a removed voter gets no more messages and forgets its leader, and gossip has no new term to
    announce. If the node forgot the leader too, it could neither forward nor claim until the next election."""
    here = Here(voters="b c d")
    here.leadership.learn(Leader(Term(5), NodeId("b"), "b:1"))
    here.role("follower", 5, None)
    assert here.leadership.leader.node == "b"
    voter = Here()
    voter.leadership.learn(Leader(Term(5), NodeId("b"), "b:1"))
    voter.role("follower", 5, None)
    assert voter.leadership.leader.node is None


async def test_removed_leader_does_not_consider_itself_leader() -> None:
    here = Here(voters="b c d")
    here.leadership.learn(Leader(Term(5), NodeId("a"), "a:1"))
    here._leads = True
    here.role("follower", 5, None)
    assert here.leadership.leader.node is None


async def test_voter_replaced_while_offline_eventually_follows_gossip() -> None:
    here = Here()
    here.leadership.learn(Leader(Term(5), NodeId("b"), "b:1"))
    here.gossip.leader_hint = LeaderHint(5, NodeId("b"), "b:1")
    here.role("follower", 5, None)
    for _ in range(module.LEADERLESS_TURNS):
        here._follow_gossip()
        assert here.leadership.leader.node is None  # an election may take this long
    here.gossip.seen_age = None
    here._follow_gossip()
    assert here.leadership.leader.node is None  # a leader without recent contact may be frozen
    here.gossip.seen_age = 0.1
    here._follow_gossip()
    assert here.leadership.leader == Leader(Term(5), NodeId("b"), "b:1")


@pytest.mark.parametrize(
    "hint", [LeaderHint(4, NodeId("b"), "b:1"), LeaderHint(5, None, None), LeaderHint(5, NodeId("a"), "a:1")]
)
async def test_stale_hint_or_hint_naming_this_node_is_ignored(hint: LeaderHint) -> None:
    here = Here()
    here.leadership.learn(Leader(Term(5), None, None))
    here.gossip.leader_hint = hint
    for _ in range(5):
        here._follow_gossip()
    assert here.leadership.leader.node is None


async def test_leader_address_follows_its_gossip_record() -> None:
    here = Here()
    here.role("follower", 2, B)
    assert here.leadership.leader.address == "b:1"
    here.gossip.records["b"].address = "b:2"
    here._on_member_updated(here.gossip.records["b"], None)
    assert here.leadership.leader.address == "b:2"


# -- operator commands and the autopilot -------------------------------------------------------------------------------


async def test_add_voter_retries_after_concurrent_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another change is still uncommitted, and then an earlier autopilot decision removes the learner."""
    here = Here()
    here.driver.refusals = [ConfigRefused("another change of voters is not committed yet")]
    once = [D]

    def meddle(config: Config) -> None:
        if once and D in config.learners:
            once.pop()
            here.driver.view.config = Config(config.voters)

    here.driver.on_config = meddle
    monkeypatch.setattr(asyncio, "sleep", _no_sleep(asyncio.sleep))
    await here.add_voter("d")
    assert here.driver.view.config == Config((A, B, C, D))
    assert here.wishes == [("d", True)]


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
    here = Here()
    here.driver.refusals = [error] if error else []
    with pytest.raises(Refused) as refused:
        await here.add_voter(node)
    assert refused.value.status == status
    assert here.driver.configs == []


async def test_a_voter_that_is_dead_is_not_added() -> None:
    here = Here()
    here.gossip.records["d"].state = State.DEAD
    with pytest.raises(Refused) as refused:
        await here.add_voter("d")
    assert refused.value.status == 409


async def test_voter_is_notified_before_removal_so_that_it_is_not_added_again() -> None:
    here = Here()
    here.driver.on_config = lambda config: here.wishes.append(("committed", C in config.voters))
    await here.remove_voter("c")
    assert here.wishes == [("c", False), ("committed", False)]
    assert here.driver.view.config == Config((A, B))


@pytest.mark.parametrize(("voters", "node", "status"), [("a b c", "d", 404), ("a", "a", 409)])
async def test_non_voter_and_sole_voter_cannot_be_removed(voters: str, node: str, status: int) -> None:
    here = Here(voters=voters)
    with pytest.raises(Refused) as refused:
        await here.remove_voter(node)
    assert refused.value.status == status


async def test_idle_wan_learners_are_promoted() -> None:
    """In an idle cluster, a round of replication lasts from one heartbeat to the next."""
    here = Here("a", "b c", "abc", profile="wan")
    for name in "bc":
        here.heard(name).round_seconds = WAN.resting_heartbeat + 0.01
    await here._voter_admin.run_autopilot()
    assert here.driver.view.config == Config((A, B, C))


async def test_a_broken_voter_is_removed_even_without_a_stabilization_wait() -> None:
    here = Here(members="abc", young_steady_seconds=0)
    here.heard("b").contact_age = 0.2
    here.heard("c").regressed = True
    await here._voter_admin.run_autopilot()
    assert here.driver.configs[0] == Config((A, B))


def founded(founders: str, members: str) -> Here:
    """Node a has just founded a cluster with `founders`, and gossip knows `members`."""
    here = Here("a", "", members, young_steady_seconds=3600)
    here._voter_admin.formation.begin(map(NodeId, founders))
    for name in members[1:]:
        here.heard(name)
    return here


@pytest.mark.parametrize("founders", ["abc", "a"], ids=["all name each other", "the others name a seed"])
async def test_nodes_started_together_become_voters_in_the_first_iteration(founders: str) -> None:
    here = founded(founders, "abc")
    await here._voter_admin.run_autopilot()
    assert here.driver.view.config == Config((A, B, C))


async def test_voters_are_chosen_from_all_founders_and_not_from_the_first_to_join() -> None:
    here = founded("abcd", "abc")
    assert here._voter_admin.next_change() is None
    here.gossip.records["d"] = FakeGossip._record("d")
    here.heard("d", wish=True)
    await here._voter_admin.run_autopilot()
    assert D in here.driver.view.config.voters


async def test_a_founder_that_has_flapped_must_be_stable_first() -> None:
    here = founded("ab", "ab")
    assert here._voter_admin.next_change() is not None
    suspect = SimpleNamespace(**{**vars(here.gossip.records["b"]), "state": State.SUSPECT})
    here._on_member_changed(suspect, here.gossip.records["b"])  # type: ignore[arg-type]
    assert here._voter_admin.next_change() is None


async def test_a_node_that_joins_an_established_cluster_must_be_stable_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(formation, "FORMING_SECONDS", 0.0)
    assert founded("a", "abc")._voter_admin.next_change() is None


def test_a_voter_counts_towards_fault_tolerance_once_it_has_stored_the_configuration() -> None:
    here = Here()
    here.driver.view.config_index = here.heard("b").match = 7
    late = here.heard("c")
    assert here._voter_admin.status()["fault_tolerance"]["failures"] == 0
    late.match = 7
    assert here._voter_admin.status()["fault_tolerance"]["failures"] == 1
    late.contact_age = voter_admin.SILENT_SECONDS
    assert here._voter_admin.status()["fault_tolerance"]["failures"] == 0


def test_founders_that_have_not_joined_yet_count_as_future_voters() -> None:
    assert founded("abc", "a")._voter_admin.status()["fault_tolerance"]["pending"]
    assert not founded("a", "a")._voter_admin.status()["fault_tolerance"]["pending"]


async def test_autopilot_pauses_while_an_operator_command_propagates() -> None:
    """Until its preference has been gossiped, a removed voter looks like any other candidate."""
    here = Here(members="abc")
    here._leads = True
    here.heard("b")
    here.heard("c", wish=False)  # the autopilot would remove this voter
    here._voter_admin._ordered_at = time.monotonic()
    await here._turn()
    assert here.driver.configs == []
    here._voter_admin._ordered_at -= voter_admin.OPERATOR_SECONDS
    await here._turn()
    assert here.driver.configs == [Config((A, B))]


@pytest.mark.parametrize("trouble", [MembershipError("gossip stops"), OSError(28, "No space left on device")])
async def test_failed_iteration_does_not_stop_the_autopilot(
    trouble: Exception, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    here = Here()
    here.gossip.trouble = trouble
    turns = 0
    sleep = asyncio.sleep

    async def tick(seconds: float) -> None:
        nonlocal turns
        turns += 1
        await sleep(0)

    monkeypatch.setattr(asyncio, "sleep", tick)
    keeping = asyncio.create_task(here._run_turns())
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
    here, now = Here(), 1_000.0
    here.address = None
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now))
    refusal = JoinRefused("conflict", "a living process already has the node id a", "stop it", "b:1")
    here._on_join_refused(refusal)
    here._on_joined(Joined(here.cluster, NodeId("c"), "c:1"))
    now += 60
    here._on_join_refused(refusal)
    assert here.refusals == []
    now += OWN_CONFLICT_SECONDS + 1
    here._on_join_refused(refusal)
    assert len(here.refusals) == 1, "repeated rejections mean that another process has the name"


async def test_state_history_of_a_forgotten_member_is_dropped() -> None:
    here = Here(members="abcd")
    here._leads = True
    here._voter_admin.next_change()
    assert set(here._durations._histories) == {A, B, C, D}
    del here.gossip.records["d"]
    here._voter_admin.next_change()
    assert set(here._durations._histories) == {A, B, C}


@pytest.mark.parametrize(("reads", "votes"), [(1, False), (2, True), (3, True)])
async def test_older_build_that_cannot_read_the_journal_gets_no_vote(
    reads: int, votes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    here = Here(voters="a", members="abc")
    here._leads = True
    monkeypatch.setattr(here._durations, "seconds", lambda member: (3600.0, 0.0))
    here.gossip.records["a"].meta = {"entries": 2}
    for name in "bc":
        here.gossip.records[name].meta = {"entries": reads}
    assert (here._voter_admin.next_change() is not None) == votes


async def test_undialable_leader_hands_over_when_a_follower_is_ready() -> None:
    here = Here()
    here._leads, here.address = True, None
    await here._turn()
    assert here.driver.transfers == []  # no follower is ready
    here.heard("b", ready=False)
    here.heard("c")
    giving = asyncio.create_task(here._turn())
    while not here.driver.transfers:
        await asyncio.sleep(0)
    here.leadership.learn(Leader(Term(2), NodeId("c"), "c:1"))
    await giving
    assert here.driver.transfers == [C]


async def test_dialable_leader_does_not_hand_over() -> None:
    here = Here()
    here._leads = True
    here.heard("c")
    assert not await here._hand_over_if_hidden()


async def test_transfer_timeout_raises_outcome_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(voter_admin, "TRANSFER_SECONDS", 0.01)
    here = Here()
    here.heard("b")
    with pytest.raises(OutcomeUnknown, match="has not taken over"):
        await here.transfer("b")
    with pytest.raises(Refused, match="is not a voter"):
        await here.transfer("d")
    assert await here.transfer("a") == {"leader": "a", "term": 1}


async def test_only_a_voter_can_start_an_election() -> None:
    here = Here()
    assert await here.start_election() == {"standing": "a"}
    assert here.driver.stood == 1
    stranger = Here(voters="b c d")
    with pytest.raises(Refused) as refused:
        await stranger.start_election()
    assert (refused.value.status, stranger.driver.stood) == (409, 0)


async def test_losing_a_majority_of_voter_disks_raises_an_alert_with_a_remedy() -> None:
    here = Here()
    here.gossip.records["b"].disk = DiskId("new")
    await here._turn()
    assert here.alerts == [], "two of three can still elect a leader"
    here.gossip.records["c"].disk = DiskId("new")
    await here._turn()
    await here._turn()
    ((name, told),) = here.alerts
    assert name == "votes_lost"
    assert "b, c of 3 voters" in told
    assert "p2pctl recover" in told
    here.leadership.learn(Leader(Term(3), NodeId("b"), "b:1"))
    await here._turn()
    assert here.alerts[1:] == [("votes_lost", "")]


async def test_diverged_alert_is_active_while_a_queue_differs_from_the_leaders() -> None:
    here = Here()
    here.role("leader", 2, A, established=True)
    await here.settled()
    b, c = here.heard("b"), here.heard("c")
    here.heard("d").agrees = False  # not in the configuration
    await here._turn()
    assert here.alerts == []
    b.agrees, c.agrees = False, True
    await here._turn()
    await here._turn()
    told = "the queue of b differs from that of a, c, though the journals are equal: b went wrong"
    assert here.alerts == [("diverged", told)]
    b.agrees = None  # the voter has replaced its copy
    await here._turn()
    assert here.alerts[1:] == [("diverged", "")]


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


def test_least_level_is_the_minimum_over_copies_and_defaults_to_one() -> None:
    here = Here(voters="a b", learners="c")
    assert here.least_level(3) == 1
    here.gossip.records["b"].meta, here.gossip.records["c"].meta = {"entries": 4}, {"entries": 2}
    assert here.least_level(3) == 2  # d has no copy, so its level does not count
    here.gossip.records["c"].meta = {"entries": 4}
    assert here.least_level(3) == 3
    del here.gossip.records["c"]
    assert here.least_level(3) == 1


async def test_a_voter_that_is_unknown_after_a_restart_counts_with_its_last_level(tmp_path: Path) -> None:
    before, after = Here(voters="a b"), Here(voters="a b", members="a")
    before._voter_admin._levels = VoterLevels(tmp_path / "levels.json")
    before.gossip.records["b"].meta = {"entries": 2}
    await before._voter_admin.note_levels()
    after._voter_admin._levels = VoterLevels(tmp_path / "levels.json")
    assert after.least_level(3) == 2


async def test_leader_notifies_live_nodes_that_hold_a_copy_after_removal() -> None:
    here = Here(voters="a b")
    here.gossip.records["b"].meta = {"copy": True}
    here.gossip.records["c"].meta = {"copy": True}
    here.gossip.records["d"].meta = {}
    await here._turn()
    assert here.driver.farewells == []  # not the leader yet
    here.role("leader", 2, A, established=True)
    await here.settled()
    await here._turn()
    assert here.driver.farewells == [v("c")]
    here.gossip.records["c"].state = State.DEAD
    await here._turn()
    assert here.driver.farewells == [v("c")]


async def test_leaving_node_cannot_become_leader_or_voter() -> None:
    here = Here()
    for name in "bd":
        here.gossip.records[name].meta = {"leaving": True}
    with pytest.raises(Refused, match="b is leaving"):
        await here.transfer("b")
    with pytest.raises(Refused, match="d is leaving"):
        await here._voter_admin.add(here.gossip.records["d"])


def test_vote_is_needed_until_the_removal_is_committed() -> None:
    here = Here("a", "", "a")
    view, leaving = here.driver.view, {"leaving": True, "entries": KEEPING}
    here.gossip.records["a"].meta = leaving
    assert "no leader" in here.vote_needed().reason
    here.leadership.learn(Leader(Term(1), NodeId("a"), "a:1"))
    assert "no other node can take over" in here.vote_needed().reason
    here.gossip.records["b"] = FakeGossip._record("b")
    here.leadership.learn(Leader(Term(2), NodeId("b"), "b:1"))
    assert "older release" in here.vote_needed().reason and here.vote_needed().blocked
    view.config, view.config_index, view.leader = Config((B,)), 1, B
    assert "not committed" in here.vote_needed().reason
    view.commit_index = 1
    assert here.vote_needed() == ("", False)


async def test_standby_of_an_older_release_is_dropped() -> None:
    here = Here(learners="d")
    for name in "abc":
        here.gossip.records[name].meta = {"entries": KEEPING}
    await here._voter_admin.run_autopilot()
    assert here.driver.view.config == Config((A, B, C))


async def test_removing_a_dead_voter_that_was_already_replaced_succeeds() -> None:
    here = Here()
    vars(here.gossip.records["d"]).update(state=State.DEAD, boot="1", meta={"copy": True})
    await here._voter_admin.remove("d")
    assert (here.given_up, here.driver.configs) == ({("d", "1")}, [])


def test_address_book_lists_living_members_before_replaced_ones(tmp_path: Path) -> None:
    book = AddressBook(tmp_path / "members.json")
    for name in "abc":
        book.note({NodeId(name): f"{name}:1"})
    assert list(AddressBook(tmp_path / "members.json").addresses) == ["c", "b", "a"]
