"""Clients announce their level, and explain a failure that a node older than the previous release has caused."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

import pytest

from coordination.errors import InvalidInput, Refused
from coordination.http.connection import Connection
from coordination.http.link import Link, LinkRefused
from coordination.releases import LEVEL, LEVEL_HEADER, UPGRADE_STEP, too_old
from p2p import Client
from tests.support.cli import REFUSED, UNKNOWN
from tests.support.inside import p2pctl
from tests.support.servers.scripted_node import HANG_UP, Request, reply, scripted

OLD_STATUS = reply(node_id="n1", version="0.5.0", not_ready=None)
# A checkout that was updated without a new installation reports the version that was installed.
STATUS = reply(node_id="n1", version="0.5.0", not_ready=None, not_ready_code=None)
HEALTH = b'HTTP/1.1 200 X\r\nConnection: close\r\n\r\n{"status": "ok"}'
NO_ROUTE = reply(404, detail="there is no such endpoint")
NO_FIELD = reply(422, detail="unknown key", field="git")


def node_with(status: bytes, response: bytes) -> Callable[[Request], bytes]:
    def respond(request: Request) -> bytes:
        return {"/status": status, "/health": HEALTH}.get(request.path.partition("?")[0], response)

    return respond


@pytest.mark.parametrize(
    ("words", "response", "code"),
    [
        ("status --since 1h", NO_ROUTE, REFUSED),
        ("squeue -j my-job", NO_ROUTE, REFUSED),
        ("submit --no-cwd -- true", NO_FIELD, REFUSED),
        (f"files put {__file__} name", NO_FIELD, REFUSED),
        ("jobs failures", reply(), REFUSED),
        ("jobs populate", reply(), UNKNOWN),
    ],
    ids=["route", "route, where 404 means no job", "field", "upload", "missing key", "missing key after a write"],
)
def test_command_names_the_upgrade_step(words: str, response: bytes, code: int) -> None:
    with scripted(node_with(OLD_STATUS, response)) as node:
        said = p2pctl(*words.split(), P2P_URL=node.url)
    assert (said.code, said.err.splitlines()[0]) == (code, f"p2pctl: {too_old(f'the node at {node.url}')}")


def test_python_client_names_the_upgrade_step() -> None:
    with scripted(node_with(OLD_STATUS, NO_FIELD)) as node, pytest.raises(Refused) as raised:
        Client(node.url, working_dir=None).submit(["true"])
    assert str(raised.value) == too_old(f"the node at {node.url}")


def test_stream_names_the_upgrade_step() -> None:
    with scripted(node_with(OLD_STATUS, NO_ROUTE)) as node, pytest.raises(Refused, match=UPGRADE_STEP):
        Connection(node.url).stream("/new").__enter__()


def test_doctor_reports_the_node_as_a_problem() -> None:
    with scripted(node_with(OLD_STATUS, NO_ROUTE)) as node:
        said = p2pctl("cluster", "doctor", "--json", P2P_URL=node.url)
    assert said.code == REFUSED and too_old("it") in said.out


@pytest.mark.parametrize("status", [STATUS, reply(403, detail="no"), reply(other="server"), HANG_UP])
def test_rejection_stays_unless_the_node_is_known_to_be_old(status: bytes) -> None:
    with scripted(node_with(status, NO_FIELD)) as node:
        with pytest.raises(InvalidInput, match="git: unknown key"):
            Connection(node.url).post("/jobs", {})
        with closing(Link(Connection(node.url).address())) as link, pytest.raises(LinkRefused, match="unknown key"):
            link.post("/trees")


def test_node_is_asked_once_and_only_after_it_has_rejected_a_route_or_field() -> None:
    missing_job = reply(404, detail="there is no job", field="id")
    with scripted(reply(), missing_job, NO_ROUTE, STATUS, NO_ROUTE) as node:
        connection = Connection(node.url)
        connection.get("/a")
        for path in ("/b", "/c", "/d"):
            with pytest.raises(Refused):
                connection.get(path)
    assert [request.path.partition("?")[0] for request in node.requests] == ["/a", "/b", "/c", "/status", "/d"]


def test_every_kind_of_request_has_the_level() -> None:
    with scripted(reply()) as node:
        connection = Connection(node.url)
        connection.get("/read")
        connection.post("/write", {})
        connection.node.probe("/health", connection.policy.read)
        with connection.stream("/stream"), closing(Link(connection.address())) as link:
            link.post("/trees")
    assert [request.headers[LEVEL_HEADER] for request in node.requests] == [str(LEVEL)] * 5
