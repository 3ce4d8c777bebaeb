"""Forwarding to the leader, with real APIs on loopback, elections during requests, and hostile clients."""

from __future__ import annotations

import asyncio
import gzip
import json
import time
from collections.abc import AsyncIterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import msgpack
import pytest
from aiohttp import web

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer
from p2p.api.server import forward
from p2p.cli.client import CliClient
from p2p.cluster.leader_tracker import KnownLeader
from p2p.system.ids import NodeId, Term
from tests.support.patience import patient
from tests.support.ports import free_port
from tests.unit.coordination.drive import new_job
from tests.unit.p2p.api.boxes import TOKEN, Box, Boxes, boxes, failed

JOB = {"command": ["true"]}
OFFER = Offer(node="w9", cpus=1)
LATE = {"X-P2P-Deadline-Ms": "600000"}  # longer than the test's timeout


def soon() -> dict[str, str]:
    """A deadline that is long enough to reach the leader, but not to wait for one."""
    return {"X-P2P-Deadline-Ms": str(int(patient(0.4) * 1_000))}


@pytest.fixture
async def three(tmp_path: Path) -> AsyncIterator[Boxes]:
    async with boxes(tmp_path) as made:
        yield made


@pytest.fixture
async def led(three: Boxes) -> Boxes:
    """`a` leads, and all know it."""
    await three.elect(three.a)
    return three


def dead_address() -> str:
    return f"127.0.0.1:{free_port()}"


# -- where a request is served -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/jobs", JOB),
        ("GET", "/jobs", None),
        ("GET", "/jobs?limit=5&state=pending", None),
        ("GET", "/populator", None),
        ("POST", "/populator/populate", {"force": True}),
        ("POST", "/alerts", {"name": "x"}),
        ("POST", "/work_queue/clear", {}),
        ("GET", "/admin/voters", None),
        ("GET", "/work_queue_status", None),
    ],
)
async def test_follower_forwards_to_the_leader(led: Boxes, method: str, path: str, body: Any) -> None:
    answer = await led.b.ask(method, path, body)
    assert answer.status in (200, 201), answer
    assert led.a.asked == [(method, path)]


@pytest.mark.parametrize("path", ["/", "/health", "/ready", "/status", "/daemons", "/metrics"])
async def test_node_local_endpoints_are_not_forwarded(led: Boxes, path: str) -> None:
    assert (await led.b.ask("GET", path)).status == 200
    assert led.a.asked == []


async def test_index_is_served_locally(led: Boxes) -> None:
    assert (await led.b.ask("GET", "/")).body["node_id"] == "b"


async def test_unknown_path_or_method_is_rejected_locally(led: Boxes) -> None:
    answer = await led.b.ask("PUT", "/jobs/x/cancel", {}, headers=soon())
    assert (answer.status, answer.headers["allow"]) == (405, "POST")
    assert (await led.b.ask("GET", "/there/is/none", headers=soon())).status == 404
    assert led.a.asked == []


async def test_node_marks_are_stored_by_the_leader(led: Boxes) -> None:
    led.a.context.dispatcher.placement.update_capacity(WorkerCapacity(OFFER, None, 0))
    answer = await led.b.ask("POST", f"/nodes/{OFFER.node}/drain", {"reason": "it is old"})
    assert (answer.status, answer.body["node"], answer.body["draining"]) == (200, OFFER.node, True)
    assert led.a.dispatcher.maintenance.marks[OFFER.node].reason == "it is old"
    assert (await led.b.ask("POST", "/nodes/nobody/drain", {})).status == 404


async def test_nodes_are_listed_without_a_leader_or_a_copy(three: Boxes) -> None:
    three.b.cluster.copy = False
    assert (await three.b.ask("GET", "/nodes")).status == 200


async def test_leader_response_is_passed_back_unchanged(led: Boxes) -> None:
    at_leader = await led.a.ask("POST", "/jobs", JOB)
    answer = await led.b.ask("POST", "/jobs", JOB)
    assert (answer.status, set(answer.body)) == (201, {"id", "number", "created"})
    assert answer.headers["location"] == f"/jobs/{answer.body['id']}"
    ours = {"date", "server", "content-length"}
    assert set(answer.headers) - ours == set(at_leader.headers) - ours
    missing = await led.b.ask("GET", "/jobs/none")
    assert (missing.status, missing.headers["content-type"]) == (404, "application/problem+json")


async def test_msgpack_stays_msgpack(led: Boxes) -> None:
    packed = {"Content-Type": "application/msgpack"}
    answer = await led.b.ask("POST", "/jobs", raw=msgpack.packb(JOB), headers=packed)
    assert answer.status == 201
    assert set(msgpack.unpackb(answer.body)) == {"id", "number", "created"}


