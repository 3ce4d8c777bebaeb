"""The contract of a transport, tested against the socket and memory implementations.

Delivery is not guaranteed, so tests resend (`persist`) payloads that a starting or stopping peer may drop. Nothing is
lost between two connected endpoints.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from p2p.cluster.transport import MAX_PAYLOAD_BYTES, PayloadTooLarge
from p2p.cluster.transport.outbox import LIMITS
from tests.unit.p2p.cluster.transport.endpoints import NETWORKS, Endpoint, Network, nothing_leaks, persist, turns


@pytest.fixture(params=NETWORKS)
async def network(request: pytest.FixtureRequest) -> AsyncIterator[Network]:
    async with nothing_leaks():
        network = NETWORKS[request.param]()
        yield network
        await network.close()


@pytest.fixture
async def two(network: Network) -> tuple[Endpoint, Endpoint]:
    """Two endpoints that have exchanged messages on both channels."""
    a, b = await network.start("a@1"), await network.start("b@1")
    for channel in ("control", "log"):
        hello = f"hello on {channel}".encode()
        a.send(b, hello, channel)
        await b.inbox.wait_for(hello)
        b.send(a, hello, channel)
        await a.inbox.wait_for(hello)
    a.inbox.received.clear()
    b.inbox.received.clear()
    return a, b


async def test_the_first_payload_to_a_peer_arrives_with_its_senders_name(network: Network) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    a.send(b, b"vote for me")
    await b.inbox.count(1)
    assert b.inbox.received == [("a@1", b"vote for me")]


async def test_peers_can_reply_to_each_other(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    a.send(b, b"ping", "log")
    await b.inbox.wait_for(b"ping")
    b.send(a, b"pong", "log")
    await a.inbox.wait_for(b"pong")


@pytest.mark.parametrize("channel", ["control", "log"])
async def test_payloads_on_a_channel_arrive_in_order(two: tuple[Endpoint, Endpoint], channel: str) -> None:
    a, b = two
    wanted = [b"%d" % n for n in range(1000)]
    for n, payload in enumerate(wanted):
        a.send(b, payload, channel)
        if n % 37 == 0:
            await turns(2)
    await b.inbox.count(len(wanted))
    assert b.inbox.payloads == wanted


@pytest.mark.parametrize("size", [0, 1, 125, 126, 70_000, 4 << 20, MAX_PAYLOAD_BYTES])
async def test_payloads_of_any_size_arrive_whole(two: tuple[Endpoint, Endpoint], size: int) -> None:
    a, b = two
    payload = bytes(range(256)) * (size // 256) + bytes(size % 256)
    a.send(b, payload, "log")
    a.send(b, b"after", "log")
    await b.inbox.count(2)
    assert b.inbox.payloads == [payload, b"after"]


async def test_oversized_payload_raises_in_the_sender(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    with pytest.raises(PayloadTooLarge):
        a.send(b, bytes(MAX_PAYLOAD_BYTES + 1), "log")
    a.send(b, b"next", "log")
    await b.inbox.count(1)
    assert b.inbox.payloads == [b"next"]


async def test_payload_for_another_disk_id_is_not_delivered(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    for _ in range(20):
        a.send("b@emptied", b"not for you")
        await turns()
    a.send(b, b"for you")
    await b.inbox.wait_for(b"for you")
    assert b.inbox.payloads == [b"for you"]


async def test_payload_for_an_unknown_peer_is_dropped(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    a.send("nobody@1", b"lost")
    a.send(b, b"kept")
    await b.inbox.count(1)
    assert b.inbox.payloads == [b"kept"]


async def test_a_payload_to_oneself_is_dropped(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    a.send(a, b"to myself")
    b.send(a, b"kept")
    await a.inbox.count(1)
    assert a.inbox.payloads == [b"kept"]


async def test_send_does_not_deliver_synchronously(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    a.send(b, b"later")
    assert b.inbox.received == []
    await b.inbox.count(1)


async def test_a_burst_beyond_the_control_queue_keeps_the_newest(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    limit = LIMITS["control"].count
    for n in range(limit + 10):
        a.send(b, b"%d" % n)
    await b.inbox.wait_for(b"%d" % (limit + 9))
    assert b.inbox.payloads == [b"%d" % n for n in range(10, limit + 10)]


async def test_a_burst_beyond_the_log_queue_keeps_the_oldest(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    limit = LIMITS["log"].count
    for n in range(limit + 10):
        a.send(b, b"%d" % n, "log")
    await b.inbox.wait_for(b"%d" % (limit - 1))
    a.send(b, b"end", "log")
    await b.inbox.wait_for(b"end")
    assert b.inbox.payloads == [*(b"%d" % n for n in range(limit)), b"end"]


async def test_a_burst_of_large_payloads_is_bounded_by_its_bytes(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    large = bytes(4 << 20)
    fit = LIMITS["log"].bytes // len(large)
    for n in range(fit + 3):
        a.send(b, b"%d" % n + large[1:], "log")
    await b.inbox.count(fit)
    a.send(b, b"end", "log")
    await b.inbox.wait_for(b"end")
    assert [payload[:1] for payload in b.inbox.payloads] == [*(b"%d" % n for n in range(fit)), b"e"]


async def test_peer_up_and_down_are_each_reported_once(network: Network) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    a.send(b, b"hello")
    await b.inbox.wait_for(b"hello")
    await a.inbox.until(lambda: a.inbox.hints == [("b", True)])
    await network.stop(b)
    await a.inbox.until(lambda: a.inbox.hints == [("b", True), ("b", False)])


async def test_restarted_peer_sends_and_receives_again(network: Network) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    a.send(b, b"one")
    await b.inbox.wait_for(b"one")
    b.send(a, b"one")
    await a.inbox.wait_for(b"one")
    await network.stop(b)
    again = await network.start("b@1")
    await persist(lambda: a.send(again, b"two"), lambda: b"two" in again.inbox.payloads)
    await persist(lambda: again.send(a, b"two"), lambda: b"two" in a.inbox.payloads)


async def test_peer_on_a_new_disk_receives_only_payloads_for_that_disk(network: Network) -> None:
    a, b = await network.start("a@1"), await network.start("b@1")
    a.send(b, b"one")
    await b.inbox.wait_for(b"one")
    await network.stop(b)
    again = await network.start("b@2")
    await persist(lambda: (a.send("b@1", b"old"), a.send("b@2", b"new")), lambda: b"new" in again.inbox.payloads)
    assert set(again.inbox.payloads) == {b"new"}


async def test_stopped_endpoint_neither_sends_nor_receives(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    await b.transport.stop()
    b.send(a, b"from beyond")
    a.send(b, b"to nobody")
    await turns(20)
    assert (a.inbox.payloads, b.inbox.payloads) == ([], [])


async def test_payload_sent_just_before_stop_arrives(two: tuple[Endpoint, Endpoint]) -> None:
    a, b = two
    a.send(b, b"stand for election now")
    await a.transport.stop()
    await b.inbox.wait_for(b"stand for election now")


async def test_stop_is_idempotent(network: Network) -> None:
    a = await network.start("a@1")
    await a.transport.stop()
    await a.transport.stop()


async def test_start_and_stop_under_load(network: Network) -> None:
    a = await network.start("a@1")
    for _ in range(10):
        b = await network.start("b@1")
        for n in range(20):
            a.send(b, b"%d" % n)
            a.send(b, bytes(100_000), "log")
            b.send(a, b"%d" % n)
            if n % 3 == 0:
                await turns()
        await network.stop(b)
