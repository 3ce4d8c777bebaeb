"""Collects cluster facts: queries one node about the cluster, then every member about itself, in parallel.

Each request has a timeout, and all share one deadline, after which a member counts as silent. At most `MAX_VISITS`
members are queried, starting with voters and unhealthy nodes.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from coordination.errors import CoordinationError, InvalidInput
from coordination.http.connection import Connection, ConnectionPolicy
from coordination.http.endpoint import NETWORK_ERRORS, Endpoint, HandshakeTimeout, bearer, exchange, reason
from coordination.http.events import EventStream, StreamedEvent
from coordination.http.local_accounts import ForeignPort
from coordination.http.target import NeedsTls, Target
from coordination.http.target import is_this_machine as is_local_host
from coordination.links import FAR_SECONDS
from coordination.releases import NEEDS_TLS
from p2p.cli.doctor import reading
from p2p.cli.doctor.facts import ClockOffset, ClusterFacts, ContactOutcome, ExaminedMember, Visit
from p2p.cli.output.shapes import number, plain, table, whole_or_none
from p2p.cli.parallel import at_once

CONNECT_SECONDS = 1.5  # enough for a far node even if the first packet is lost
ANSWER_SECONDS = 1.5
WHOLE_SECONDS = 4.0  # for all requests together
FAR_FACTOR = 4  # these limits are this much longer once a node is known to be far
TWO_LOOKS_SECONDS = 1.0  # minimum time between the two reads of the term
MAX_VISITS = 250
PENDING_LOOKED_AT = 50
NO_LEADER = 503  # other checks report that
SPEAKS_TLS = "it needs TLS, and the client has neither the cluster token nor a CA"
NO_RESPONSE = "it accepts connections but does not respond"
Progress = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class NodeReply:
    """The result of one request. `status` is the HTTP status, 0 without a response; `began` and `ended` are unix
    seconds of this machine's clock."""

    outcome: ContactOutcome
    why: str = ""
    status: int = 0
    body: dict[str, Any] = field(default_factory=dict)
    began: float = 0.0
    ended: float = 0.0

    @property
    def well(self) -> bool:
        return self.outcome is ContactOutcome.ANSWERED and 200 <= self.status < 300


@dataclass(slots=True)
class Asker:
    """Sends requests with the cluster's token, all before one deadline (monotonic seconds)."""

    target: Target
    deadline: float
    urls: dict[str, str] = field(default_factory=dict)  # of the addresses that the user has named
    factor: int = 1

    def allow_for(self, round_trip_seconds: float) -> None:
        if round_trip_seconds >= FAR_SECONDS and self.factor == 1:
            self.factor = FAR_FACTOR
            self.deadline += (FAR_FACTOR - 1) * WHOLE_SECONDS

    def at(self, address: str) -> Target:
        """Raises InvalidInput."""
        return self.target.at(self.urls.get(address, address))

    def get(self, address: str, path: str) -> NodeReply:
        """Returns network errors as the reply's `outcome`; never raises them. `address` is HOST:PORT."""
        left = self.deadline - time.monotonic()
        if left <= 0:
            return NodeReply(ContactOutcome.SILENT, "no time was left for the request")
        try:
            target = self.at(address)
            # /health needs no token, so it shows what listens at the address before a token is sent there.
            target = replace(target, token=None) if path == "/health" else target
            connection = target.connect(target.nodes[0], min(self.factor * CONNECT_SECONDS, left))
        except InvalidInput as error:
            return NodeReply(ContactOutcome.NO_ROUTE, plain(error.detail))
        except NeedsTls:
            return NodeReply(ContactOutcome.TLS, SPEAKS_TLS)
        except ForeignPort as error:
            return NodeReply(ContactOutcome.NOT_A_NODE, error.detail)
        except NETWORK_ERRORS as error:
            if isinstance(error, ssl.SSLCertVerificationError) and self.target.verifies_by_token:
                return NodeReply(ContactOutcome.ANSWERED, "it has another cluster token", 401)
            return NodeReply(*_connection_failure(error, self.factor * CONNECT_SECONDS))
        try:
            connection.sock.settimeout(max(0.05, min(self.factor * ANSWER_SECONDS, self.deadline - time.monotonic())))
            began = time.time()
            status, body = exchange(connection, "GET", path, bearer(target.token))
        except TimeoutError:
            return NodeReply(ContactOutcome.HANGS, NO_RESPONSE)
        except (*NETWORK_ERRORS, ValueError) as error:
            return NodeReply(ContactOutcome.NOT_A_NODE, plain(error) or type(error).__name__)
        finally:
            connection.close()
        if body is None:
            return NodeReply(ContactOutcome.NOT_A_NODE, f"HTTP {status}, and the response is not from a node")
        if status == 400 and body.get("code") == NEEDS_TLS:  # with a token, the request would have used TLS
            status = 401
        return NodeReply(ContactOutcome.ANSWERED, "", status, body, began, time.time())


