"""Which unencrypted requests a node with TLS serves."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from aiohttp.test_utils import make_mocked_request

from config.settings import build
from coordination.releases import IN_CLEAR
from p2p.api.server import plain_http
from p2p.api.server.errors import ProblemError
from p2p.cluster.refused_nodes import ASKER, RefusedNodes


@pytest.fixture
def context():
    values = {"node_id": "n1", "host": "127.0.0.1", "data_dir": "data", "plain_http_networks": ["172.17.0.0/16"]}
    return SimpleNamespace(settings=build(values), cluster=SimpleNamespace(refused=RefusedNodes("n1")))


def request(source, path="/status", headers=None):
    ends = {"peername": (source, 40_000), "sockname": ("10.0.0.1", 8770)}
    transport = SimpleNamespace(get_extra_info=lambda name, default=None: ends.get(name, default))
    return make_mocked_request("GET", path, headers, transport=transport)


@pytest.mark.parametrize("source", ["127.0.0.1", "::1", "::ffff:127.0.0.1", "10.0.0.1", "172.17.0.1"])
def test_this_machine_and_the_named_networks_may_be_clients_but_not_nodes(context, source):
    plain_http.check(request(source), context)
    plain_http.check(request(source, "/peer/links"), context)
    for path, headers in (("/peer/link", {}), ("/peer/hello", {ASKER: "n2"}), ("/jobs", {ASKER: "n2"})):
        with pytest.raises(ProblemError, match="rejected as a node"):
            plain_http.check(request(source, path, headers), context)
    assert context.cluster.refused.standing() == {"n2": IN_CLEAR}


@pytest.mark.parametrize("path", ["/status", "/ca.pem", "https://10.0.0.1:8770/status"])
def test_another_machine_gets_only_the_health_and_is_told_what_works(context, path):
    plain_http.check(request("10.0.0.2", "/health"), context)
    with pytest.raises(ProblemError, match=r"ssh HOST curl localhost:8770/status.*--cacert ca\.pem") as refused:
        plain_http.check(request("10.0.0.2", path), context)
    assert (refused.value.status, refused.value.extra) == (400, {"code": "speaks_tls"})