async def test_compressed_body_is_decompressed_once(led: Boxes) -> None:
    """aiohttp decompresses it on arrival, so forwarding the Content-Encoding header would make it unreadable."""
    headers = {"Content-Encoding": "gzip"}
    answer = await led.b.ask("POST", "/jobs", raw=gzip.compress(json.dumps(JOB).encode()), headers=headers)
    assert answer.status == 201, answer
    assert "content-encoding" not in led.a.heads[0]


async def test_head_is_a_get_without_a_body(led: Boxes) -> None:
    got = await led.b.ask("GET", "/jobs")
    answer = await led.b.ask("HEAD", "/jobs")
    assert (answer.status, answer.body) == (200, b"")
    assert led.a.asked[-1] == ("HEAD", "/jobs")
    assert abs(int(answer.headers["content-length"]) - len(json.dumps(got.body, separators=(",", ":")))) < 20


async def test_oversized_body_is_not_forwarded(led: Boxes) -> None:
    answer = await led.b.ask("POST", "/jobs", raw=b" " * ((16 << 20) + 1))
    assert answer.status == 413
    assert led.a.asked == []


async def test_100_continue_is_sent_once(led: Boxes) -> None:
    body = json.dumps(JOB).encode()
    head = f"POST /jobs HTTP/1.1\r\nHost: {led.b.address}\r\nContent-Type: application/json\r\nConnection: close\r\n"
    told = await led.b.raw(f"{head}Expect: 100-continue\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body)
    assert told.startswith(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201")
    assert "expect" not in led.a.heads[0]


async def test_validation_errors_of_the_leader_are_passed_back(led: Boxes) -> None:
    answer = await led.b.ask("POST", "/jobs", {"command": ["true"], "priority": 101})
    assert (answer.status, answer.body["field"]) == (422, "priority")
    assert (await led.b.ask("POST", "/jobs", raw=b"{", headers={})).status == 400


# -- hostile clients ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "target",
    [
        "x:@{evil}/jobs",
        "http://{evil}/work_queue/stuck",
        "//{evil}/jobs",
        "@{evil}/jobs",
        "/\\{evil}/jobs",
        "/jobs%00",
        "/jobs\xff",
    ],
)
async def test_request_target_cannot_send_the_token_to_another_host(tmp_path: Path, target: str) -> None:
    """Appended to the leader's address, ``x:@evil/`` would make evil the URL's host, and send it the cluster token. The
    C parser already rejects some of these targets."""
    async with boxes(tmp_path, token=TOKEN) as made:
        await made.elect(made.a)
        evil: list[dict[str, str]] = []

        async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            evil.append({"said": (await reader.read(4096)).decode("latin-1")})
            writer.close()

        server = await asyncio.start_server(listen, "127.0.0.1", 0)
        where = "{}:{}".format(*server.sockets[0].getsockname())
        async with server:
            line = f"GET {target.format(evil=where)} HTTP/1.1\r\nHost: {made.b.address}\r\nConnection: close\r\n\r\n"
            told = await made.b.raw(line.encode("latin-1"))
        assert evil == []
        assert int(told.split()[1]) in (200, 400, 403, 404), told  # an absolute target is reduced to its path


async def test_internal_headers_from_clients_are_not_trusted(tmp_path: Path) -> None:
    async with boxes(tmp_path, token=TOKEN) as made:
        await made.elect(made.a)
        lies = {
            "x-p2p-hops": "1",
            "X-P2P-Forwarded-By": "a",
            "x-p2p-direct": "1",
            "x-p2p-not-leader": "1",
            "Origin": f"http://{made.b.address}",
            "Keep-Alive": "1",
            "TE": "trailers",
            "X-Mine": "stays",
            "X-Hop": "goes",
            "Connection": "keep-alive, X-Hop",
        }
        refused = await made.b.ask("POST", "/jobs", JOB, headers=lies)
        assert refused.status == 401
        assert made.a.asked == []
        answer = await made.b.ask("POST", "/jobs", JOB, headers=lies | {"authorization": f"bearer {TOKEN}"})
        assert answer.status == 201, answer
        (head,) = made.a.heads
        assert (head["x-p2p-hops"], head["x-p2p-forwarded-by"]) == ("2", "b")
        assert head["authorization"] == f"Bearer {TOKEN}"
        assert head["host"] == made.a.address
        assert head["x-mine"] == "stays"
        assert not {"x-p2p-direct", "x-p2p-not-leader", "origin", "te", "x-hop", "keep-alive"} & set(head)


async def test_header_names_are_case_insensitive(led: Boxes) -> None:
    """Many clients send lower-case names, which must not be duplicated when forwarding."""
    headers = {"idempotency-key": "k1", "x-p2p-deadline-ms": "5000", "x-p2p-hops": "0"}
    first = await led.b.ask("POST", "/jobs", JOB, headers=headers)
    again = await led.c.ask("POST", "/jobs", JOB, headers=headers)
    assert (first.status, again.status) == (201, 200), (first, again)
    assert first.body["id"] == again.body["id"]


async def test_two_idempotency_keys_are_rejected_on_every_node(led: Boxes) -> None:
    two = "Idempotency-Key: k1\r\nIdempotency-Key: k2\r\n"
    head = f"POST /jobs HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n{two}Connection: close\r\n"
    body = json.dumps(JOB).encode()
    for box in (led.a, led.b):
        request = head.replace("Host: x", f"Host: {box.address}") + f"Content-Length: {len(body)}\r\n\r\n"
        assert b"HTTP/1.1 422" in await box.raw(request.encode() + body)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("X-P2P-Hops", "-1"),
        ("X-P2P-Hops", "999"),
        ("X-P2P-Hops", "²"),
        ("X-P2P-Deadline-Ms", "soon"),
        ("X-P2P-Deadline-Ms", "1e3"),
        ("X-P2P-Deadline-Ms", "9999999999"),
    ],
)
async def test_malformed_internal_header_is_named_in_the_error(led: Boxes, name: str, value: str) -> None:
    line = f"GET /jobs HTTP/1.1\r\nHost: {led.b.address}\r\n{name}: {value}\r\nConnection: close\r\n\r\n"
    told = await led.b.raw(line.encode())
    assert b"HTTP/1.1 400" in told
    assert name.encode() in told


