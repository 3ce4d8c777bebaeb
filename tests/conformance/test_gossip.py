"""Gossip over real loopback HTTP. tests/unit/p2p/cluster/membership checks the same guarantees in simulation."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace

import aiohttp
import msgpack
import pytest
from aiohttp import web

from p2p.cluster.membership.config import MembershipConfig
from p2p.cluster.membership.member import InvalidMeta, MalformedMessage, MembershipError, State
from p2p.cluster.membership.message import Refuse, decode
from p2p.cluster.transport.gossip import Gossip, GossipStopped
from p2p.cluster.transport.gossip_http import ExchangeFailed
from p2p.cluster.transport.gossip_join import JoinRefused, NotJoined
from p2p.system.ids import ClusterId, DiskId, NodeId
from tests.conformance.gossips import CURRENT, FAST, Cluster, Peer
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.support.servers.serving import Served

pytestmark = pytest.mark.system


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    made = Cluster()
    yield made
    await made.end()


async def five(cluster: Cluster, figures: MembershipConfig = FAST, n2: MembershipConfig = FAST) -> list[Peer]:
    """Start and join n1 to n4 (dialable) and n5 (outbound-only). `n2` is the configuration of node n2."""
    first = await cluster.start("n1", cluster="c1", token="secret", figures=figures)
    others = [
        await cluster.start(f"n{n}", token="secret", dialable=n < 5, figures=n2 if n == 2 else figures)
        for n in (2, 3, 4, 5)
    ]
    async with asyncio.timeout(HUNG):
        for peer in others:
            await peer.gossip.join([first.address])
    peers = [first, *others]
    await cluster.until(lambda: all(alive(peer) == {"n1", "n2", "n3", "n4", "n5"} for peer in peers))
    return peers


def alive(peer: Peer) -> set[str]:
    return {member.node for member in peer.gossip.members().values() if member.state is State.ALIVE}


async def test_five_nodes_discover_each_other_and_detect_a_killed_node(cluster: Cluster) -> None:
    peers = await five(cluster)
    assert {peer.gossip.cluster for peer in peers} == {"c1"}, "blank nodes adopt the cluster that they join"
    survivors = [peer for peer in peers if peer.name != "n3"]
    await cluster.peers["n3"].kill()
    await cluster.until(lambda: all(peer.state_of("n3") is State.DEAD for peer in survivors))
    # A delayed node may be suspected in the meantime, and refutes the suspicion.
    await cluster.until(lambda: all(alive(peer) == {"n1", "n2", "n4", "n5"} for peer in survivors))
    assert cluster.peers["n1"].gossip.gone_age(NodeId("n3")) is not None


async def test_outbound_only_node_is_never_dialled_and_its_death_is_detected(cluster: Cluster) -> None:
    peers = await five(cluster)
    outbound = cluster.peers["n5"]
    await cluster.until(lambda: len(cluster.peers["n1"].gossip.members()[NodeId("n5")].via) == 3)
    assert outbound.gossip.me.address is None and outbound.requests == 0
    await outbound.kill()
    await cluster.until(lambda: all(peer.state_of("n5") is State.DEAD for peer in peers if peer is not outbound))


async def test_stopped_node_is_marked_left_not_dead(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    # On a busy machine, neither a late node nor the leave message (which waits one probe interval) may time out.
    monkeypatch.setattr("p2p.cluster.transport.gossip.FAREWELL_SECONDS", HUNG)
    patient = replace(FAST, suspicion_mult=1_000.0)
    peers = await five(cluster, patient, n2=replace(patient, probe_interval_seconds=HUNG))
    await cluster.peers["n2"].stop()
    others = [peer for peer in peers if peer.name != "n2"]
    await cluster.until(lambda: all(peer.state_of("n2") is State.LEFT for peer in others))
    assert not any(what[0] == "change" and what[1].state is State.DEAD for peer in others for what in peer.seen)


async def test_a_restarted_node_is_one_member_with_a_new_boot_id(cluster: Cluster) -> None:
    peers = await five(cluster)
    await cluster.peers["n4"].kill()
    before = peers[0].gossip.members()[NodeId("n4")].boot
    again = await cluster.start("n4", token="secret", cluster="c1")
    await again.gossip.join([peers[0].address])
    others = peers[:3]
    await cluster.until(
        lambda: all(
            peer.state_of("n4") is State.ALIVE and peer.gossip.members()[NodeId("n4")].boot != before for peer in others
        )
    )


async def test_a_new_leader_is_known_everywhere(cluster: Cluster) -> None:
    """`bench.gossip` measures how long this takes."""
    peers = await five(cluster)
    peers[1].gossip.set_leader(7, NodeId("n2"), peers[1].address)
    await cluster.until(lambda: all(peer.gossip.leader_hint.leader == "n2" for peer in peers))
    peers[2].gossip.set_leader(6, NodeId("n3"), None)
    assert peers[2].gossip.leader_hint.leader == "n2", "an older term is ignored"


async def test_meta_and_capabilities_reach_all_nodes(cluster: Cluster) -> None:
    peers = await five(cluster)
    cluster.peers["n2"].description = {"cpus": 64}
    cluster.peers["n2"].gossip.set_meta(CURRENT | {"role": "worker", "caps": 1})
    cluster.peers["n5"].gossip.set_meta(CURRENT | {"caps": "a"})
    reader = cluster.peers["n3"]
    await cluster.until(lambda: len(reader.gossip._capabilities.known) == 2)
    assert reader.gossip.capabilities_of(NodeId("n2")) == {"cpus": 64}
    assert reader.gossip.capabilities_of(NodeId("n5")) == {"asked_for": "n5"}, "an anchor responds on its behalf"
    assert all(peer.gossip.members()[NodeId("n2")].meta["role"] == "worker" for peer in peers[:3])
    assert await reader.gossip._capabilities.fetch(NodeId("n2")) == {"cpus": 64}
    with pytest.raises(ExchangeFailed, match="no node"):
        await reader.gossip._capabilities.fetch(NodeId("nobody"))


@pytest.mark.parametrize(
    ("code", "mine", "reason", "fix"),
    [
        ("token", {"token": "wrong"}, "different cluster tokens", "--auth-token-file"),
        ("cluster", {"cluster": "c2"}, "n1 belongs to cluster c1, n2 belongs to cluster c2", "never merge"),
        ("clock", {"unix_ms": lambda: 1_000_000_000_000}, "behind that of n1", "set-ntp"),
    ],
    ids=["token", "cluster", "clock"],
)
async def test_rejected_join_reports_the_reason_and_a_fix(
    cluster: Cluster, code: str, mine: dict[str, object], reason: str, fix: str
) -> None:
    first = await cluster.start("n1", cluster="c1", token="secret")
    second = await cluster.start("n2", **{"token": "secret", **mine})  # type: ignore[arg-type]
    with pytest.raises(JoinRefused) as refused:
        async with asyncio.timeout(HUNG):
            await second.gossip.join([first.address], patient=False)
    assert (refused.value.code, refused.value.address) == (code, first.address)
    assert reason in refused.value.reason and fix in refused.value.fix
    assert second.gossip.refusals[first.address] is refused.value
    assert [what[1].code for what in second.seen if what[0] == "refused"] == [code]
    assert "secret" not in str(refused.value) and "wrong" not in str(refused.value)
    assert alive(first) == {"n1"} and alive(second) == {"n2"}


async def test_duplicate_node_id_is_rejected_and_reported_on_both_sides(cluster: Cluster) -> None:
    patient = replace(
        FAST, probe_interval_seconds=2 * HUNG, probe_timeout_seconds=HUNG
    )  # the holder of the id must be seen to be alive
    first = await cluster.start("n1", cluster="c1", figures=patient)
    holder = await cluster.start("n2")
    await holder.gossip.join([first.address])
    await cluster.until(lambda: first.state_of("n2") is State.ALIVE)
    claimant = await cluster.start("n2", disk=DiskId("another"))
    with pytest.raises(JoinRefused, match="already has the node id n2"):
        await claimant.gossip.join([first.address], patient=False)
    assert [what[1].claimant.disk for what in first.seen if what[0] == "conflict"] == ["another"]
    assert first.gossip.members()[NodeId("n2")].disk == "disk-n2"


async def test_other_protocol_version_is_rejected_with_the_reason(cluster: Cluster) -> None:
    first = await cluster.start("n1", cluster="c1")
    answer = decode(await first.gossip.handle(msgpack.packb({"v": 99})))
    assert isinstance(answer.body, Refuse) and answer.body.code == "version" and "99" in answer.body.detail


async def test_malformed_body_is_rejected_counted_and_changes_nothing(cluster: Cluster) -> None:
    first = await cluster.start("n1", cluster="c1")
    before = dict(first.gossip.members())
    for body in (b"", b"\xc1", msgpack.packb([]), msgpack.packb({"v": 1})):
        with pytest.raises(MalformedMessage):
            await first.gossip.handle(body)
    async with (
        aiohttp.ClientSession() as session,
        session.post(f"http://{first.address}/peer/gossip", data=b"nonsense") as answer,
    ):
        assert answer.status == 400
    assert first.gossip.metrics()[1]["malformed"] == 5 and dict(first.gossip.members()) == before


async def test_join_retries_until_a_peer_is_reachable(cluster: Cluster) -> None:
    second = await cluster.start("n2")
    port = free_port()
    joining = asyncio.create_task(second.gossip.join([f"127.0.0.1:{port}"]))
    while not second.gossip.unreachable:
        await asyncio.sleep(0)
    await cluster.start("n1", cluster="c1", port=port)
    async with asyncio.timeout(HUNG):
        joined = await joining
    assert (joined.cluster, joined.node) == ("c1", "n1") and not second.gossip.unreachable


async def test_join_tries_all_addresses_over_several_rounds(cluster: Cluster) -> None:
    first = await cluster.start("n1", cluster="c1")
    second = await cluster.start("n2")
    unreachable = [f"127.0.0.1:{free_port()}" for _ in range(20)]
    async with asyncio.timeout(HUNG):
        assert (await second.gossip.join([*unreachable, first.address])).node == "n1"


async def test_a_blank_node_prefers_the_address_that_belongs_to_a_cluster(cluster: Cluster) -> None:
    blank = await cluster.start("n1")
    member = await cluster.start("n2", cluster="c1")
    third = await cluster.start("n3")
    assert (await third.gossip.join([blank.address, member.address])).cluster == "c1"
    assert third.gossip.cluster == "c1"


async def test_blank_nodes_know_each_other_before_any_has_a_cluster(cluster: Cluster) -> None:
    first, second = await cluster.start("n1"), await cluster.start("n2")
    assert (await second.gossip.join([first.address])).cluster == ""
    await cluster.until(lambda: alive(first) == alive(second) == {"n1", "n2"})
    first.gossip.set_cluster(ClusterId("c1"))
    await cluster.until(lambda: second.gossip.cluster == "c1")


async def test_without_adoption_the_cluster_id_is_set_explicitly(cluster: Cluster) -> None:
    first = await cluster.start("n1", cluster="c1")
    second = await cluster.start("n2", adopt=False)
    joined = await second.gossip.join([first.address])
    assert (joined.cluster, second.gossip.cluster) == ("c1", "")
    second.gossip.set_cluster(joined.cluster)
    assert second.gossip.cluster == "c1"
    with pytest.raises(MembershipError, match="belongs to cluster c1"):
        second.gossip.set_cluster(ClusterId("c2"))


async def test_own_address_among_the_peers_does_no_harm(cluster: Cluster) -> None:
    first = await cluster.start("n1")
    with pytest.raises(NotJoined, match="own"):
        await first.gossip.join([first.address])
    alias = first.address.replace("127.0.0.1", "localhost")
    second = await cluster.start("n2")
    assert (await first.gossip.join([alias, second.address])).node == "n2"
    assert not first.gossip.refusals


async def test_slow_connection_is_hedged_with_a_second_one(cluster: Cluster) -> None:
    """The proxy never responds on the first connection and forwards the second."""
    first = await cluster.start("n1", cluster="c1")
    real = int(first.address.rpartition(":")[2])
    opened: list[asyncio.StreamWriter] = []

    async def pipe(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        while data := await source.read(65536):
            sink.write(data)

    async def proxy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        opened.append(writer)
        if len(opened) == 1:
            return
        back, forth = await asyncio.open_connection("127.0.0.1", real)
        opened.append(forth)
        await asyncio.gather(pipe(reader, forth), pipe(back, writer))

    server = await asyncio.start_server(proxy, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    second = await cluster.start("n2", cluster="c1")
    try:
        answer = await second.gossip._poster.post(f"127.0.0.1:{port}", b"x", HUNG, hedge_seconds=0.3, on_late=list)
        raise AssertionError(answer)
    except ExchangeFailed as error:
        assert error.status == 400, "the second connection was answered"
    finally:
        for writer in opened:
            writer.close()
        server.close()
        await server.wait_closed()
    assert len(opened) == 3


async def test_every_node_learns_the_links_of_an_outbound_only_node(cluster: Cluster) -> None:
    *others, hidden = await five(cluster)
    hidden.gossip.network.observe_transfer("n1", "n5", 30_000_000, 3_000.0)
    networks = [peer.gossip.network for peer in others]
    await cluster.until(lambda: all(network.links_of("n5").download_rate for network in networks))
    await cluster.until(lambda: all(network.round_trip("n1", "n5") is not None for network in networks))
    assert [network.rate(network.me, "n5") for network in networks] == pytest.approx([10_000] * 4, rel=0.1)


async def test_reply_after_the_limit_is_measured_and_a_busy_peer_does_not_seem_far(cluster: Cluster) -> None:
    late = asyncio.Event()

    async def respond(request: web.Request) -> web.Response:
        await late.wait()
        return web.Response(body=b"late")

    app = web.Application()
    app.router.add_post("/peer/gossip", respond)
    port = free_port()
    served = Served(app, port=port)
    await served.start()
    poster = (await cluster.start("n1")).gossip._poster
    try:
        response = await poster.post(f"127.0.0.1:{port}", b"x", 1.0, hedge_seconds=None, on_late=late.set)
    finally:
        await served.stop()
    assert response.body == b"late"
    assert response.timing.round_trip_seconds < 0.5


def _belongs(task: asyncio.Task[object], gossip: Gossip) -> bool:
    frame = getattr(task.get_coro(), "cr_frame", None)
    return frame is not None and frame.f_locals.get("self") is gossip


async def test_stop_cancels_every_task_and_is_idempotent(cluster: Cluster) -> None:
    peers = await five(cluster)
    before = asyncio.all_tasks()
    stopped = peers[1]
    await stopped.gossip.stop()
    await stopped.gossip.stop()
    assert not stopped.gossip._tasks
    # other peers keep running
    assert not [task for task in asyncio.all_tasks() - before if _belongs(task, stopped.gossip)]
    with pytest.raises(GossipStopped):
        await stopped.gossip.handle(b"")
    with pytest.raises(GossipStopped):
        stopped.gossip.set_meta({})


async def test_pending_join_raises_when_gossip_stops(cluster: Cluster) -> None:
    second = await cluster.start("n2")
    joining = asyncio.create_task(second.gossip.join([f"127.0.0.1:{free_port()}"]))
    await asyncio.sleep(0)
    await second.gossip.stop()
    async with asyncio.timeout(HUNG):
        with pytest.raises(GossipStopped):
            await joining


async def test_meta_and_leader_set_before_start_are_announced() -> None:
    gossip = Gossip(NodeId("n1"), DiskId("d"), address=None, figures=FAST)
    gossip.set_meta({"zone": "a"})
    gossip.set_leader(3, NodeId("n9"), None)
    await gossip.start()
    try:
        assert gossip.me.meta == {"zone": "a"} and gossip.leader_hint.term == 3
        with pytest.raises(InvalidMeta, match="400"):
            gossip.set_meta({"role": "x" * 500})
    finally:
        await gossip.stop()


async def test_a_listener_that_raises_does_not_stop_gossip(cluster: Cluster) -> None:
    first = await cluster.start("n1", cluster="c1")

    def broken(*_: object) -> None:
        raise RuntimeError("a bug of the listener")

    first.gossip.on_change = broken
    second = await cluster.start("n2")
    await second.gossip.join([first.address])
    assert first.state_of("n2") is State.ALIVE


async def test_core_assertion_failure_stops_gossip_and_calls_on_broken(cluster: Cluster) -> None:
    first = await cluster.start("n1", cluster="c1")
    told: list[BaseException] = []
    first.gossip.on_broken = told.append
    assert first.gossip._core is not None
    first.gossip._core._now = float("inf")
    with pytest.raises(AssertionError):
        first.gossip.set_meta(CURRENT | {"a": 1})
    assert len(told) == 1
    with pytest.raises(GossipStopped):
        await first.gossip.handle(b"")
