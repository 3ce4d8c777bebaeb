"""How blank nodes form a cluster: individual decisions, then the real exchange in `p2p.cluster.bootstrapper`.

The exchange runs over a network with delays, loss and cut links, among nodes that start in any order and crash at any
time. As long as each node keeps its --peers and its disk, two properties hold:

- Safety: the member sets that two founders agreed on are disjoint. If all nodes have the same addresses, at most one
  cluster is founded, despite loss, delays, one-way cuts and crashes.
- Liveness: once all nodes are up and connected, every group of nodes that list only each other founds one cluster. A
  node whose addresses lead to exactly one such group joins it.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.cluster import bootstrap, bootstrapper
from p2p.cluster.bootstrap import MAX_CLOSURE, BootstrapHello, JoinCluster, RefuseToForm, WaitForPeers, confirms, decide
from p2p.cluster.bootstrapper import Bootstrapper
from p2p.cluster.cluster import PROTOCOL
from p2p.cluster.peer_client import PeerUnreachable
from p2p.raft.effects import Config
from p2p.system.ids import ClusterId, DiskId, NodeId
from tests.support.patience import HUNG


def hello(name: str, addresses: str = "", *, cluster: str = "", disk: str = "", **more: Any) -> BootstrapHello:
    """Returns the hello of node `name`. Node names serve as addresses."""
    told: dict[str, Any] = {"priority": 0, "version": "1", "protocol": 1, "time_ms": 0} | more
    return BootstrapHello(
        node=NodeId(name),
        disk=DiskId(disk or name),
        cluster=ClusterId(cluster),
        addresses=tuple(addresses.split()),
        **told,
    )


def kind(decision: bootstrap.Decision) -> str:
    return type(decision).__name__


DECISIONS = [
    pytest.param(hello("a", "a"), {"a": hello("a", "a")}, "FoundCluster", id="only itself was named"),
    pytest.param(hello("a", "b"), {"b": "refused"}, "WaitForPeers", id="no peer responds"),
    pytest.param(hello("a", "b"), {}, "WaitForPeers", id="no peer was queried"),
    pytest.param(
        hello("a", "b"), {"b": hello("b", "a"), "a": hello("a", "b")}, "WaitForPeers", id="the other is higher"
    ),
    pytest.param(
        hello("b", "a"), {"a": hello("a", "b"), "b": hello("b", "a")}, "FoundCluster", id="this one is higher"
    ),
    pytest.param(
        hello("a", "a b", priority=1),
        {"b": hello("b", "a b"), "a": hello("a")},
        "FoundCluster",
        id="priority before name",
    ),
    pytest.param(
        hello("b", "a"), {"a": hello("a", "b c"), "b": hello("b")}, "WaitForPeers", id="a listed peer was not queried"
    ),
    pytest.param(
        hello("b", "a"),
        {"a": hello("a", "b c"), "b": hello("b"), "c": "gone"},
        "WaitForPeers",
        id="a listed peer is down",
    ),
    pytest.param(
        hello("a", "b c"), {"b": hello("b", cluster="C"), "c": "down"}, "JoinCluster", id="a cluster, others down"
    ),
    pytest.param(
        hello("a", "b c"),
        {"b": hello("b", cluster="C"), "c": hello("c", cluster="D")},
        "RefuseToForm",
        id="two clusters",
    ),
    pytest.param(hello("a", "x"), {"x": hello("a", disk="other")}, "RefuseToForm", id="another node of this name"),
    pytest.param(
        hello("a", "x"), {"x": hello("a", disk="other", cluster="C")}, "JoinCluster", id="this name was a member's once"
    ),
    pytest.param(hello("b", "a", dialable=False), {"a": hello("a", "a")}, "WaitForPeers", id="this node is undialable"),
    pytest.param(hello("a", "a", dialable=False), {"a": hello("a", "a")}, "WaitForPeers", id="alone and not dialled"),
    pytest.param(
        hello("a", "b a"), {"b": hello("b", "a", dialable=False), "a": hello("a")}, "FoundCluster", id="the other"
    ),
    pytest.param(
        hello("b", "a b"), {"a": hello("a"), "b": hello("b", votes=False)}, "FoundCluster", id="the higher never votes"
    ),
]


@pytest.mark.parametrize(("me", "asked", "expected"), DECISIONS)
def test_decision_of_a_blank_node(me: BootstrapHello, asked: dict[str, BootstrapHello | str], expected: str) -> None:
    assert kind(decide(me, asked)) == expected


def test_wait_reason_names_the_unreachable_peer_and_the_error() -> None:
    decision = decide(hello("a", "b c"), {"b": "no route to host", "c": "no route to host"})
    assert isinstance(decision, WaitForPeers)
    assert decision.why == "no peer belongs to a cluster yet, and b and 1 more cannot be reached (no route to host)"


def test_rejection_names_both_clusters() -> None:
    decision = decide(hello("a", "b c"), {"b": hello("b", cluster="C1"), "c": hello("c", cluster="C2")})
    assert isinstance(decision, RefuseToForm)
    assert "C1, C2" in decision.why


def test_node_joins_only_through_members() -> None:
    asked: dict[str, BootstrapHello | str] = {"b": hello("b", cluster="C"), "c": hello("c"), "d": "down"}
    assert decide(hello("a", "b c d"), asked) == JoinCluster(ClusterId("C"), ("b",))


def test_too_many_addresses_prevent_founding() -> None:
    many = " ".join(f"h{n}" for n in range(MAX_CLOSURE + 1))
    asked: dict[str, BootstrapHello | str] = {"b": hello("b", many)}
    assert isinstance(decide(hello("a", "b"), asked), RefuseToForm)
    assert "more than" in confirms(hello("b", many), {}, ((NodeId("b"), DiskId("b")),))
    assert isinstance(decide(hello("a", "b"), {"b": hello("b", cluster="C")}), JoinCluster)


A, B = (NodeId("a"), DiskId("a")), (NodeId("b"), DiskId("b"))


@pytest.mark.parametrize(
    ("me", "asked", "members", "words"),
    [
        pytest.param(hello("a", "b"), {"b": hello("b")}, (A, B), "", id="the same"),
        pytest.param(hello("a", "b", cluster="C"), {"b": hello("b")}, (A, B), "belongs to cluster C", id="a member"),
        pytest.param(hello("a", "b"), {"b": hello("b")}, (B,), "not among the nodes", id="left out"),
        pytest.param(hello("a"), {}, (A, B), "a sees a", id="sees fewer"),
        pytest.param(hello("a", "b c"), {"b": hello("b"), "c": "x"}, (A, B), "a cannot reach c", id="cannot reach one"),
        pytest.param(
            hello("a", "b"), {"b": hello("b", disk="new")}, (A, B), "a sees a, b", id="another disk of that name"
        ),
    ],
)
def test_conditions_for_confirming_a_founding(
    me: BootstrapHello, asked: dict[str, BootstrapHello | str], members: Any, words: str
) -> None:
    why = confirms(me, asked, members)
    assert (why == "") if not words else words in why


# -- the exchange ----------------------------------------------------------------------------------------------------


class Disk:
    """The state that survives a crash. Also serves as the Raft driver."""

    def __init__(self) -> None:
        self.cluster = ""
        self.founded = False

    def found(self, cluster: ClusterId, config: Config) -> Future[None]:
        self.cluster, self.founded = cluster, True
        return _done()

    def join(self, cluster: ClusterId) -> Future[None]:
        self.cluster = cluster
        return _done()


def _done() -> Future[None]:
    future: Future[None] = Future()
    future.set_result(None)
    return future


NOW_MS = 1_700_000_000_000


class Node:
    """A node reduced to its bootstrapper."""

    def __init__(self, net: Net, name: str, addresses: Iterable[str], disk: Disk) -> None:
        self.name, self.addresses = name, addresses
        self.cluster = ClusterId(disk.cluster)
        self.bootstrapper = Bootstrapper(
            self.describe,
            address=address(name),
            max_clock_skew_seconds=30.0,
            peers=Wire(net, name),  # type: ignore[arg-type]
            driver=lambda: disk,  # type: ignore[arg-type, return-value]
            on_member=self.belong,
            objection=net.objections.get(name, ""),
        )

    def describe(self) -> BootstrapHello:
        return BootstrapHello(
            node=NodeId(self.name),
            disk=DiskId(self.name),
            cluster=self.cluster,
            priority=0,
            addresses=tuple(map(address, self.addresses)),
            version="1",
            protocol=PROTOCOL,
            time_ms=NOW_MS,
        )

    def hello(self) -> dict[str, Any]:
        return self.describe().to_wire()

    def belong(self, cluster: ClusterId) -> None:
        self.cluster = cluster

    @property
    def waiting_for(self) -> str | None:
        return self.bootstrapper.waiting_for

    async def live(self) -> None:
        while not self.cluster:
            self.bootstrapper.waiting_for = (await self.bootstrapper.attempt()).why
            await asyncio.sleep(0)
        self.bootstrapper.waiting_for = None


def address(name: str) -> str:
    return f"{name}:1"


class Net:
    """A simulated network. Each message takes a random number of event loop iterations."""

    def __init__(self, lists: dict[str, list[str]], draw: random.Random) -> None:
        self.draw = draw
        self.lists = lists
        self.cut: set[tuple[str, str]] = set()  # (from, to)
        self.loss = 0.0
        self.objections: dict[str, str] = {}
        self.disks = {name: Disk() for name in lists}
        self.up: dict[str, Node] = {}
        self.tasks: dict[str, asyncio.Task[None]] = {}
        self.agreed: dict[str, frozenset[str]] = {}  # by founder

    def start(self, name: str) -> None:
        if name not in self.up:
            node = self.up[name] = Node(self, name, self.lists[name], self.disks[name])
            self.tasks[name] = asyncio.create_task(node.live())

    async def kill(self, name: str) -> None:
        if name in self.up:
            del self.up[name]
            task = self.tasks.pop(name)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def carry(self, source: str, to: str) -> Node:
        for _ in range(self.draw.randrange(4)):
            await asyncio.sleep(0)
        if to not in self.up or (source, to) in self.cut or self.draw.random() < self.loss:
            raise PeerUnreachable(address(to), "down", sent=False)
        return self.up[to]

    async def turns(self, n: int) -> None:
        for _ in range(n):
            await asyncio.sleep(0)

    async def until(self, what: Callable[[], bool], turns: int = 5_000) -> None:
        for _ in range(turns):
            if what():
                return
            await asyncio.sleep(0)
        waiting = {name: node.waiting_for for name, node in self.up.items()}
        raise AssertionError(f"the condition was never met: {waiting}")

    async def stop(self) -> None:
        for name in list(self.up):
            await self.kill(name)

    @property
    def founders(self) -> set[str]:
        return {name for name, disk in self.disks.items() if disk.founded}


class Wire:
    """The peer client of one node. A response may be lost after the request was handled."""

    def __init__(self, net: Net, name: str) -> None:
        self._net, self._name = net, name

    async def call(
        self, method: str, to: str, path: str, body: Any = None, *, seconds: float, headers: Any = None
    ) -> Any:
        name = to.partition(":")[0]
        there = await self._net.carry(self._name, name)
        if path == "/peer/hello":
            told: Any = there.hello()
        else:
            assert path == "/peer/genesis"
            self._net.agreed[self._name] = frozenset(node for node, _ in body["members"])
            told = {"why": await there.bootstrapper.confirms([(node, disk) for node, disk in body["members"]])}
        await self._net.carry(self._name, name)
        return told


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes agreements expire immediately, because these tests measure time in loop iterations."""
    monkeypatch.setattr(bootstrapper, "AGREED_SECONDS", 0.0)


