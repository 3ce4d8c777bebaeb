"""A slow peer is reached with few handshakes, and an absent one gets no extra time."""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import closing, suppress

import pytest

from coordination.http import link
from coordination.http.connection import Connection, ConnectionPolicy
from coordination.http.endpoint import tls_context
from p2p.cluster import peer_client, slow_peers
from p2p.cluster.peer_client import PeerClient, PeerUnreachable
from p2p.cluster.slow_peers import MOST_EXTRA_SECONDS, REMEMBERED_SECONDS, Delays, Patience
from tests.support.certificates import Authority
from tests.support.patience import HUNG

SHORT = 0.05
RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"


class BusyPeer:
    """A TLS server whose kernel accepts connections, and whose process runs only during `serve`."""

    def __init__(self, folder):
        self.authority = Authority(folder)
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(*self.authority.issue("peer"))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = "{}:{}".format(*self._listener.getsockname())
        self.connections = 0

    async def serve(self, *, response_after=0.0):
        async def respond(reader, writer):
            with closing(writer), suppress(asyncio.IncompleteReadError, OSError):
                await reader.readuntil(b"\r\n\r\n")
                await asyncio.sleep(response_after)  # the peer's slowness; it synchronises nothing
                writer.write(RESPONSE)

        def new_protocol():
            self.connections += 1
            return asyncio.StreamReaderProtocol(asyncio.StreamReader(), respond)

        return await asyncio.get_running_loop().create_server(new_protocol, sock=self._listener, ssl=self._context)

    def close(self):
        self._listener.close()


@pytest.fixture
def peer(tmp_path):
    with closing(BusyPeer(tmp_path)) as made:
        yield made


@pytest.fixture
async def peers(peer):
    made = PeerClient(None, tls_context(peer.authority.ca))
    await made.start()
    yield made
    await made.stop()


async def fail_to_connect(peers, peer, monkeypatch, *, times):
    with monkeypatch.context() as patch:
        patch.setattr(peer_client, "CONNECT_SECONDS", SHORT)
        for _ in range(times):
            with pytest.raises(PeerUnreachable) as error:
                await peers.call("GET", peer.address, "/", seconds=HUNG)
            assert not error.value.sent


async def test_retries_continue_one_handshake(peers, peer, monkeypatch):
    monkeypatch.setattr(slow_peers, "HANDSHAKE_SECONDS", HUNG)
    await fail_to_connect(peers, peer, monkeypatch, times=4)
    async with await peer.serve():
        assert await peers.call("GET", peer.address, "/", seconds=HUNG) == {}
    assert peer.connections == 1


async def test_handshake_that_never_finishes_is_replaced_by_a_more_patient_one(peers, peer, monkeypatch):
    monkeypatch.setattr(slow_peers, "HANDSHAKE_SECONDS", SHORT / 5)
    await fail_to_connect(peers, peer, monkeypatch, times=5)
    async with await peer.serve():
        assert await peers.call("GET", peer.address, "/", seconds=HUNG) == {}
    assert peer.connections == 2


async def test_only_patient_calls_wait_longer_after_a_timeout(peers, peer):
    async with await peer.serve(response_after=4 * SHORT):
        with pytest.raises(PeerUnreachable):
            await peers.call("GET", peer.address, "/", seconds=2 * SHORT, patient=True)
        assert await peers.call("GET", peer.address, "/", seconds=2 * SHORT, patient=True) == {}
        with pytest.raises(PeerUnreachable):
            await peers.call("GET", peer.address, "/", seconds=2 * SHORT)


async def test_peer_that_accepts_no_connection_gets_no_extra_time_and_is_dialled_anew(peers):
    """A listener with a full backlog ignores SYNs, like a machine that is off."""
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as listener,
        socket.create_connection(listener.getsockname()),
    ):
        address = "{}:{}".format(*listener.getsockname())
        for _ in range(2):
            with pytest.raises(PeerUnreachable):
                await peers.call("GET", address, "/", seconds=SHORT, patient=True)
        assert peers._patience.extra_seconds(address) == 0
        assert not peers.session.connector._spare


@pytest.mark.parametrize("client", ["file transfer", "only URL"])
async def test_blocking_client_waits_for_the_handshake_of_a_busy_node(peer, monkeypatch, client):
    monkeypatch.setattr(link, "CONNECT_SECONDS", SHORT)
    monkeypatch.setenv("P2P_TLS_CA", str(peer.authority.ca))
    if client == "file transfer":
        connect = link.address("peer", peer.address, token=None, tls=tls_context(peer.authority.ca)).connect
    else:
        connect = Connection(f"https://{peer.address}", policy=ConnectionPolicy(connect=SHORT)).connect
    connecting = asyncio.ensure_future(asyncio.to_thread(connect))
    await asyncio.wait([connecting], timeout=4 * SHORT)
    async with await peer.serve():
        with closing(await connecting) as connection:
            await asyncio.to_thread(lambda: (connection.request("GET", "/"), connection.getresponse().read()))


def test_extra_time_doubles_to_a_limit_and_is_forgotten():
    now, extras = 0.0, []
    patience = Patience(lambda: now)
    for _ in range(4):
        given = patience.extra_seconds("a")
        for _concurrent in range(3):
            patience.timed_out("a", given)
        extras.append(patience.extra_seconds("a"))
    assert extras == [3, 6, MOST_EXTRA_SECONDS, MOST_EXTRA_SECONDS]
    assert patience.extra_seconds("b") == 0
    now += REMEMBERED_SECONDS
    assert patience.extra_seconds("a") == 0


async def test_measured_call_outlasts_the_limit_for_connecting_and_lengthens_it_for_others(peers, peer, monkeypatch):
    monkeypatch.setattr(peer_client, "CONNECT_SECONDS", 1e-6)
    monkeypatch.setattr(slow_peers, "LEAST_DELAY_SECONDS", 0)
    monkeypatch.setattr(slow_peers, "ROUND_TRIPS", HUNG / SHORT)
    options = {"seconds": HUNG, "headers": {"Connection": "close"}}
    async with await peer.serve(response_after=SHORT):
        assert await peers.call("GET", peer.address, "/", measures=True, **options) == {}
        assert await peers.call("GET", peer.address, "/", patient=True, **options) == {}
    assert peer.connections == 2


def test_delay_has_a_limit_and_ends_with_a_quick_response_or_with_time():
    now = 0.0
    delays = Delays(lambda: now)
    for seconds, extra in ((4, 12), (0.1, 0), (19, 24)):
        delays.responded("a", seconds)
        assert (delays.extra_seconds("a"), delays.extra_seconds("b")) == (extra, 0)
    now += REMEMBERED_SECONDS
    assert delays.extra_seconds("a") == 0