def _connection_failure(error: Exception, seconds: float) -> tuple[ContactOutcome, str]:
    if isinstance(error, ssl.SSLError):
        return ContactOutcome.TLS, plain(reason(error))
    if isinstance(error, HandshakeTimeout):
        return ContactOutcome.HANGS, NO_RESPONSE
    if isinstance(error, TimeoutError):
        return ContactOutcome.SILENT, f"no connection within {seconds:g} s"
    why = plain(getattr(error, "strerror", None) or error)
    if isinstance(error, ConnectionRefusedError):
        return ContactOutcome.REFUSED, why
    return ContactOutcome.NO_ROUTE, why


def ask_cluster(
    address: str, target: Target, say: Progress = lambda words: None, *, scheme: str = "http"
) -> ClusterFacts | Visit:
    """Collect the facts from the node at `address` and the other members. If that node fails, return the failed
    visit."""
    begun = time.monotonic()
    asker = Asker(target, begun + WHOLE_SECONDS, {address: f"{scheme}://{address}"})
    say(f"querying {address}")
    visit, first = visit_node(asker, address)
    if visit.token is False and visit.report is None and target.token:  # reads from its machine may need no token
        asker = replace(asker, target=replace(target, token=None))
        visit, first = visit_node(asker, address)
        visit = replace(visit, token=False)
    if visit.report is None:
        return visit
    pages = (
        "/admin/voters",
        "/work_queue_status",
        "/nodes",
        f"/jobs?state=pending&limit={PENDING_LOOKED_AT}",
        "/alerts",
        "/admin/archive",
        "/work_queue/slow_nodes",
        "/confinement",
        "/populator",
        "/config_drift",
    )
    say("querying the voters, the queue and the nodes")
    calls: list[Callable[[], Any]] = [partial(asker.get, address, path) for path in pages]
    calls.append(lambda: elections(asker, address))
    *replies, changes = at_once(calls, asker.deadline)
    by_page = {
        path.partition("?")[0]: reply if reply is not None else NodeReply(ContactOutcome.SILENT)
        for path, reply in zip(pages, replies, strict=True)
    }
    facts = reading.cluster(visit.report, first, {path: reply.body for path, reply in by_page.items() if reply.well})
    facts = replace(
        facts,
        on_member=is_this_machine(address),
        token_given=target.token is not None,
        token=visit.token,
        elections=changes,
        unanswered=tuple(path for path, reply in by_page.items() if not reply.well and reply.status != NO_LEADER),
    )
    for member in facts.members:
        asker.allow_for(member.network.get("round_trip_seconds") or 0.0)
    members, left_out = _visited(asker, facts.members, say)
    time.sleep(max(0.0, min(begun + TWO_LOOKS_SECONDS, asker.deadline) - time.monotonic()))
    later = asker.get(address, "/status?consistency=stale")
    term = whole_or_none(later.body.get("term")) if later.well else None
    return replace(facts, members=members, not_visited=left_out, term_later=term)