async def test_redirect_from_the_leader_is_not_followed(led: Boxes) -> None:
    async def elsewhere(request: web.Request) -> None:
        raise web.HTTPTemporaryRedirect(f"http://{led.c.address}/jobs")

    led.a.before = elsewhere
    answer = await led.b.ask("GET", "/jobs")
    assert answer.status == 307
    assert led.c.asked == []


# -- leader changes ----------------------------------------------------------------------------------------------------


async def test_write_without_a_leader_gets_503_by_its_deadline(three: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forward, "WRITE_SECONDS", 600)
    began = time.monotonic()
    answer = await three.b.ask("POST", "/jobs", JOB, headers=soon())
    assert answer.status == 503
    assert time.monotonic() - began > 0.05
    assert "nothing was done" in answer.detail
    assert answer.headers["retry-after"] == "1"
    assert answer.body["idempotency_key"]


async def test_a_read_waits_two_seconds_for_a_leader(three: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forward, "READ_SECONDS", 0.3)
    monkeypatch.setattr(forward, "WRITE_SECONDS", 600)
    answer = await three.b.ask("GET", "/jobs")
    assert (answer.status, "retry-after" in answer.headers) == (503, True)


async def test_request_during_an_election_succeeds_after_it(three: Boxes) -> None:
    asking = asyncio.create_task(three.b.ask("POST", "/jobs", JOB))
    while not three.b.asked:
        await asyncio.sleep(0)
    await three.elect(three.c)
    assert (await asking).status == 201
    assert len(three.jobs()) == 1


async def test_new_leader_responds_once_its_dispatcher_is_open(three: Boxes) -> None:
    three.a.leadership.learn(KnownLeader(Term(1), NodeId("a"), three.a.address))
    asking = asyncio.create_task(three.a.ask("POST", "/jobs", JOB))
    while not three.a.asked:
        await asyncio.sleep(0)
    await three.a.lead()
    assert (await asking).status == 201


async def test_request_to_a_dead_leader_goes_to_its_successor(three: Boxes) -> None:
    three.b.leadership.learn(KnownLeader(Term(1), NodeId("x"), dead_address()))
    asking = asyncio.create_task(three.b.ask("POST", "/work_queue/clear", {}))  # no key, but certainly not executed
    while not three.b.asked:
        await asyncio.sleep(0)
    await three.elect(three.a, heard_by="a b") if three.term else None
    three.term = 1
    await three.elect(three.a)
    assert (await asking).status == 200


@pytest.mark.parametrize("at", ["a", "b"], ids=["asked at the leader", "asked at a follower"])
@pytest.mark.parametrize("how", ["committed_and_deposed", "lost_and_deposed", "refused_and_deposed"])
async def test_submission_is_neither_duplicated_nor_lost(led: Boxes, at: str, how: str) -> None:
    """The leader is deposed mid-request. The job exists once, whether or not a majority had it."""
    led.inject(led.a, getattr(led, how))
    asking = asyncio.create_task(getattr(led, at).ask("POST", "/jobs", JOB))
    while led.leader is not None:
        await asyncio.sleep(0.001)
    await led.elect(led.c)
    answer = await asking
    assert answer.status in (200, 201), answer
    assert led.jobs() == [answer.body["id"]]


