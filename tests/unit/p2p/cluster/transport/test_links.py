"""Links over real loopback sockets: accepting peers, dialling and redialling, and channel isolation."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from typing import Any

import aiohttp
import msgpack
import pytest
from aiohttp import WSMsgType, web

from p2p.cluster.transport import MAX_FRAME_BYTES, MAX_PAYLOAD_BYTES
from p2p.cluster.transport.handshake import PATH
from p2p.cluster.transport.hello import REFUSED, WIRE_VERSION, decode
from p2p.cluster.transport.link import pack_frame
from p2p.cluster.transport.outbox import LIMITS
from p2p.system.ids import NodeId, VoterId
from tests.support.patience import HUNG, patient
from tests.unit.p2p.cluster.transport.endpoints import CLUSTER, QUICK, Endpoint, OverSockets, Server, persist, turns

A, B, C = NodeId("a"), NodeId("b"), NodeId("c")


async def meet(a: Endpoint, b: Endpoint, channel: str = "control") -> None:
    a.send(b, b"hello", channel)
    await b.inbox.wait_for(b"hello")
    b.inbox.received.clear()


@asynccontextmanager
async def raw_peer(
    network: OverSockets, endpoint: Endpoint, channel: str = "control", **said: Any
) -> AsyncIterator[Any]:
    """A raw WebSocket peer that has sent its hello. `said` overrides fields of the hello."""
    hello = {"v": WIRE_VERSION, "cluster": CLUSTER, "from": "x@1", "to": endpoint.voter, "boot": "bx", "time_ms": 0}
    async with aiohttp.ClientSession() as session:
        url = f"http://{network.server(endpoint).address}{PATH}?channel={channel}"
        async with session.ws_connect(url, autoping=False, timeout=aiohttp.ClientWSTimeout(ws_close=0.1)) as ws:
            if said.get("hello", ...) is not None:
                await ws.send_bytes(said.get("hello") or msgpack.packb(hello | said))
            yield ws


async def refusal(ws: Any) -> str:
    message = await ws.receive(timeout=HUNG)
    assert (message.type, message.data) == (WSMsgType.CLOSE, REFUSED)
    return str(message.extra)


# -- accepting peers ---------------------------------------------------------------------------------------------------

INVALID_HELLOS = {
    "wrong cluster": ({"cluster": "c2"}, "cluster: this is cluster c1, not c2"),
    "wrong disk": ({"to": "a@emptied"}, "disk: this is a@1, another disk"),
    "wrong node": ({"to": "z@1"}, "node: this is node a, not z"),
    "old version": ({"v": 0}, "version: you speak version 0"),
    "ourselves, copied": ({"from": "a@1"}, "clone: you are a@1, and so am I"),
    "no hello": ({"hello": b"GET / HTTP"}, "hello: this is not a hello"),
}


@pytest.mark.parametrize(("said", "reason"), INVALID_HELLOS.values(), ids=INVALID_HELLOS)
async def test_invalid_hello_is_rejected_counted_and_logged_once(
    network: OverSockets, said: dict[str, Any], reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, "p2p.cluster.transport")
    a = await network.start("a@1")
    for _ in range(3):
        async with raw_peer(network, a, **said) as ws:
            assert (await refusal(ws)).startswith(reason)
    kind = reason.partition(":")[0]
    assert a.transport.refused == {kind: 3}
    assert len(caplog.records) == 1
    assert reason.partition(": ")[2] in caplog.text
    assert (a.inbox.received, a.inbox.hints) == ([], [])


async def test_unknown_channel_is_rejected(network: OverSockets) -> None:
    a = await network.start("a@1")
    async with raw_peer(network, a, channel="gossip") as ws:
        assert await refusal(ws) == "channel: there is no channel 'gossip' here"


async def test_peer_that_sends_no_hello_is_disconnected(network: OverSockets) -> None:
    a = await network.start("a@1", timing=replace(QUICK, hello_seconds=0.05))
    async with raw_peer(network, a, hello=None) as ws:
        assert (await ws.receive(timeout=HUNG)).type is WSMsgType.CLOSE


async def test_stop_does_not_wait_for_a_pending_hello(network: OverSockets) -> None:
    a = await network.start("a@1", timing=replace(QUICK, hello_seconds=3600.0))
    async with raw_peer(network, a, hello=None):
        async with asyncio.timeout(HUNG):
            await a.transport.stop()


async def test_valid_hello_gets_a_hello_in_response(network: OverSockets) -> None:
    a = await network.start("a@1")
    async with raw_peer(network, a) as ws:
        ours = decode((await ws.receive(timeout=HUNG)).data)
        assert (ours.cluster, ours.sender, ours.to) == (CLUSTER, "a@1", "x@1")
        await ws.send_bytes(pack_frame([b"one", b"two"]))
        await a.inbox.count(2)
        assert a.inbox.received == [("x@1", b"one"), ("x@1", b"two")]


BROKEN = {
    "a length beyond the end": lambda ws: ws.send_bytes(b"\0\0\1\0x"),
    "a text": lambda ws: ws.send_str("hello"),
    "a frame too large": lambda ws: ws.send_bytes(bytes(MAX_FRAME_BYTES + 1)),
}


@pytest.mark.parametrize("act", BROKEN.values(), ids=BROKEN)
async def test_invalid_frame_closes_only_its_own_link(network: OverSockets, act: Any) -> None:
    a = await network.start("a@1")
    b = await network.start("b@1")
    await meet(b, a)
    async with raw_peer(network, a) as ws:
        await ws.receive(timeout=HUNG)
        try:
            await act(ws)
        except ConnectionError:
            pass  # rejected before the send completed
        while (await ws.receive(timeout=HUNG)).type not in (WSMsgType.CLOSE, WSMsgType.CLOSED, WSMsgType.ERROR):
            pass
    b.send(a, b"still here")
    await a.inbox.wait_for(b"still here")
    assert a.inbox.payloads == [b"still here"]


async def test_ping_gets_a_pong(network: OverSockets) -> None:
    a = await network.start("a@1")
    async with raw_peer(network, a) as ws:
        await ws.receive(timeout=HUNG)
        await ws.ping(b"there?")
        message = await ws.receive(timeout=HUNG)
        assert (message.type, bytes(message.data)) == (WSMsgType.PONG, b"there?")


async def test_failing_callback_closes_the_link_but_not_the_node(
    network: OverSockets, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")

    def fail(*_: object) -> None:
        b.inbox.listen(b.transport)
        raise RuntimeError("broken core")

    b.transport.on_receive = fail
    a.send(b, b"one")
    await persist(lambda: a.send(b, b"two"), lambda: b"two" in b.inbox.payloads)
    assert "broken core" in caplog.text


async def test_the_token_is_sent_and_never_logged(network: OverSockets, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    a = await network.start("a@1", token="sesame")
    b = await network.start("b@1")
    await meet(a, b)
    network.addresses[C] = "127.0.0.1:1"
    a.send("c@1", b"nobody there")
    await a.inbox.until(lambda: ("c", False) in a.inbox.hints)
    assert network.server(b).authorizations == ["Bearer sesame"]
    assert "sesame" not in caplog.text


async def test_peer_is_redialled_after_an_http_error(network: OverSockets) -> None:
    a = await network.start("a@1")
    asked = []

    async def unauthorized(request: web.Request) -> web.StreamResponse:
        asked.append(request.path)
        return web.Response(status=401)

    server = Server(unauthorized)
    await server.start()
    network.addresses[B] = server.address
    await persist(lambda: a.send("b@1", b"x"), lambda: len(asked) >= 3)
    await server.stop()


# -- dialling ----------------------------------------------------------------------------------------------------------


async def test_dialled_peer_must_be_the_intended_voter(network: OverSockets) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    network.addresses[C] = network.server(b).address  # b has c's old address
    for refusing in (b, a):  # both sides count the rejection
        await persist(lambda: a.send("c@1", b"not for b"), lambda end=refusing: end.transport.refused["node"] >= 2)
    assert b.inbox.received == []


async def test_a_peer_whose_server_restarts_on_the_same_port_is_found_again(network: OverSockets) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    await meet(a, b)
    port = network.server(b).port
    await network.stop(b)
    await a.inbox.until(lambda: a.inbox.hints[-1:] == [("b", False)])
    again = await network.start("b@1", port=port)
    await persist(lambda: a.send(again, b"back?"), lambda: b"back?" in again.inbox.payloads)
    assert a.inbox.hints == [("b", True), ("b", False), ("b", True)]


async def test_a_new_address_is_picked_up(network: OverSockets) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    await meet(a, b)
    old = network.server(b).port
    await network.stop(b)
    again = await network.start("b@1")
    assert network.server(again).port != old
    await persist(lambda: a.send(again, b"found"), lambda: b"found" in again.inbox.payloads)


async def test_a_dead_address_is_not_dialled_in_a_hot_loop(network: OverSockets) -> None:
    a = await network.start("a@1", timing=replace(QUICK, backoff_min_seconds=0.02, backoff_max_seconds=0.1))
    network.addresses[B] = "127.0.0.1:1"
    loop = asyncio.get_running_loop()
    began = loop.time()
    await persist(lambda: a.send("b@1", b"x"), lambda: a.transport.counts["dials"] >= 7, every=0.001)
    assert loop.time() - began >= sum((0.02, 0.04, 0.08, 0.1, 0.1, 0.1)) / 2, (
        "six pauses, each of half its time at least"
    )


async def test_dialling_stops_after_the_last_send(network: OverSockets) -> None:
    a = await network.start("a@1", timing=replace(QUICK, wanted_seconds=0.1))
    network.addresses[B] = "127.0.0.1:1"
    a.send("b@1", b"x")
    before = asyncio.all_tasks()
    await persist(lambda: None, lambda: asyncio.all_tasks() < before)
    dials = a.transport.counts["dials"]
    await asyncio.sleep(0.2)
    assert a.transport.counts["dials"] == dials


async def test_a_link_that_was_in_use_is_dialled_again_without_a_further_send(network: OverSockets) -> None:
    a, b = await network.start("a@1", timing=replace(QUICK, wanted_seconds=HUNG)), await network.start("b@1")
    await meet(a, b)
    (dialer,) = a.transport._dialers.values()
    dialer.wanted_at -= 2 * HUNG  # it was dialled long ago
    a.send(b, b"beat")
    port = network.server(b).port
    await network.stop(b)
    again = await network.start("b@1", port=port)
    await again.inbox.until(lambda: again.inbox.hints == [("a", True)])


async def test_inbound_link_triggers_an_immediate_redial(network: OverSockets) -> None:
    slow = replace(QUICK, backoff_min_seconds=3600.0, backoff_max_seconds=3600.0, wanted_seconds=3600.0)
    a, b = await network.start("a@1", timing=slow), await network.start("b@1")
    port = network.server(b).port
    await network.stop(b)
    a.send(b, b"lost")
    await a.inbox.until(lambda: a.inbox.hints == [("b", False)])
    again = await network.start("b@1", port=port)
    again.send(a, b"here I am")
    await persist(lambda: None, lambda: any(link["dialed"] for link in a.transport.peers()))


async def test_refused_dial_reports_the_link_down_once(network: OverSockets) -> None:
    a = await network.start("a@1")
    network.addresses[B] = "127.0.0.1:1"
    await persist(lambda: a.send("b@1", b"x"), lambda: a.transport.counts["dials"] >= 3)
    assert a.inbox.hints == [("b", False)]


async def test_connection_reset_reports_the_link_down_immediately(network: OverSockets) -> None:
    """The kernel resets the connections of a killed process, so no timeout is needed."""
    a = await network.start("a@1")
    async with raw_peer(network, a) as ws:
        await a.inbox.until(lambda: a.inbox.hints == [("x", True)])
        connection = ws.get_extra_info("socket")
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        ws._response.connection.transport.abort()
        await a.inbox.until(lambda: a.inbox.hints == [("x", True), ("x", False)])


@pytest.mark.parametrize("step", ["serve", "_accept"], ids=["upgrade", "hello"])
async def test_peer_that_is_slower_than_the_limits_gets_a_link(
    network: OverSockets, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    a = await network.start("a@1", timing=replace(QUICK, connect_seconds=0.05, hello_seconds=0.05))
    b = Endpoint(network.links("b@1"), VoterId("b@1"))
    prompt = getattr(b.transport, step)

    async def slow(*arguments: Any) -> Any:
        await asyncio.sleep(0.15)  # the peer's slowness; it synchronises nothing
        with suppress(ConnectionError):  # the caller has given up
            return await prompt(*arguments)
        return web.Response()

    monkeypatch.setattr(b.transport, step, slow)
    await network.listen(b)
    await persist(lambda: a.send(b, b"x"), lambda: b.inbox.received)


async def test_a_silent_address_gets_a_second_attempt_and_no_third(network: OverSockets) -> None:
    """The listener never responds, which looks like a lost SYN to the dialer."""
    a = await network.start("a@1", timing=replace(QUICK, second_attempt_seconds=0.02, connect_seconds=0.3))
    with closing(socket.socket()) as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen(16)
        listener.setblocking(False)
        network.addresses[B] = f"127.0.0.1:{listener.getsockname()[1]}"
        a.send("b@1", b"x")
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(HUNG):
            first, _ = await loop.sock_accept(listener)
            second, _ = await loop.sock_accept(listener)
        assert a.transport.counts["dials"] == 1
        await persist(lambda: a.send("b@1", b"x"), lambda: a.transport.counts["dials"] == 2)
        await a.transport.stop()
        first.close()
        second.close()
    assert a.inbox.hints == []  # a timeout does not count as a refusal


async def test_both_ends_have_no_delay_and_a_user_timeout_that_suits_their_distance(network: OverSockets) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    await meet(a, b)
    for endpoint in (a, b):
        (link,) = endpoint.transport._table.links
        connection = link._socket
        assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 2000
        endpoint.transport._is_far = lambda node: True
        endpoint.transport.retune()
        assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 15_000


async def test_idle_links_close_and_reopen_without_reporting_link_down(network: OverSockets) -> None:
    a = await network.start("a@1", timing=replace(QUICK, idle_seconds=0.05, wanted_seconds=0.01))
    b = await network.start("b@1")
    await meet(a, b)
    await persist(lambda: None, lambda: not a.transport.peers() and not b.transport.peers())
    await persist(lambda: a.send(b, b"again"), lambda: b"again" in b.inbox.payloads)
    assert ("b", False) not in a.inbox.hints
    assert ("a", False) not in b.inbox.hints


async def test_link_that_only_receives_is_not_idle(network: OverSockets) -> None:
    a, b = await network.start("a@1", hidden=True), await network.start("b@1")
    await meet(a, b)
    (dialer,) = a.transport._dialers.values()
    link = dialer.link
    link.opened_at = link.sent_at = link.heard_at = link.opened_at - 2 * HUNG
    assert link.idle_seconds > HUNG
    b.send(a, b"beat")
    await a.inbox.wait_for(b"beat")
    assert link.idle_seconds < HUNG


async def test_nothing_is_dialled_before_the_node_belongs_to_a_cluster(network: OverSockets) -> None:
    a, b = await network.start("a@1", cluster=""), await network.start("b@1")
    for _ in range(10):
        a.send(b, b"too early")
        await turns()
    assert (a.transport.counts["dials"], b.transport.refused) == (0, {})
    b.send(a, b"too early")
    await persist(lambda: None, lambda: a.transport.refused["cluster"] > 0)
    a.transport.adopt(CLUSTER)
    await persist(lambda: a.send(b, b"one of you"), lambda: b"one of you" in b.inbox.payloads)


# -- channel isolation -------------------------------------------------------------------------------------------------


async def test_large_append_does_not_delay_a_heartbeat(network: OverSockets) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    await meet(a, b, "log")
    await meet(a, b, "control")
    large = bytes(4 << 20)
    for _ in range(4):
        a.send(b, large, "log")
    a.send(b, b"heartbeat", "control")
    await b.inbox.count(5)
    assert b.inbox.payloads.index(b"heartbeat") <= 1


async def test_each_side_dials_its_own_pair(network: OverSockets) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    for channel in ("control", "log"):
        await meet(a, b, channel)
        await meet(b, a, channel)
    await persist(lambda: None, lambda: len(a.transport.peers()) == 4)
    ways = sorted((link["channel"], link["dialed"]) for link in a.transport.peers())
    assert ways == [("control", False), ("control", True), ("log", False), ("log", True)]
    a.send(b, b"on ours")
    await b.inbox.wait_for(b"on ours")
    sent = {link["dialed"]: link["sent"] for link in a.transport.peers() if link["channel"] == "control"}
    assert sent[True] == 2


async def test_queued_payloads_are_sent_in_one_frame(network: OverSockets) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    await meet(a, b)
    (link,) = a.transport._table.links
    before = link.frames_sent
    for n in range(100):
        a.send(b, b"%d" % n)
    await b.inbox.count(100)
    assert link.frames_sent - before == 1


async def test_queue_for_a_peer_that_does_not_read_is_bounded(network: OverSockets) -> None:
    a = await network.start("a@1")
    async with raw_peer(network, a) as ws:
        await ws.receive(timeout=HUNG)
        ws._response.connection.transport.pause_reading()
        await a.inbox.until(lambda: a.inbox.hints == [("x", True)])
        (link,) = a.transport._table.links
        megabyte = bytes(1 << 20)
        for _ in range(100):
            a.send("x@1", megabyte)
            await turns()
        assert link.outbox.bytes <= LIMITS["control"].bytes
        assert link.outbox.dropped >= 50
        # Besides the queue, the process buffers one batch in the transport.
        assert link._ws._writer.transport.get_write_buffer_size() <= 3 << 20
        async with asyncio.timeout(patient(1.5)):
            await a.transport.stop()  # must not wait for the kernel's timeout


async def test_the_kernel_gives_up_on_a_peer_that_does_not_read(network: OverSockets) -> None:
    a = await network.start("a@1")
    async with raw_peer(network, a) as ws:
        await ws.receive(timeout=HUNG)
        ws._response.connection.transport.pause_reading()
        for _ in range(20):
            a.send("x@1", bytes(1 << 20))
        await a.inbox.until(lambda: a.inbox.hints == [("x", True), ("x", False)])


# -- outbound-only nodes -----------------------------------------------------------------------------------------------


async def test_outbound_only_node_is_reached_over_its_own_links(network: OverSockets) -> None:
    a, o = await network.start("a@1"), await network.start_outbound("o@1")
    o.transport.hold({A})
    await a.inbox.until(lambda: ("o", True) in a.inbox.hints)
    await persist(lambda: a.send(o, b"are you there?", "log"), lambda: b"are you there?" in o.inbox.payloads)
    a.send(o, b"control too")
    await o.inbox.wait_for(b"control too")
    o.send(a, b"yes")
    await a.inbox.wait_for(b"yes")
    large = bytes(MAX_PAYLOAD_BYTES)
    a.send(o, large, "log")
    await o.inbox.wait_for(large)
    assert a.transport.counts["dials"] == 0
    assert {link["dialed"] for link in o.transport.peers()} == {True}
    assert len(o.transport.peers()) == 2  # the held links are reused


async def test_held_links_stay_open_while_idle_and_reconnect(network: OverSockets) -> None:
    a = await network.start("a@1")
    timing = replace(QUICK, idle_seconds=0.02, wanted_seconds=0.0)
    o = await network.start_outbound("o@1", timing=timing)
    o.transport.hold({A})
    await a.inbox.until(lambda: ("o", True) in a.inbox.hints)
    await asyncio.sleep(0.2)
    assert o.transport.counts["dials"] == 2
    port = network.server(a).port
    await network.stop(a)
    again = await network.start("a@1", port=port)
    await persist(lambda: again.send(o, b"found you"), lambda: b"found you" in o.inbox.payloads)


async def test_released_links_are_closed(network: OverSockets) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    o = await network.start_outbound("o@1", timing=replace(QUICK, idle_seconds=0.05, wanted_seconds=0.0))
    o.transport.hold({A})
    await persist(lambda: None, lambda: len(o.transport.peers()) == 2)
    o.transport.hold({B})
    await persist(lambda: None, lambda: not a.transport.peers() and len(b.transport.peers()) == 2)


async def test_holding_before_the_start_is_remembered(network: OverSockets) -> None:
    a = await network.start("a@1")
    links = network.links("o@1")
    links.hold({A})
    await links.start()
    await a.inbox.until(lambda: ("o", True) in a.inbox.hints)
    await links.stop()


async def test_payload_for_another_disk_of_a_held_node_is_dropped(network: OverSockets) -> None:
    a, o = await network.start("a@1"), await network.start_outbound("o@1")
    o.transport.hold({A})
    await persist(lambda: o.send(a, b"mine"), lambda: b"mine" in a.inbox.payloads)
    dials = o.transport.counts["dials"]
    o.send("a@0", b"not yours")
    o.send(a, b"end")
    await a.inbox.wait_for(b"end")
    assert b"not yours" not in a.inbox.payloads
    assert o.transport.counts["dials"] == dials


async def test_undialable_peer_is_reached_over_its_inbound_link(network: OverSockets) -> None:
    """The gossiped address is wrong or blocked, but the link that the peer opened still works."""
    a, b = await network.start("a@1"), await network.start("b@1")
    await meet(b, a)
    network.addresses[B] = "127.0.0.1:1"
    for n in range(10):
        a.send(b, b"%d" % n)
        await turns()
    await b.inbox.count(10)
    assert b.inbox.payloads == [b"%d" % n for n in range(10)]


# -- cloned voters -----------------------------------------------------------------------------------------------------


async def test_clone_of_a_live_voter_is_rejected_and_reported(network: OverSockets) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    await meet(b, a)
    clone = await network.start("b@1", hidden=True)
    await persist(lambda: clone.send(a, b"me too"), lambda: a.inbox.clones)
    assert set(a.inbox.clones) == {"b@1"}
    assert a.transport.refused["clone"] >= 1
    b.send(a, b"the real one")
    await a.inbox.wait_for(b"the real one")
    assert b"me too" not in a.inbox.payloads
    assert ("b", False) not in a.inbox.hints


async def test_dialled_clone_is_rejected(network: OverSockets) -> None:
    a = await network.start("a@1")
    b = await network.start("b@1")
    await meet(b, a)
    clone = await network.start("b@1")  # gossip now has the clone's address
    await persist(lambda: a.send(b, b"for whom?", "log"), lambda: a.inbox.clones)
    assert clone.inbox.payloads == []
    assert a.transport.refused["clone"] >= 1


async def test_restart_is_not_a_clone_when_the_old_links_are_closed(network: OverSockets) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    await meet(b, a)
    await network.stop(b)
    again = await network.start("b@1")
    await persist(lambda: again.send(a, b"back"), lambda: b"back" in a.inbox.payloads)
    assert a.inbox.clones == []


async def test_restart_is_not_a_clone_when_the_old_links_are_silent(network: OverSockets) -> None:
    """After a power failure, the old connection is still open but unresponsive."""
    a = await network.start("a@1")
    async with raw_peer(network, a, **{"from": "b@1", "boot": "before"}) as dead:
        await dead.receive(timeout=HUNG)
        dead._response.connection.transport.pause_reading()
        await a.inbox.until(lambda: a.inbox.hints == [("b", True)])
        b = await network.start("b@1")
        await persist(lambda: b.send(a, b"back"), lambda: b"back" in a.inbox.payloads)
        a.send(b, b"welcome")
        await b.inbox.wait_for(b"welcome")
        assert {link.boot for link in a.transport._table.links} == {b.transport._handshake._boot}
        with suppress(ConnectionError):
            await dead.send_bytes(pack_frame([b"a ghost"]))  # the old process was only frozen, and resumes
        dead._response.connection.transport.resume_reading()
        while (await dead.receive(timeout=HUNG)).type not in (WSMsgType.CLOSED, WSMsgType.ERROR, WSMsgType.CLOSE):
            pass
    assert b"a ghost" not in a.inbox.payloads
    assert a.inbox.clones == []
    assert a.transport.refused == {}


async def test_buffered_data_from_a_dead_voter_does_not_prove_it_alive(network: OverSockets) -> None:
    """If this node was stalled, the old process's last data may still be buffered when the new one connects."""
    a = await network.start("a@1")
    async with raw_peer(network, a, **{"from": "b@1", "boot": "before"}) as dead:
        await dead.receive(timeout=HUNG)
        async with raw_peer(network, a, **{"from": "b@1", "boot": "after"}) as living:
            await turns(5)
            await dead.send_bytes(pack_frame([b"last words"]))
            message = await living.receive(timeout=HUNG)
            assert message.type is WSMsgType.BINARY
    assert a.inbox.clones == []


