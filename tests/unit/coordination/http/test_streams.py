"""Event and log streams resume through another node without repeating or losing anything."""

from __future__ import annotations

import json
from contextlib import closing
from itertools import islice

import pytest

from coordination.http.link import Link
from p2p import Client
from tests.support.inside import p2pctl
from tests.support.servers.scripted_node import CRASH, HANG_UP, reply, scripted

HEAD, REPLAYED = b"HTTP/1.1 200 OK\r\n\r\n", b": replayed\n\n"


def events(first_number: int, *jobs: tuple[str, float]) -> bytes:
    return b"".join(
        f"id: {number}\nevent: WORK_QUEUED\ndata: {json.dumps({'at': at, 'job': job})}\n\n".encode()
        for number, (job, at) in enumerate(jobs, first_number)
    )


def log(offset: int, data: bytes, length: int) -> bytes:
    head = f"HTTP/1.1 200 OK\r\nX-P2P-Attempt: 2\r\nX-P2P-Log-Offset: {offset}\r\nContent-Length: {length}\r\n\r\n"
    return head.encode() + data


def test_events_resume_by_time_on_a_node_with_other_numbers() -> None:
    history = HEAD + events(900, ("old", 1)) + REPLAYED
    other = HEAD + events(5, ("old", 1), ("a", 2), ("b", 2)) + REPLAYED + events(8, ("c", 3))
    with scripted(history, HEAD + events(901, ("a", 2)), CRASH) as a, scripted(other, HEAD + events(9, ("d", 3))) as b:
        found = [event["job"] for event in islice(Client([a.url, b.url]).events(), 4)]
    assert found == ["a", "b", "c", "d"]
    assert [request.path for request in b.requests] == ["/events?after=0", "/events?after=8"]


@pytest.mark.parametrize("others", [[f"{n:022}" for n in range(50_000)], ["€" * 999]])
def test_events_of_more_jobs_than_a_request_can_name_are_filtered_by_the_client(others: list[str]) -> None:
    lost, of_node = b'event: LOST\ndata: {"events": 7}\n\n', b'event: NODE_JOINED\ndata: {"at": 1}\n\n'
    new = of_node + events(1, ("ab", 1), ("a", 2), ("b.1", 3), ("b.2", 4), ("c.5", 5)) + lost
    with scripted(HEAD + REPLAYED, HEAD + new) as node:
        found = islice(Client(node.url).events(iter([*others, "a", "b.2", "c"]), group="g"), 4)
        assert [event.get("job", event["event"]) for event in found] == ["a", "b.2", "c.5", "LOST"]
    assert node.requests[0].path == "/events?group=g&after=0"


def test_events_of_a_few_jobs_are_filtered_by_the_node() -> None:
    with scripted(HEAD + REPLAYED, HEAD + events(1, ("b", 1))) as node:
        assert next(Client(node.url).events(["a", "b"]))["job"] == "b"
    assert node.requests[0].path == "/events?jobs=a%2Cb&after=0"


def test_p2pctl_follows_events_through_another_node() -> None:
    other = HEAD + events(5, ("a", 2), ("b", 3)) + REPLAYED
    with scripted(HEAD + events(900, ("a", 2)) + REPLAYED, CRASH) as a, scripted(other, reply(401, detail="stop")) as b:
        said = p2pctl("cluster", "events", "-f", "--json", P2P_URL=f"{a.url},{b.url}")
    assert [json.loads(line).get("job") for line in said.out.splitlines()] == ["a", "b", None]
    assert f"using {b.url}" in said.err


def test_log_resumes_in_the_middle_of_a_character() -> None:
    text = "one\nt€o\nthree".encode()
    with scripted(log(0, text[:6], len(text)), CRASH) as a, scripted(log(6, text[6:], len(text) - 6)) as b:
        assert list(Client([a.url, b.url]).logs("j1")) == ["one\n", "t€o\n", "three"]
    assert "attempt=2&offset=6" in b.requests[0].path


def test_download_leaves_a_node_that_accepts_connections_but_does_not_respond() -> None:
    with scripted(HANG_UP) as a, scripted(reply(tree="b")) as b:
        link = Link(Client([a.url, b.url]).connection.address())
        with closing(link), link.get("/trees/x") as response:
            assert json.load(response) == {"tree": "b"}


def test_error_about_another_node_is_not_announced_as_a_failover(caplog) -> None:
    away = reply(503, detail="node n3 is unreachable", field="node")
    with scripted(away, log(0, b"a\n", 2)) as a, scripted(log(0, b"b\n", 2)) as b:
        client = Client([a.url, b.url])
        assert [*client.logs("j1"), *client.logs("j1")] == ["b\n", "a\n"]
    assert "unavailable" not in caplog.text


def test_log_shortened_by_a_power_cut_is_not_repeated() -> None:
    shortened = log(0, b"one\n", 4).replace(b"\r\n", b"\r\nX-P2P-Log-Incomplete: 1\r\n", 1)
    with scripted(log(0, b"one\ntwo\n", 99), reply(416), shortened) as a, pytest.warns(match="may be incomplete"):
        assert list(Client(a.url).logs("j1")) == ["one\n", "two\n"]