@pytest.mark.parametrize("at", ["a", "b"])
async def test_unknown_outcome_is_504_and_never_503(led: Boxes, at: str) -> None:
    """No successor is elected. A 503 would claim that nothing was done, but the job exists."""
    led.inject(led.a, led.committed_and_deposed)
    answer = await getattr(led, at).ask("POST", "/jobs", JOB, headers=soon() | {"Idempotency-Key": "mine"})
    assert answer.status == 504
    assert answer.body["idempotency_key"] == "mine"
    assert "may have been done" in answer.detail
    assert len(led.jobs()) == 1


@pytest.mark.parametrize("at", ["b", "c"], ids=["asked at a follower", "asked at the next leader"])
async def test_rejected_retry_leaves_the_first_outcome_unknown(led: Boxes, at: str) -> None:
    led.inject(led.a, led.committed_and_deposed)
    led.c.dispatcher.submitter.disk_low = True
    asking = asyncio.create_task(getattr(led, at).ask("POST", "/jobs", JOB))
    while led.leader is not None:
        await asyncio.sleep(0.001)
    await led.elect(led.c)
    answer = await asking
    assert answer.status == 504, answer
    assert answer.body["idempotency_key"]


@pytest.mark.parametrize("at", ["a", "b"])
@pytest.mark.parametrize("keyed", [False, True], ids=["", "with a key that means nothing here"])
async def test_unkeyed_write_is_not_retried_after_an_unknown_outcome(led: Boxes, at: str, keyed: bool) -> None:
    led.inject(led.a, led.lost_and_deposed)
    headers = {"Idempotency-Key": "k"} if keyed else {}
    asking = asyncio.create_task(getattr(led, at).ask("POST", "/work_queue/clear", {}, headers=headers))
    while led.leader is not None:
        await asyncio.sleep(0.001)
    await led.elect(led.c)
    assert (await asking).status == 504
    assert not any(isinstance(command, c.Clear) for command in led.queue.commands)


async def test_write_that_was_certainly_not_executed_is_retried(led: Boxes) -> None:
    led.inject(led.a, led.refused_and_deposed)
    asking = asyncio.create_task(led.b.ask("POST", "/work_queue/clear", {}))
    while led.leader is not None:
        await asyncio.sleep(0.001)
    await led.elect(led.c)
    assert (await asking).status == 200


@pytest.mark.parametrize("at", ["a", "b"], ids=["asked at the leader", "asked at a follower"])
@pytest.mark.parametrize("error", [Refused(503, "this node does not lead"), OutcomeUnknown("deposed")], ids=str)
async def test_request_is_retried_while_a_deposed_dispatcher_is_still_open(
    led: Boxes, at: str, error: Exception
) -> None:
    """The replica steps down first, so for a moment the dispatcher is open but cannot write."""
    again = asyncio.Event()

    def fallen(box: Box, body: bytes) -> Future[Any]:
        return failed(error)

    def fallen_still(box: Box, body: bytes) -> Future[Any]:
        again.set()
        return failed(error)

    led.inject(led.a, fallen, *[fallen_still] * 1_000)
    asking = asyncio.create_task(getattr(led, at).ask("POST", "/jobs", JOB, headers=LATE))
    await asyncio.wait({asking, asyncio.create_task(again.wait())}, return_when=asyncio.FIRST_COMPLETED)
    assert not asking.done(), asking
    await led.elect(led.c)
    answer = await asking
    assert answer.status in (200, 201), answer
    assert led.jobs() == [answer.body["id"]]


class Frozen:
    """A leader that accepts a request and then hangs."""

    def __init__(self, box: Box) -> None:
        self.reached, self.thawed = asyncio.Event(), asyncio.Event()
        box.before = self._freeze

    async def _freeze(self, request: web.Request) -> None:
        await request.read()  # once read, it is executed even if the client has disconnected
        self.reached.set()
        await self.thawed.wait()


@pytest.mark.parametrize("keyed", [True, False], ids=["keyed", "not keyed"])
async def test_frozen_leader_is_abandoned_when_a_successor_is_elected(led: Boxes, keyed: bool) -> None:
    frozen = Frozen(led.a)
    path, body = ("/jobs", JOB) if keyed else ("/work_queue/clear", {})
    asking = asyncio.create_task(led.b.ask("POST", path, body, headers=LATE))
    await frozen.reached.wait()
    await led.elect(led.c, heard_by="b c")
    answer = await asking
    frozen.thawed.set()
    assert answer.status == (201 if keyed else 504), answer
    assert led.jobs() == ([answer.body["id"]] if keyed else [])


