"""The links of an untrusted node, as its anchor limits them."""

from functools import partial

import pytest
from aiohttp import web

from p2p.cluster.transport.streams import DATA, END, HEAD, NoTunnel, TunnelFailed, TunnelLost
from p2p.cluster.transport.tunnel import MAX_UNTRUSTED_BYTES, Tunnel
from p2p.system.ids import VoterId
from tests.support.patience import HUNG
from tests.unit.p2p.cluster.transport.endpoints import Endpoint, persist
from tests.unit.p2p.cluster.transport.test_tunnel import ANCHOR, HIDDEN, Site, World


@pytest.fixture
async def world(network):
    """Every caller of the anchor has the credential of `HIDDEN`. Both ends would replay requests to `site`."""
    site = Site()
    url = await site.start()
    anchor, hidden = (Endpoint(network.links(voter), VoterId(voter)) for voter in ("a@1", "o@1"))
    anchor.transport.serve = partial(anchor.transport.serve, untrusted=HIDDEN)
    near, far = (Tunnel(node.transport, base_url=url, token="sesame") for node in (anchor, hidden))
    await network.listen(anchor)
    for part in (near, far, hidden.transport):
        await part.start()
    far.hold({ANCHOR})
    await persist(lambda: None, lambda: near.reaches(HIDDEN) and far.reaches(ANCHOR))
    yield World(network, anchor, near, hidden, far, site)
    for part in (near, far, hidden.transport, site.served):
        await part.stop()


def responds(world, **response):
    async def handler(_):
        return web.Response(**response)

    world.site.handlers["/"] = handler


async def test_it_cannot_send_a_request_that_the_anchor_would_replay_with_its_token(world):
    with pytest.raises(TunnelLost):
        await world.far.open(ANCHOR, "POST", "/users", timeout=HUNG)
    assert not world.site.requests


async def test_it_opens_no_link_of_raft_and_no_tunnel_under_another_name(world):
    links = world.anchor.transport
    world.hidden.transport.hold({ANCHOR})
    await persist(lambda: None, lambda: links.refused["channel"])
    other = await world.network.start_outbound("n2@1")
    tunnel = Tunnel(other.transport, base_url=None)
    tunnel.hold({ANCHOR})
    await persist(lambda: None, lambda: links.refused["node"])
    assert [(link["voter"], link["channel"]) for link in links.peers()] == [("o@1", "tunnel")]


async def test_request_for_a_trusted_node_is_not_sent(world):
    with pytest.raises(NoTunnel):
        await world.get("/peer/token", only_trusted=True)


@pytest.mark.parametrize("media", ["text/html", "image/svg+xml", "text/plain;,text/html", "text/javascript"])
async def test_response_is_never_a_page_and_says_nothing_about_the_queue(world, media):
    responds(world, body=b"<script>", headers={"Content-Type": media, "X-P2P-Index": "999"})
    async with await world.get("/") as response:
        headers = dict(response.headers)
    assert headers["content-type"] in ("application/octet-stream", "text/plain; charset=utf-8")
    assert headers["x-content-type-options"] == "nosniff" and "x-p2p-index" not in headers


@pytest.mark.parametrize(
    "response",
    [{"status": 204}, {"status": 307}, {"status": 401}, {"body": bytes(MAX_UNTRUSTED_BYTES + 1)}],
    ids=range(4),
)
async def test_redirect_or_oversized_response_is_an_error(world, response):
    responds(world, **response)
    with pytest.raises(TunnelFailed):
        await world.body("/")


async def test_response_to_head_has_no_body(world):
    async def with_body(side, stream, *_):
        for frame in ([HEAD, stream.number, 200, []], [DATA, stream.number, b"more"], [END, stream.number]):
            side.write(frame)

    world.far._perform = with_body
    async with await world.near.open(HIDDEN, "HEAD", "/", timeout=HUNG) as response:
        assert await response.read() == b""
