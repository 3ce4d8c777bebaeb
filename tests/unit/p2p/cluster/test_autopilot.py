"""The autopilot's choice of voters: individual rules, then histories in which members fail, join and return."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from config.settings import ClusterSettings
from p2p.cluster.autopilot import VoterChange, decide
from p2p.cluster.autopilot_facts import AutopilotPolicy, Follower, GossipedMember
from p2p.cluster.voter_admin import policy_of
from p2p.raft.effects import Config
from p2p.raft.quorum import majority
from p2p.system.ids import NodeId, VoterId, node_of, voter_id

POLICY = AutopilotPolicy()
LONG = 10_000.0


def v(name: str) -> VoterId:
    """``a`` is node a on its first disk, ``a2`` on its second."""
    return voter_id(NodeId(name[0]), name)  # type: ignore[arg-type]


def vs(names: str) -> tuple[VoterId, ...]:
    return tuple(v(name) for name in names.split())


def alive(name: str, seconds: float = LONG, **more: object) -> GossipedMember:
    told = {"dialable": True, "wish": None, "priority": 0, "site": ""} | more
    return GossipedMember(v(name), seconds, 0.0, **told)  # type: ignore[arg-type]


def dead(name: str, seconds: float = LONG, **more: object) -> GossipedMember:
    return alive(name, **more)._replace(alive_for=0.0, dead_for=seconds)


def well(name: str, **more: object) -> Follower:
    return Follower(v(name), 0, 0.05, 0.01, False)._replace(**more)  # type: ignore[arg-type]


def silent(name: str, seconds: float = LONG, **more: object) -> Follower:
    return well(name, contact_age=seconds, **more)


def decided(
    voters: str,
    learners: str,
    members: list[GossipedMember],
    followers: list[Follower],
    policy: AutopilotPolicy = POLICY,
) -> tuple[str, str] | None:
    """Returns the disk names of the (voters, learners) that leader `a` decides on, or None for no change."""
    change = decide(v("a"), Config(vs(voters), vs(learners)), [alive("a"), *members], followers, policy)
    if change is None:
        return None
    name = [" ".join(voter.partition("@")[2] for voter in part) for part in change.config]
    return name[0], name[1]


TABLE = [
    pytest.param("a", "", [], [], None, id="alone"),
    pytest.param("a", "", [alive("b", 4.9)], [], None, id="not steady yet"),
    pytest.param("a", "", [alive("b", 5.0)], [], ("a", "b"), id="young: steady after five seconds"),
    pytest.param(
        "a b c",
        "",
        [alive("b"), alive("c"), alive("d")],
        [well("b"), well("c")],
        ("a b c", "d"),
        id="a spare node becomes the standby",
    ),
    pytest.param("a", "b", [alive("b")], [well("b")], None, id="two machines: one voter and a learner"),
    pytest.param(
        "a", "b", [alive("b"), alive("c")], [well("b")], ("a", "b c"), id="a third is brought up to date first"
    ),
    pytest.param(
        "a", "b c", [alive("b"), alive("c")], [well("b"), well("c", gap=65)], None, id="the next is not ready"
    ),
    pytest.param(
        "a", "b c", [alive("b"), alive("c")], [well("b"), well("c", round_seconds=0.6)], None, id="the next is too slow"
    ),
    pytest.param(
        "a", "b c", [alive("b"), alive("c")], [well("b"), well("c")], ("a b", "c"), id="two learners are ready"
    ),
    pytest.param("a b", "c", [alive("b"), alive("c")], [well("b"), well("c")], ("a b c", ""), id="to an odd number"),
    pytest.param(
        "a b c",
        "d e",
        [alive(name) for name in "bcde"],
        [well(name) for name in "bcde"],
        ("a b c", "d"),
        id="one standby is enough",
    ),
    pytest.param("a", "b", [alive("b", wish=True)], [well("b")], ("a b", ""), id="an even number that was asked for"),
    pytest.param("a", "b", [dead("b")], [silent("b")], ("a", ""), id="a learner died"),
    pytest.param("a", "b", [dead("b")], [well("b")], None, id="a learner that only gossip misses"),
    pytest.param("a", "b", [], [silent("b")], ("a", ""), id="a learner unknown to gossip"),
    pytest.param("a", "b", [alive("b", wish=False)], [well("b")], ("a", ""), id="a learner told never to vote"),
    pytest.param("a", "b", [alive("b2")], [silent("b")], ("a", ""), id="a learner on another disk"),
    pytest.param(
        "a",
        "b c",
        [alive("b"), alive("c")],
        [well("b", regressed=True), well("c")],
        ("a", "c"),
        id="a learner lost entries",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), dead("c", 14), alive("d")],
        [well("b"), silent("c"), well("d")],
        None,
        id="dead, not for long",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), dead("c"), alive("d")],
        [well("b"), silent("c", 14), well("d")],
        None,
        id="recent contact",
    ),
    pytest.param(
        "a b c", "", [alive("b"), dead("c")], [well("b"), silent("c")], None, id="dead, without a replacement"
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), dead("c"), alive("d")],
        [well("b"), silent("c"), well("d")],
        ("a b", "d"),
        id="dead for long",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), dead("c"), alive("d")],
        [well("b"), silent("c"), well("d", gap=65)],
        None,
        id="the replacement catches up first",
    ),
    pytest.param(
        "a b c d",
        "",
        [alive("b"), alive("c"), dead("d")],
        [well("b"), well("c"), silent("d")],
        ("a b c", ""),
        id="one dead of four needs no replacement",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), alive("d")],
        [well("b"), silent("c"), well("d")],
        ("a b", "d"),
        id="long dead and forgotten",
    ),
    pytest.param(
        "a b c", "d", [alive("b"), dead("c"), alive("d", 9)], [well("b"), silent("c"), well("d")], None, id="not steady"
    ),
    pytest.param(
        "a b c",
        "d",
        [dead("b"), dead("c"), alive("d")],
        [silent("b"), silent("c"), well("d")],
        None,
        id="no majority to spare",
    ),
    pytest.param("a b c", "", [alive("b"), alive("c2")], [well("b"), silent("c")], ("a b", ""), id="an emptied disk"),
    pytest.param(
        "a b c", "", [alive("b"), dead("c2")], [well("b"), silent("c")], None, id="an emptied disk, not there"
    ),
    pytest.param(
        "a b c", "", [alive("b"), alive("c")], [well("b"), well("c", regressed=True)], ("a b", ""), id="lost entries"
    ),
    pytest.param(
        "a b c", "", [alive("b"), alive("c", wish=False)], [well("b"), well("c")], ("a b", ""), id="told never to vote"
    ),
    pytest.param(
        "a b", "", [alive("b"), alive("c", dialable=False)], [well("b")], None, id="undialable, vote not requested"
    ),
    pytest.param(
        "a b",
        "",
        [alive("b"), alive("c", dialable=False, wish=True)],
        [well("b")],
        ("a b", "c"),
        id="undialable, vote requested",
    ),
    pytest.param(
        "a b",
        "",
        [alive("b", dialable=False), alive("c", dialable=False, wish=True)],
        [well("b")],
        None,
        id="two that cannot dial each other",
    ),
    pytest.param(
        "a",
        "",
        [alive("b", priority=1), alive("c", wish=True), alive("d", site="z")],
        [],
        ("a", "c"),
        id="requested votes first",
    ),
    pytest.param("a", "", [alive("b", priority=1), alive("d", site="z")], [], ("a", "d"), id="then another site"),
    pytest.param("a", "", [alive("b", priority=1), alive("c", 2 * LONG)], [], ("a", "b"), id="then priority"),
    pytest.param("a", "", [alive("b"), alive("c", 2 * LONG)], [], ("a", "c"), id="then the steadiest"),
    pytest.param("a", "", [alive("b", wish=False)], [], None, id="no willing candidate"),
    pytest.param("a", "", [alive("b", priority=1, spot=True), alive("c")], [], ("a", "c"), id="long-lived before spot"),
    pytest.param(
        "a", "", [alive("b", started_ms=9), alive("c", started_ms=1)], [], ("a", "c"), id="the oldest process"
    ),
    pytest.param("a", "", [alive("b", leaving_for=0.0, wish=True)], [], None, id="a leaving node gets no vote"),
    pytest.param(
        "a b c",
        "",
        [alive("b"), alive("c", leaving_for=0.0), alive("d", 0.1)],
        [well("b"), well("c")],
        ("a b c", "d"),
        id="a successor need not be steady",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), alive("c", leaving_for=0.0), alive("d", 0.1)],
        [well(n) for n in "bcd"],
        ("a b c d", ""),
        id="the successor votes first",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), alive("c", leaving_for=9.0), alive("d")],
        [well("b"), well("c"), well("d", gap=65)],
        None,
        id="a leaving voter waits for its successor",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), alive("c", leaving_for=10.0), alive("d")],
        [well("b"), well("c"), well("d", gap=65)],
        ("a b", "c d"),
        id="but not for long",
    ),
    pytest.param(
        "a b c",
        "",
        [alive("b"), alive("c", leaving_for=0.0)],
        [silent("b", 1), well("c")],
        None,
        id="a leaving voter stays while another may just have died",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), dead("c", 44, stopped=True), alive("d")],
        [well("b"), silent("c"), well("d")],
        None,
        id="a stopped voter may be restarting",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), dead("c", 15, stopped=True, spot=True), alive("d")],
        [well("b"), silent("c"), well("d")],
        ("a b", "d"),
        id="a stopped spot voter is not",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive(n) for n in "bcde"],
        [well("b"), well("c"), silent("d")],
        ("a b c", "d e"),
        id="a standby that does not respond blocks nothing",
    ),
    pytest.param(
        "a b c",
        "d",
        [alive("b"), alive("c", spot=True, wish=True), alive("d")],
        [well(n) for n in "bcd"],
        None,
        id="a spot node that asked keeps its vote",
    ),
]


@pytest.mark.parametrize(("voters", "learners", "members", "followers", "expected"), TABLE)
def test_next_configuration_change(
    voters: str,
    learners: str,
    members: list[GossipedMember],
    followers: list[Follower],
    expected: tuple[str, str] | None,
) -> None:
    assert decided(voters, learners, members, followers) == expected


def test_voter_target_is_exceeded_only_on_request() -> None:
    asking = [alive(name, wish=True) for name in "bcde"]
    followers = [well("b"), well("c")]
    policy = AutopilotPolicy(standbys=0)
    assert decided("a b c", "", asking, followers, policy) is None  # four requests: four voters are no safer than three
    change = decide(v("a"), Config(vs("a b c")), [alive("a", wish=True), *asking], followers, policy)  # five requests
    assert change is not None
    assert len(change.config.learners) == 1


def test_leader_gives_up_its_vote_last_and_only_if_a_majority_remains() -> None:
    me, others = alive("a", wish=False), [alive("b"), alive("c")]

    def left(followers: list[Follower]) -> VoterChange | None:
        return decide(v("a"), Config(vs("a b c")), [me, *others], followers, POLICY)

    change = left([well("b"), well("c")])
    assert change is not None
    assert change.config.voters == vs("b c")
    assert left([well("b"), silent("c")]) is None
    broken = left([well("b"), well("c", regressed=True)])
    assert broken is not None
    assert broken.config.voters == vs("a b")


def test_sole_voter_keeps_its_vote_despite_its_preference() -> None:
    assert decide(v("a"), Config(vs("a")), [alive("a", wish=False)], [], POLICY) is None


def test_leaving_leader_hands_over_before_anything_else() -> None:
    members = [alive("a", leaving_for=0.0), alive("b", leaving_for=0.0, priority=9), alive("c"), alive("d")]
    config = Config(vs("a b c"), vs("d"))
    change = decide(v("a"), config, members, [well(name) for name in "bcd"], POLICY)
    assert change is not None
    assert (change.config, change.hand_over) == (config, v("c"))


def test_leaving_leader_prefers_a_successor_that_is_not_impaired() -> None:
    members = [alive("a", leaving_for=0.0), alive("b", priority=9), alive("c")]
    change = decide(v("a"), Config(vs("a b c")), members, [well("b", is_impaired=True), well("c")], POLICY)
    assert change is not None and change.hand_over == v("c")


def test_explicit_replacement_delay_also_applies_after_a_clean_stop() -> None:
    policy = policy_of(ClusterSettings(replace_dead_after_seconds=600))
    assert policy.absence_allowed(dead("c")) == policy.absence_allowed(dead("c", stopped=True)) == 600
    assert policy_of(ClusterSettings()) == POLICY


# -- the network -----------------------------------------------------------------------------------------------------

NEAR = {"round_trip_seconds": 0.001}
FAR = {"round_trip_seconds": 0.2}
SLOW = {"rate": 1e6}


@pytest.mark.parametrize(
    ("older", "newer", "chosen"),
    [
        pytest.param(FAR, NEAR, "c", id="near before far"),
        pytest.param(NEAR | SLOW, FAR, "c", id="far before slow"),
        pytest.param(FAR, {"round_trip_seconds": 0.12}, "b", id="a small difference"),
        pytest.param({}, NEAR, "b", id="unknown is not far"),
        pytest.param(FAR | SLOW, NEAR | {"spot": True}, "b", id="long-lived first"),
        pytest.param(FAR | SLOW | {"site": "z"}, NEAR, "b", id="another site first"),
        pytest.param(FAR | SLOW | {"priority": 1}, NEAR, "b", id="priority first"),
    ],
)
def test_network_orders_otherwise_equal_candidates(older, newer, chosen) -> None:
    members = [alive("b", started_ms=1, **older), alive("c", started_ms=2, **newer)]
    assert decided("a", "", members, []) == ("a", chosen)


def test_near_node_displaces_no_voter_or_standby() -> None:
    members = [*(alive(name, **FAR, **SLOW) for name in "bcd"), alive("e", **NEAR)]
    assert decided("a b c", "d", members, [well(name) for name in "bcd"]) is None


def test_far_learner_has_longer_to_catch_up() -> None:
    followers = [well("b"), well("c", round_seconds=0.8, contact_age=0.7)]
    assert decided("a b", "c", [alive("b"), alive("c", **FAR)], followers) == ("a b c", "")
    assert decided("a b", "c", [alive("b"), alive("c", **NEAR)], followers) is None


# -- histories -------------------------------------------------------------------------------------------------------


@dataclass
class Machine:
    """A machine. Disk ids grow, so a disk that was emptied is a new voter id."""

    name: str
    up: bool = True
    disk: int = 1
    since: float = 0.0  # time of the last start or failure
    joined: float = 0.0

    @property
    def voter(self) -> VoterId:
        return voter_id(NodeId(self.name), str(self.disk))  # type: ignore[arg-type]


@dataclass
class World:
    """Runs `decide` once a second, as the leader does, and checks and applies each change."""

    machines: dict[str, Machine]
    target: int
    now: float = 1_000.0
    config: Config = field(default_factory=Config)
    last_up: dict[VoterId, float] = field(default_factory=dict)
    changes: int = 0

    def living(self, voters: tuple[VoterId, ...]) -> int:
        here = {machine.voter for machine in self.machines.values() if machine.up}
        return sum(voter in here for voter in voters)

    def leader(self) -> VoterId | None:
        """Returns any live voter, or None without a quorum."""
        if self.living(self.config.voters) < majority(len(self.config.voters)):
            return None
        here = {machine.voter for machine in self.machines.values() if machine.up}
        return next(voter for voter in self.config.voters if voter in here)

    def second(self) -> VoterChange | None:
        self.now += 1
        for machine in self.machines.values():
            if machine.up:
                self.last_up[machine.voter] = self.now
        leader = self.leader()
        if leader is None:
            return None
        members = [
            GossipedMember(
                machine.voter,
                self.now - machine.since if machine.up else 0.0,
                0.0 if machine.up else self.now - machine.since,
                True,
                None,
                0,
                "",
            )
            for machine in self.machines.values()
        ]
        followers = [
            Follower(voter, 0, self.now - self.last_up.get(voter, 0.0), 0.01, False)
            for voter in self.config.everyone
            if voter != leader
        ]
        change = decide(leader, self.config, members, followers, AutopilotPolicy(target=self.target))
        if change is not None:
            self.check(change.config)
            self.config = change.config
            self.changes += 1
        return change

    def check(self, new: Config) -> None:
        old = self.config
        assert len(set(old.voters) ^ set(new.voters)) <= 1, "one voter at a time"
        assert new.voters, "a cluster has a voter"
        assert not set(new.voters) & set(new.learners)
        assert set(new.voters) <= set(old.everyone), "a voter was a learner first"
        assert self.living(new.voters) >= majority(len(new.voters)), f"{old} to {new} costs the majority"
        spare_before = self.living(old.voters) - majority(len(old.voters))
        spare = self.living(new.voters) - majority(len(new.voters))
        gone = set(old.voters) - set(new.voters)
        here = {machine.voter for machine in self.machines.values() if machine.up}
        assert not gone & here, "a healthy voter must not be removed"
        # Only adding a voter may reduce fault tolerance, by passing through an even count.
        assert spare >= spare_before or len(new.voters) == len(old.voters) + 1

    def settle(self) -> None:
        """Runs until there has been no change for longer than the replacement delay."""
        quiet = 0
        for _ in range(20_000):
            quiet = quiet + 1 if self.second() is None else 0
            if quiet > 90:
                return
        raise AssertionError(f"it never stops changing: {self.config}")


NAMES = "abcdefg"
ACTS = st.lists(
    st.tuples(st.sampled_from(NAMES), st.sampled_from(["down", "up", "wipe"]), st.sampled_from([1, 7, 20, 70])),
    max_size=12,
)


@given(machines=st.integers(1, 7), target=st.sampled_from([1, 3, 5]), acts=ACTS)
def test_voters_keep_a_live_majority_and_converge(machines: int, target: int, acts: list[tuple[str, str, int]]) -> None:
    """Machines fail, return or are wiped in any way that preserves quorum. No change loses the majority, and once all
    machines are up the cluster settles on the right number of live voters."""
    world = World({name: Machine(name, since=990.0) for name in NAMES[:machines]}, target)
    world.config = Config((world.machines["a"].voter,))
    world.settle()
    for name, act, seconds in acts:
        machine = world.machines.get(name)
        if machine is None:
            continue
        others = tuple(voter for voter in world.config.voters if voter != machine.voter)
        costs = machine.voter in world.config.voters and world.living(others) < majority(len(world.config.voters))
        if act == "up" and not machine.up:
            machine.up, machine.since = True, world.now
        elif act == "down" and machine.up and not costs:
            machine.up, machine.since = False, world.now
        elif act == "wipe" and machine.up and not costs:
            machine.disk, machine.since = machine.disk + 1, world.now
        for _ in range(seconds):
            world.second()
        assert world.leader() is not None
    for machine in world.machines.values():
        if not machine.up:
            machine.up, machine.since = True, world.now
    world.settle()
    here = {machine.voter for machine in world.machines.values()}
    assert set(world.config.everyone) <= here, "old voter ids must be removed"
    wanted = min(target, machines)
    wanted -= wanted % 2 == 0 and wanted != target
    assert len(world.config.voters) >= wanted
    # Healthy voters are never removed, so an existing surplus or even count may remain.
    assert len(world.config.voters) <= max(target, machines)


@pytest.mark.parametrize(("machines", "voters", "learners"), [(1, 1, 0), (2, 1, 1), (3, 3, 0), (4, 3, 1), (7, 3, 1)])
def test_nodes_started_together_choose_voters_within_twenty_seconds(machines: int, voters: int, learners: int) -> None:
    world = World({name: Machine(name, since=1_000.0) for name in NAMES[:machines]}, 3)
    world.config = Config((world.machines["a"].voter,))
    for _ in range(20):
        world.second()
    assert (len(world.config.voters), len(world.config.learners)) == (voters, learners)
    world.settle()
    assert (len(world.config.voters), len(world.config.learners)) == (voters, learners)


def test_a_voter_that_died_is_replaced_after_fifteen_seconds_and_not_before() -> None:
    world = World({name: Machine(name, since=900.0) for name in "abcd"}, 3)
    world.config = Config((world.machines["a"].voter,))
    world.settle()
    died = next(voter for voter in world.config.voters if node_of(voter) != "a")
    machine = world.machines[node_of(died)]
    machine.up, machine.since = False, world.now
    for _ in range(14):
        assert world.second() is None
    for _ in range(3):
        world.second()
    assert died not in world.config.everyone
    assert len(world.config.voters) == 3


def test_even_number_of_voters_is_completed_as_a_move_only_if_no_operator_can_have_made_it() -> None:
    members = [alive("a"), alive("b"), alive("c", site="y", wish=True), alive("d", site="z")]
    followers = [well(name) for name in "bcd"]
    promotion = decide(v("a"), Config(vs("a b c"), vs("d")), members, followers, POLICY)
    assert promotion.config == Config(vs("a b c d"), ())
    assert decide(v("a"), promotion.config, members, followers, POLICY) is None
    assert decide(v("a"), promotion.config, members, followers, POLICY, promotion).config.voters == vs("a c d")