@pytest.mark.parametrize("key", [{}, {"Idempotency-Key": "mine"}], ids=["without a key", "with a key"])
async def test_rejected_request_is_not_executed_by_a_late_duplicate(tmp_path: Path, key: dict[str, str]) -> None:
    """The first attempt waits in a frozen leader's socket. The next leader rejects the retry, and then the first
    arrives."""
    us = {"Authorization": f"Bearer {TOKEN}"}
    async with boxes(tmp_path, token=TOKEN) as led:
        await led.elect(led.a)
        job = (await led.a.ask("POST", "/jobs", JOB, headers=us)).body["id"]
        frozen = Frozen(led.a)
        asking = asyncio.create_task(led.b.ask("POST", f"/jobs/{job}/retry", {}, headers=us | LATE | key))
        await frozen.reached.wait()
        await led.elect(led.c, heard_by="b c")
        assert (await asking).status == 409  # it is pending
        assert (await led.c.ask("POST", f"/jobs/{job}/cancel", {}, headers=us)).status == 200
        led.a.leadership.learn(led.c.leadership.leader)
        over = led.a.answered
        frozen.thawed.set()
        while led.a.answered == over:
            await asyncio.sleep(0.001)
        assert led.c.asked.count(("POST", f"/jobs/{job}/retry")) == 2  # the duplicate did arrive
        assert led.queue.state.pending_total == 0
        again = await led.b.ask("POST", f"/jobs/{job}/retry", {}, headers=us | key)
        assert again.status == 200, "a new request with the same key is evaluated again"


@pytest.mark.parametrize("again_at", ["b", "c"], ids=["asked again at a follower", "asked again at the leader"])
async def test_rejected_named_request_is_not_executed_by_its_first_attempt(tmp_path: Path, again_at: str) -> None:
    """The caller got no response and retried, as p2pctl does. Only the second attempt was rejected."""
    us = {"Authorization": f"Bearer {TOKEN}"}
    order = us | LATE | {"Idempotency-Key": "mine", "X-P2P-Asked-As": "mine"}
    async with boxes(tmp_path, token=TOKEN) as led:
        await led.elect(led.a)
        job = (await led.a.ask("POST", "/jobs", JOB, headers=us)).body["id"]
        retry = ("POST", f"/jobs/{job}/retry")
        frozen = Frozen(led.a)
        first = {"X-P2P-Hops": "1", "X-P2P-Forwarded-By": "d"}  # forwarded by a node that has since gone
        asking = asyncio.create_task(led.a.ask(*retry, {}, headers=order | first))
        await frozen.reached.wait()
        await led.elect(led.c, heard_by="b c")
        assert (await getattr(led, again_at).ask(*retry, {}, headers=order)).status == 409
        assert (await led.c.ask("POST", f"/jobs/{job}/cancel", {}, headers=us)).status == 200
        led.a.leadership.learn(led.c.leadership.leader)
        frozen.thawed.set()
        assert (await asking).status == 409
        assert led.c.asked.count(retry) == 2
        assert led.queue.state.pending_total == 0


@pytest.mark.parametrize("again_at", ["b", "c"], ids=["asked again at a follower", "asked again at the leader"])
async def test_rejection_also_blocks_an_earlier_request_with_the_same_key(tmp_path: Path, again_at: str) -> None:
    """Like `curl` with a key but no request name: it timed out, retried on another node, and was rejected."""
    us = {"Authorization": f"Bearer {TOKEN}"}
    order = us | LATE | {"Idempotency-Key": "mine"}
    async with boxes(tmp_path, token=TOKEN) as led:
        await led.elect(led.a)
        job = (await led.a.ask("POST", "/jobs", JOB, headers=us)).body["id"]
        retry = ("POST", f"/jobs/{job}/retry")
        frozen = Frozen(led.a)
        asking = asyncio.create_task(led.b.ask(*retry, {}, headers=order | soon()))
        await frozen.reached.wait()
        assert (await asking).status == 504
        await led.elect(led.c, heard_by="b c")
        assert (await getattr(led, again_at).ask(*retry, {}, headers=order)).status == 409
        assert (await led.c.ask("POST", f"/jobs/{job}/cancel", {}, headers=us)).status == 200
        led.a.leadership.learn(led.c.leadership.leader)
        over = led.a.answered
        frozen.thawed.set()
        while led.a.answered == over:
            await asyncio.sleep(0.001)
        assert led.c.asked.count(retry) == 2, "the duplicate did arrive"
        assert led.queue.state.pending_total == 0
        again = await led.b.ask(*retry, {}, headers=order)
        assert again.status == 200, "a request sent after the rejection is evaluated again"