@pytest.fixture(autouse=True)
def without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs a blocking call in the next loop iteration. On a busy machine, a thread can take any number of them."""

    async def in_next_iteration(function: Callable[..., Any], *arguments: Any) -> Any:
        await asyncio.sleep(0)
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", in_next_iteration)


def sinks(lists: dict[str, list[str]]) -> list[frozenset[str]]:
    """Returns the groups of nodes that list each other and no other node."""
    reach = {name: _closure(lists, name) for name in lists}
    groups = {frozenset(reach[name]) for name in lists if all(name in reach[other] for other in reach[name])}
    return [group for group in groups if all(reach[name] == group for name in group)]


def _closure(lists: dict[str, list[str]], name: str) -> set[str]:
    found, fresh = {name}, {name}
    while fresh:
        fresh = {other for peer in fresh for other in lists[peer]} - found
        found |= fresh
    return found


NAMES = "abcde"
SEEDS = st.integers(0, 1 << 32)
LISTS = st.integers(1, 5).flatmap(
    lambda n: st.fixed_dictionaries(
        {name: st.lists(st.sampled_from(NAMES[:n]), min_size=1, max_size=n, unique=True) for name in NAMES[:n]}
    )
)
FULL = st.integers(1, 5).map(lambda n: {name: list(NAMES[:n]) for name in NAMES[:n]})
PAIRS = st.sets(st.tuples(st.sampled_from(NAMES), st.sampled_from(NAMES)), max_size=6)
ACTS = st.lists(
    st.tuples(st.sampled_from(["start", "kill", "cut", "heal"]), st.sampled_from(NAMES), st.sampled_from(NAMES)),
    max_size=25,
)


async def disturbed(net: Net, acts: list[tuple[str, str, str]]) -> None:
    """Applies `acts` (start, kill, cut, heal) at random moments of the exchange."""
    for act, node, other in acts:
        if act == "start" and node in net.lists:
            net.start(node)
        elif act == "kill":
            await net.kill(node)
        elif act == "cut":
            net.cut.add((node, other))
        elif act == "heal":
            net.cut.discard((node, other))
        await net.turns(net.draw.randrange(30))


@given(lists=LISTS | FULL, seed=SEEDS, acts=ACTS, cuts=PAIRS, loss=st.sampled_from([0.0, 0.1, 0.4]))
async def test_nodes_that_list_each_other_never_found_two_clusters(
    lists: dict[str, list[str]], seed: int, acts: list[tuple[str, str, str]], cuts: set[tuple[str, str]], loss: float
) -> None:
    net = Net(lists, random.Random(seed))
    net.cut, net.loss = set(cuts), loss
    try:
        await disturbed(net, [("start", name, name) for name in lists] + acts)
        await net.turns(200)
    finally:
        await net.stop()
    groups = sinks(lists)
    for founder in net.founders:
        (group,) = (group for group in groups if founder in group)  # only a closed group can agree
        assert len(net.founders & group) == 1, f"{net.founders} each founded a cluster among {group}"
        assert net.agreed.get(founder, frozenset({founder})) == group


@given(lists=LISTS | FULL, seed=SEEDS, acts=ACTS)
async def test_connected_nodes_form_the_clusters_that_their_peer_lists_define(
    lists: dict[str, list[str]], seed: int, acts: list[tuple[str, str, str]]
) -> None:
    net = Net(lists, random.Random(seed))
    groups = sinks(lists)
    homes = {name: [group for group in groups if group & _closure(lists, name)] for name in lists}
    try:
        await disturbed(net, acts)
        net.cut.clear()
        for name in lists:
            net.start(name)
        settled = [name for name in lists if len(homes[name]) == 1]
        await net.until(lambda: all(net.disks[name].cluster for name in settled))
        for group in groups:
            members = {name for name in settled if homes[name] == [group]}
            assert len({net.disks[name].cluster for name in members}) == 1
            assert len(net.founders & group) == 1
        for name in set(lists) - set(settled):  # these reach two clusters, and report it unless they joined one first
            await net.until(
                lambda name=name: net.disks[name].cluster or "never merge" in str(net.up[name].waiting_for)  # type: ignore[misc]
            )
    finally:
        await net.stop()


async def test_founder_that_crashes_after_agreement_founds_on_restart() -> None:
    lists = {"a": ["a", "b"], "b": ["a", "b"]}
    net = Net(lists, random.Random(1))
    agreed = asyncio.Event()
    for name in lists:
        net.start(name)
    founder = net.up["b"]

    async def dies(founders: object) -> None:
        agreed.set()
        await asyncio.Event().wait()

    founder.bootstrapper._found = dies  # type: ignore[method-assign]
    async with asyncio.timeout(HUNG):
        await agreed.wait()
    await net.kill("b")
    await net.turns(100)
    assert net.founders == set()
    assert "b:1 cannot be reached" in str(net.up["a"].waiting_for)
    net.start("b")
    await net.until(lambda: net.disks["a"].cluster == net.disks["b"].cluster != "")
    assert net.founders == {"b"}
    await net.stop()


async def test_node_does_not_found_while_its_agreement_is_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bootstrapper, "AGREED_SECONDS", 3_600.0)
    net = Net({"a": ["a"], "b": ["a", "b"]}, random.Random(1))
    net.up["b"] = Node(net, "b", ["a", "b"], net.disks["b"])
    net.up["a"] = Node(net, "a", ["a", "b"], net.disks["a"])
    assert await net.up["a"].bootstrapper.confirms([("a", "a"), ("b", "b")]) == ""
    net.up["a"].addresses = ["a"]  # with no other peer listed, it could now found alone
    assert "another node is about to found" in (await net.up["a"].bootstrapper.attempt()).why
    assert net.founders == set()


async def test_founding_node_rejects_other_proposals() -> None:
    net = Net({"a": ["a", "b"], "b": ["a", "b"]}, random.Random(1))
    for name in "ab":
        net.up[name] = Node(net, name, net.lists[name], net.disks[name])
    net.up["b"].bootstrapper._founding = True
    assert "found a cluster itself" in await net.up["b"].bootstrapper.confirms([("a", "a"), ("b", "b")])


async def test_member_rejects_a_founding_without_querying_peers() -> None:
    net = Net({"a": ["a", "b"]}, random.Random(1))
    net.disks["a"].cluster = "C"
    node = Node(net, "a", ["a", "b"], net.disks["a"])
    node.bootstrapper._peers = None  # type: ignore[assignment]
    assert await node.bootstrapper.confirms([("a", "a")]) == "a belongs to cluster C"


async def test_a_node_behind_a_nat_need_not_dial_its_own_address() -> None:
    net = Net({"a": ["a", "b"], "b": ["a", "b"]}, random.Random(1))
    net.cut = {("a", "a"), ("b", "b")}
    for name in "ab":
        net.start(name)
    await net.until(lambda: net.disks["a"].cluster == net.disks["b"].cluster != "")
    await net.stop()


@pytest.mark.parametrize(
    ("told", "words"),
    [
        pytest.param(None, "not a node of this version", id="nothing"),
        pytest.param({"node": "b"}, "not a node of this version", id="too little"),
        pytest.param({"time_ms": "now"}, "not a node of this version", id="invalid time"),
        pytest.param({"addresses": [1]}, "not a node of this version", id="invalid address"),
        pytest.param({"addresses": None}, "not a node of this version", id="no addresses"),
        pytest.param({"protocol": PROTOCOL + 1}, "run the same version on both", id="another protocol"),
        pytest.param({"time_ms": NOW_MS - 31_000}, "31 s off", id="a clock that is wrong"),
    ],
)
async def test_invalid_hello_is_reported_with_a_clear_message(told: dict[str, Any] | None, words: str) -> None:
    net = Net({"a": ["b"], "b": ["a"]}, random.Random(1))
    for name in "ab":
        net.up[name] = Node(net, name, net.lists[name], net.disks[name])
    right = net.up["b"].hello()
    wrong = told if told is None or told == {"node": "b"} else right | told
    net.up["b"].hello = lambda: wrong  # type: ignore[method-assign, assignment, return-value]
    assert words in str(await net.up["a"].bootstrapper.ask("b:1"))
    why, code = await net.up["a"].bootstrapper.attempt()
    assert words in why and code == ("wrong_clock" if "s off" in words else "no_cluster")


@pytest.mark.parametrize("objectors", ["a", "c", "abc"])
async def test_no_cluster_is_founded_with_a_node_that_objects(objectors: str, monkeypatch: pytest.MonkeyPatch) -> None:
    net = Net({name: list("abc") for name in "abc"}, random.Random(0))
    net.objections = dict.fromkeys(objectors, "old data")
    monkeypatch.setattr(bootstrapper, "OBJECTING_SECONDS", 1e6)
    for name in "abc":
        net.start(name)
    await net.turns(1_000)
    assert not net.founders and {net.up[name].waiting_for for name in objectors} == {bootstrapper.OBJECTS}
    await net.stop()


async def test_node_that_objects_waits_for_an_unreachable_peer_and_joins_its_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    net = Net({"a": ["a"], "new": ["a"]}, random.Random(0))
    net.objections, net.cut = {"new": "old data"}, {("new", "a")}
    monkeypatch.setattr(bootstrapper, "OBJECTING_SECONDS", 0)
    net.start("a")
    net.start("new")
    await net.until(lambda: bool(net.founders) and "cannot be reached" in str(net.up["new"].waiting_for))
    net.cut.clear()
    await net.until(lambda: net.up["new"].cluster == net.up["a"].cluster)
    await net.stop()