def _visited(
    asker: Asker, members: tuple[ExaminedMember, ...], say: Progress
) -> tuple[tuple[ExaminedMember, ...], int]:
    def urgency(member: ExaminedMember) -> tuple[bool, bool, str]:
        return member.role == "worker", member.state == "alive", member.node

    dialable = sorted((m for m in members if m.address and m.state != "left"), key=urgency)
    chosen = dialable[:MAX_VISITS]
    count = 0

    def count_visit() -> None:
        nonlocal count
        count += 1
        say(f"querying the nodes: {count} of {len(chosen)}")

    calls: list[Callable[[], Any]] = [partial(visit_node, asker, str(m.address)) for m in chosen]
    timed_out = Visit(outcome=ContactOutcome.SILENT, why="no response before the deadline")
    answers = at_once(calls, asker.deadline, count_visit)
    visits = {m.node: answer[0] if answer is not None else timed_out for m, answer in zip(chosen, answers, strict=True)}
    return tuple(replace(m, visit=visits.get(m.node)) for m in members), len(dialable) - len(chosen)


def visit_node(asker: Asker, address: str) -> tuple[Visit, dict[str, Any]]:
    """Request ``/health``, which needs no token, and then the node's status. Also returns the body of ``/status``."""
    health = asker.get(address, "/health")
    if health.outcome is not ContactOutcome.ANSWERED:
        return Visit(outcome=health.outcome, why=health.why), {}
    if health.status == 401:
        return Visit(outcome=health.outcome, why=health.why or "HTTP 401", token=False), {}
    if not health.well or health.body.get("status") != "ok":
        return Visit(
            outcome=ContactOutcome.NOT_A_NODE, why=f"HTTP {health.status}, and the response is not from a node"
        ), {}
    # Requests between nodes always need the token; other reads from the same machine do not.
    hello = asker.get(address, "/peer/hello")
    status = asker.get(address, "/status?consistency=stale")
    asker.allow_for(min(reply.ended - reply.began for reply in (health, hello, status)))
    is_user = hello.status == 403 and hello.body.get("field") == "Authorization"  # a valid token, but not a node's
    token = False if hello.status == 401 else True if hello.well or is_user else None
    if status.status == 401:
        token = False
    if asker.target.token and not asker.at(address).token:  # the token was withheld, so the node did not reject it
        token = None
    if not status.well:
        detail = plain(status.body.get("detail")) or status.why
        return Visit(outcome=status.outcome, why=detail or f"HTTP {status.status}", token=token), {}
    daemons = asker.get(address, "/daemons")
    report = reading.self_report(status.body, daemons.body if daemons.well else {})
    return Visit(
        outcome=ContactOutcome.ANSWERED, report=replace(report, clock=_clock(status, hello)), token=token
    ), status.body


def _clock(status: NodeReply, hello: NodeReply) -> ClockOffset | None:
    """Estimate the node's clock from the fastest response. The node read its clock between request and response."""
    found = []
    for reply, at in ((status, number(status.body.get("time"))), (hello, number(table(hello.body).get("time_ms")))):
        if reply.well and at is not None:
            seconds = at if reply is status else at / 1000
            middle, half = (reply.began + reply.ended) / 2, (reply.ended - reply.began) / 2
            found.append(ClockOffset(ahead=seconds - middle, margin=max(half, 0.0)))
    return min(found, key=lambda clock: clock.margin, default=None)


def elections(asker: Asker, address: str) -> int | None:
    """The number of terms with a leader in the last ten minutes, from the node's events. None if unknown."""
    seconds = min(asker.factor * ANSWER_SECONDS, asker.deadline - time.monotonic())
    if seconds <= 0:
        return None
    events: list[StreamedEvent] = []
    try:
        connection = Connection(asker.at(address), policy=ConnectionPolicy(connect=seconds, read=seconds))
        for event in EventStream(connection).history(silence=0.3 * asker.factor, total=seconds):
            events.append(event)
    except CoordinationError:
        return None
    except NETWORK_ERRORS:
        pass  # the events so far are used
    return reading.elections((event.body for event in events), time.time())


def is_this_machine(address: str) -> bool:
    try:
        return is_local_host(Endpoint.parse(address).host)
    except InvalidInput:
        return False