async def test_time_in_the_socket_counts_toward_the_age_of_a_request(led: Boxes) -> None:
    job = (await led.a.ask("POST", "/jobs", JOB)).body["id"]
    order, key = ("POST", f"/jobs/{job}/retry"), {"Idempotency-Key": "mine"}
    assert (await led.b.ask(*order, {}, headers=key)).status == 409
    assert (await led.b.ask("POST", f"/jobs/{job}/cancel", {})).status == 200
    led.c.seconds_in_socket = 60.0
    assert (await led.c.ask(*order, {}, headers=key)).status == 409
    led.c.seconds_in_socket = 0.0
    assert (await led.c.ask(*order, {}, headers=key)).status == 200


async def test_single_voter_remembers_rejected_requests(led: Boxes) -> None:
    """The caller's own earlier connection may deliver a late duplicate too."""
    led.a.voters = led.a.voters[:1]
    job = (await led.a.ask("POST", "/jobs", JOB)).body["id"]
    order = {"Idempotency-Key": "mine", "X-P2P-Asked-As": "mine"}
    assert (await led.a.ask("POST", f"/jobs/{job}/retry", {}, headers=order)).status == 409
    assert (await led.a.ask("POST", f"/jobs/{job}/cancel", {})).status == 200
    assert (await led.a.ask("POST", f"/jobs/{job}/retry", {}, headers=order)).status == 409


async def test_p2pctl_keeps_the_request_name_across_retries(led: Boxes) -> None:
    """The name prevents a late duplicate from executing a request that was rejected."""

    async def hang_up(request: web.Request) -> None:
        assert request.transport is not None
        if len(led.a.asked) == 1:
            request.transport.abort()

    led.a.before = hang_up
    client = CliClient(f"http://{led.a.address}", None)
    for _ in range(2):
        await asyncio.to_thread(client.post_once, "/jobs", JOB)
    names = [head.get("x-p2p-asked-as") for head in led.a.heads]
    assert names[0] == names[1] != names[2]
    assert None not in names


async def test_frozen_leader_does_not_hold_a_read_beyond_its_deadline(led: Boxes) -> None:
    frozen = Frozen(led.a)
    answer = await led.b.ask("GET", "/jobs", headers=soon())
    frozen.thawed.set()
    assert answer.status == 503


async def test_write_to_a_frozen_leader_gets_504_with_its_key(led: Boxes) -> None:
    frozen = Frozen(led.a)
    answer = await led.b.ask("POST", "/jobs", JOB, headers=soon())
    frozen.thawed.set()
    assert answer.status == 504
    assert answer.body["idempotency_key"]


async def test_forwarding_loop_stops_at_the_hop_limit(three: Boxes) -> None:
    three.a.leadership.learn(KnownLeader(Term(1), NodeId("b"), three.b.address))
    three.b.leadership.learn(KnownLeader(Term(1), NodeId("a"), three.a.address))
    answer = await three.a.ask("POST", "/work_queue/clear", {}, headers=soon())
    assert answer.status in (503, 504), "the deadline may pass while one waits for the other"
    passed_on = LATE | {"X-P2P-Hops": "2"}
    assert (await three.a.ask("POST", "/work_queue/clear", {}, headers=passed_on)).status == 503
    hops = {head.get("x-p2p-hops") for head in three.a.heads + three.b.heads}
    assert hops <= {None, "1", "2"}


async def test_follower_mistaken_for_the_leader_forwards_once(led: Boxes) -> None:
    led.b.leadership.learn(KnownLeader(Term(2), NodeId("c"), led.c.address))
    assert (await led.b.ask("POST", "/jobs", JOB)).status == 201
    assert [box.heads[-1]["x-p2p-hops"] for box in (led.c, led.a)] == ["1", "2"]
    deadlines = [int(box.heads[-1]["x-p2p-deadline-ms"]) for box in (led.c, led.a)]
    assert 0 < deadlines[1] <= deadlines[0] <= 10_000


async def test_leader_overload_response_is_passed_back(led: Boxes) -> None:
    def full(box: Box, body: bytes) -> Future[Any]:
        raise Refused(429, "the queue is full")

    led.inject(led.a, full)
    answer = await led.b.ask("POST", "/jobs", JOB)
    assert (answer.status, answer.headers["retry-after"]) == (429, "1")


# -- long-polling claims -----------------------------------------------------------------------------------------------

CLAIM = {"worker": "w", "resources": {"cpus": 1, "memory_mb": 1000}, "max_jobs": 1, "wait_seconds": 30}