async def test_late_hello_from_a_dead_process_is_not_a_clone(network: OverSockets) -> None:
    """The old process's hello is read after that process has exited and the new one has connected."""
    a, b = await network.start("a@1"), await network.start("b@1")
    await meet(b, a)
    async with raw_peer(network, a, **{"from": "b@1", "boot": "before"}) as late:
        late._response.connection.transport.pause_reading()
        await asyncio.sleep(3 * QUICK.proof_seconds)
    await persist(lambda: b.send(a, b"alone"), lambda: b"alone" in a.inbox.payloads)
    assert a.inbox.clones == []
    assert a.transport.refused == {}


# -- stopping ----------------------------------------------------------------------------------------------------------


async def test_stop_while_dialling_leaks_nothing(network: OverSockets) -> None:
    with closing(socket.socket()) as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen(1)
        network.addresses[B] = f"127.0.0.1:{listener.getsockname()[1]}"
        for pause in range(12):
            a = Endpoint(network.links("a@1"), VoterId("a@1"))
            await a.transport.start()
            a.send("b@1", b"x")
            await turns(pause)
            async with asyncio.timeout(HUNG):
                await a.transport.stop()


async def test_connections_are_rejected_after_stop(network: OverSockets) -> None:
    a = await network.start("a@1")
    await a.transport.stop()
    url = f"http://{network.server(a).address}{PATH}?channel=control"
    async with aiohttp.ClientSession() as session, session.get(url) as response:
        assert response.status == 503