async def test_a_claim_may_wait_longer_than_other_requests(led: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forward, "WRITE_SECONDS", 0.05)
    monkeypatch.setattr(forward, "LATE_SECONDS", 0.05)
    asking = asyncio.create_task(led.b.ask("POST", "/worker/claim", CLAIM))
    while not led.a.dispatcher.rounds._parked:
        await asyncio.sleep(0.001)
    late = asyncio.get_running_loop().time() + 0.3
    while asyncio.get_running_loop().time() < late:
        await asyncio.sleep(0.01)
    assert (await led.a.ask("POST", "/jobs", JOB)).status == 201
    answer = await asking
    assert answer.status == 200, answer
    assert len(answer.body["jobs"]) == 1


async def test_disconnected_worker_is_given_no_job(led: Boxes) -> None:
    asking = asyncio.create_task(led.b.ask("POST", "/worker/claim", CLAIM))
    while not led.a.dispatcher.rounds._parked:
        await asyncio.sleep(0.001)
    asking.cancel()
    ((parked,),) = led.a.dispatcher.rounds._parked.values()
    while led.b.context.peers.session.connector._acquired:  # type: ignore[union-attr]
        await asyncio.sleep(0.01)
    assert not parked.future.done()
    assert (await led.a.ask("POST", "/jobs", JOB)).status == 201
    while led.a.dispatcher.rounds._parked:
        await asyncio.sleep(0.001)
    assert led.queue.state.pending_total == 1


# -- stale reads and status endpoints ----------------------------------------------------------------------------------


async def test_stale_read_is_served_locally_and_marked(three: Boxes) -> None:
    answer = await three.b.ask("GET", "/jobs?consistency=stale")
    assert (answer.status, answer.body["as_of"]["consistency"]) == (200, "stale")
    assert answer.headers["x-p2p-consistency"] == "stale"


async def test_a_node_reads_its_own_write_by_its_index(led: Boxes) -> None:
    index = int((await led.a.ask("POST", "/jobs", JOB)).headers["x-p2p-index"])
    answer = await led.b.ask("GET", f"/jobs?min_index={index}")
    assert (answer.status, len(answer.body["jobs"])) == (200, 1)
    assert led.b.asked
    assert [path for _, path in led.a.asked] == ["/jobs"]


async def test_response_index_is_that_of_the_data_read(led: Boxes) -> None:
    """Otherwise a read from another node with that min_index might see older data."""
    read, late = led.a.dispatcher.read, [c.encode(c.Submit(1, (new_job("late"),), "", ""))]

    def after_another(question: Any) -> Any:
        while late:
            led.queue.commit(late.pop())
        return read(question)

    led.a.dispatcher.read = after_another
    answer = await led.a.ask("GET", "/jobs")
    assert [job["id"] for job in answer.body["jobs"]] == ["late"]
    assert answer.body["as_of"]["index"] == int(answer.headers["x-p2p-index"]) == led.queue.state.applied_index


async def test_partitioned_leader_does_not_deny_that_an_entry_exists(
    led: Boxes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its successor may have acknowledged entries that it has never seen."""
    monkeypatch.setattr("p2p.api.server.context.MIN_INDEX_SECONDS", 0.05)
    assert (await led.a.ask("GET", "/jobs?min_index=99999")).status == 409

    async def unconfirmed() -> int:
        raise Refused(503, "no majority answers")

    led.a.context.read_index = unconfirmed
    assert (await led.a.ask("GET", "/jobs?min_index=99999")).status == 503


async def test_min_index_that_is_not_reached_gives_503(led: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2p.api.server.context.MIN_INDEX_SECONDS", 0.05)
    answer = await led.b.ask("GET", "/jobs?min_index=99999")
    assert (answer.status, answer.body["field"]) == (503, "min_index")


@pytest.mark.parametrize(("consistency", "status"), [("linearizable", 409), ("stale", 503)])
async def test_only_a_confirmed_leader_reports_that_an_entry_does_not_exist(
    led: Boxes, monkeypatch: pytest.MonkeyPatch, consistency: str, status: int
) -> None:
    """A deposed or just elected leader may lack acknowledged entries."""
    monkeypatch.setattr("p2p.api.server.context.MIN_INDEX_SECONDS", 0.05)

    async def told(method: str, address: str, path: str, **_: Any) -> Any:
        return {"journal": {"commit_index": 7}, "as_of": {"consistency": consistency}}

    monkeypatch.setattr(led.b.peers, "call", told)
    answer = await led.b.ask("GET", "/jobs?min_index=99999")
    assert (answer.status, answer.body["field"]) == (status, "min_index")


@pytest.mark.parametrize("path", ["/work_queue_status", "/work_assignment_status"])
async def test_status_endpoints_respond_with_or_without_a_leader(three: Boxes, path: str) -> None:
    assert (await three.b.ask("GET", path)).status == 200
    three.b.leadership.learn(KnownLeader(Term(1), NodeId("x"), dead_address()))
    assert (await three.b.ask("GET", path)).status == 200
    await three.elect(three.a)
    assert (await three.b.ask("GET", path)).status == 200
    assert three.a.asked == [("GET", path)]


async def test_status_endpoint_does_not_wait_for_a_frozen_leader(led: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forward, "PAGE_SECONDS", 0.1)
    frozen = Frozen(led.a)
    answer = await led.b.ask("GET", "/work_queue_status")
    frozen.thawed.set()
    assert answer.status == 200
    assert answer.body["as_of"]["consistency"] == "stale"


async def test_node_without_a_copy_reads_another_nodes_copy(three: Boxes) -> None:
    three.b.cluster.copy, three.b.cluster.age = False, float("inf")
    assert (await three.b.ask("GET", "/work_queue_status")).status == 503
    three.b.cluster.others = [(NodeId("x"), dead_address()), (NodeId("c"), three.c.address)]
    for path in ("/work_queue_status", "/jobs?consistency=stale"):
        assert (await three.b.ask("GET", path)).status == 200
    assert [path for _, path in three.c.asked] == ["/work_queue_status", "/jobs?consistency=stale"]


async def test_age_without_a_copy_is_null_and_not_infinity(three: Boxes) -> None:
    three.b.cluster.copy, three.b.cluster.age = False, float("inf")
    told = await three.b.raw(f"GET /nodes HTTP/1.1\r\nHost: {three.b.address}\r\nConnection: close\r\n\r\n".encode())
    assert b"Infinity" not in told
    assert b'"age_seconds":null' in told


async def test_job_id_in_a_log_path_cannot_leave_the_folder(three: Boxes) -> None:
    secret = three.b.folder.parent / "secret.1"
    secret.mkdir()
    (secret / "stdout").write_text("secret")
    for name in ("..%2Fsecret", "..%2F..%2Fetc", "%00", "a%2F..%2F..%2Fsecret"):
        answer = await three.b.ask("GET", f"/jobs/{name}/logs?attempt=1", headers={"X-P2P-Direct": "1"})
        assert answer.status == 404, name


async def test_the_log_of_an_arrays_member_is_found_by_its_name(three: Boxes) -> None:
    folder = three.b.folder / "array.7.1"
    folder.mkdir()
    (folder / "stdout").write_text("done")
    answer = await three.b.ask("GET", "/jobs/array.7/logs?attempt=1", headers={"X-P2P-Direct": "1"})
    assert (answer.status, answer.body) == (200, b"done")


@pytest.mark.parametrize("at", ["a", "b"])
async def test_large_response_is_compressed_if_the_client_accepts_gzip(led: Boxes, at: str) -> None:
    """This holds on the leader and on a follower. Responses to other nodes are not compressed."""
    await led.a.ask("POST", "/jobs", {"jobs": [{**JOB, "name": f"number {n}"} for n in range(300)]})
    box = getattr(led, at)
    plain = await box.ask("GET", "/jobs?limit=300", headers={"Accept-Encoding": "identity"})
    assert "content-encoding" not in plain.headers
    head = f"GET /jobs?limit=300 HTTP/1.1\r\nHost: {box.address}\r\nAccept-Encoding: gzip\r\nConnection: close"
    packed = await box.raw(f"{head}\r\n\r\n".encode())
    told, _, body = packed.partition(b"\r\n\r\n")
    assert b"content-encoding: gzip" in told.lower() and b"vary: accept-encoding" in told.lower()
    assert len(body) * 5 < len(json.dumps(plain.body))
    assert json.loads(gzip.decompress(body))["jobs"] == plain.body["jobs"]
    for headers in ({"Accept-Encoding": "gzip", "X-P2P-Direct": "1"}, {"Accept-Encoding": "identity"}):
        assert "content-encoding" not in (await box.ask("GET", "/jobs?limit=300", headers=headers)).headers
    small = await box.ask("GET", "/jobs?limit=1", headers={"Accept-Encoding": "gzip"})
    assert "content-encoding" not in small.headers


async def test_submitter_header_is_forwarded(led: Boxes) -> None:
    """An older follower forwards it too, because it is not one of the headers that nodes set themselves."""
    body = {
        "jobs": [{"command": ["true"]}, {"command": ["true"], "user": "bob"}, {"command": ["true"], "array": "0-1"}]
    }
    told = await led.b.ask("POST", "/jobs", body, headers={"P2P-User": "zo%C3%AB"})
    users = [(await led.a.ask("GET", f"/jobs/{job}")).body["user"] for job in told.body["ids"]]
    assert users == ["zoë", "bob", "zoë"]
