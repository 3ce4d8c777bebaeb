"""Forwards requests to the leader, with the caller's deadline and an idempotency key, so that clients can use any node.

Writes and linearizable reads of the queue go to the leader. A read with ``?consistency=stale`` or ``?min_index=N`` is
served locally if the node has a copy. Status endpoints ("pages") come from the leader, or else from the local copy,
marked as stale. A request takes at most two hops.

During an election a request is retried until its deadline, but only if it was certainly not executed or has a key by
which the queue deduplicates it. Once an attempt may have been executed, the response is 504, unless the queue itself
reports the outcome.

A delayed copy of a rejected request must be rejected too, so the queue remembers rejections for an hour. It identifies
the request by `ASKED_AS`, which the client or the first node adds. The idempotency key cannot serve, because a caller
may reuse it after a rejection. For a caller that sends a key without that header, the queue rejects the requests with
that key that reached their first node earlier, which is as exact as the nodes' clocks.
"""

from __future__ import annotations

import asyncio
import io
import secrets
import string
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

import aiohttp
from aiohttp import web
from aiohttp.typedefs import Handler
from multidict import CIMultiDict, CIMultiDictProxy
from tenacity import AsyncRetrying, retry_if_exception_type, stop_before_delay, wait_random_exponential
from yarl import URL

from coordination.access.callers import CALLER
from coordination.errors import CoordinationError
from coordination.leader.proposals import REQUEST_NAME, RequestName
from coordination.queue.keys import new_key
from coordination.reads.reader import ENTRIES_READ
from p2p.api.server import caller_header
from p2p.api.server.bodies import read_raw
from p2p.api.server.context import MADE_KEY, Context
from p2p.api.server.errors import Defect, ProblemError, problem_of
from p2p.api.server.operation import WAIT
from p2p.api.server.policy import LOCAL, PAGE, policy_for
from p2p.cluster.leader_tracker import AskerGone, Deposed, KnownLeader
from p2p.cluster.transport.headers import HOP_BY_HOP, without
from p2p.raft.driver import Overloaded, Stopped
from p2p.system import tls
from p2p.system.tasks import cancel_all

HOPS, DEADLINE, FORWARDED_BY = "X-P2P-Hops", "X-P2P-Deadline-Ms", "X-P2P-Forwarded-By"
ASKED_AS = "X-P2P-Asked-As"  # the request's id, which is the same on every attempt and route
ASKED_AT = "X-P2P-Asked-At-Ms"  # arrival time at the first node, by that node's clock
NOT_LEADER = "X-P2P-Not-Leader"
MAX_HOPS = 2
WRITE_SECONDS, READ_SECONDS, PAGE_SECONDS = 10.0, 2.0, 0.8
LONGEST_SECONDS = 600.0
LATE_SECONDS = 1.0  # grace period after the deadline for the response to a write
LOOK_SECONDS = 0.25
CONNECT_SECONDS = 1.0
MAX_ASKED = 3

# Not forwarded: hop-by-hop headers, and those that authenticated the caller, because this node calls the leader with
# the cluster's token. Each node sets the `_OWN_PREFIX` headers itself.
_NOT_PASSED_ON = HOP_BY_HOP | {
    "host", "content-length", "expect", "authorization", "origin", "sec-fetch-site", "accept-encoding",
    "content-encoding",
}  # fmt: skip
_OWN_PREFIX = "x-p2p-"
_NOT_PASSED_BACK = _NOT_PASSED_ON | {"date", "server"}
_READ_METHODS = ("GET", "HEAD")
_INCONCLUSIVE = (429, 503, 507)  # this attempt was not executed, but an earlier one may have been


class NotNow(Exception):
    """A transient failure, such as a missing leader. The request was certainly not executed, unless
    `ForwardedRequest.unknown` is true."""


@dataclass(slots=True, kw_only=True)
class ForwardedRequest:
    """A request and the state of its attempts. The queue recognises an executed write by `key`, and a rejected one by
    `name` and `at_ms`, so both may be resent. `unknown` is true if an attempt may have been executed. `longer` is the
    time in seconds that the response may take beyond the deadline."""

    hops: int
    deadline: float
    key: str | None = None
    name: str = ""
    at_ms: int = 0
    body: bytes = b""
    longer: float = 0.0
    unknown: bool = False

    def left(self) -> float:
        """Seconds until the deadline."""
        return self.deadline - time.monotonic()


def seconds_left(request: web.Request) -> float:
    """Seconds until the caller's deadline, or the usual time for this kind of request. Raises Problem (400)."""
    default = WRITE_SECONDS if request.method not in ("GET", "HEAD") else READ_SECONDS + WAIT.of(request)
    given = _number(request, DEADLINE, 9, "must be the remaining time in milliseconds")
    return default if given is None else min(given / 1000, LONGEST_SECONDS)


def _number(request: web.Request, header: str, digits: int, problem: str) -> int | None:
    """The number in this header; None if it is not there. Raises Problem (400)."""
    value = request.headers.get(header)
    if value is None:
        return None
    if not (value.isascii() and value.isdigit() and len(value) <= digits):
        raise ProblemError(400, problem, field=header)
    return int(value)


class Forwarder:
    """Wraps every handler of a node's API. Use it only on the event loop."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def answer(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Returns the response of the local handler or of the leader. Raises the handler's errors, and Problem."""
        ENTRIES_READ.set([])  # one task handles all requests of a connection
        REQUEST_NAME.set(RequestName())
        policy = policy_for(request)
        if policy.check is not None:
            await policy.check(request)
        if policy.place is LOCAL:
            return await handler(request)
        context = self._context
        stale = request.query.get("consistency") == "stale" or "min_index" in request.query
        hops = self._hops(request)
        if request.method in _READ_METHODS and stale:
            return await handler(request) if context.has_copy() else await self._page(request, handler, hops)
        if policy.place is PAGE:
            return await self._page(request, handler, hops)
        forwarded = ForwardedRequest(
            hops=hops,
            deadline=time.monotonic() + self._seconds_for(request),
            longer=policy.extra_seconds or (LATE_SECONDS if "wait" in request.query else 0.0),
        )
        if policy.keyed:
            client_key = request.headers.get("Idempotency-Key")
            forwarded.key = client_key if client_key is not None else new_key()
            MADE_KEY.set(forwarded.key)
            forwarded.name = _request_name(request)
            forwarded.at_ms = self._received_at(request) if client_key is not None else 0
        if request.method not in _READ_METHODS and not context.alone():
            forwarded.body = await read_raw(request)
        return await self._until_answered(request, handler, forwarded)

    def _seconds_for(self, request: web.Request) -> float:
        """Unless the caller has set a deadline, a request gets more time while the link to the leader is slow."""
        context = self._context
        if DEADLINE in request.headers or context.dispatcher.leads:
            return seconds_left(request)
        return seconds_left(request) + context.peers.delays.extra_seconds(context.leadership.leader.address)

    async def _until_answered(
        self, request: web.Request, handler: Handler, forwarded: ForwardedRequest
    ) -> web.StreamResponse:
        """Serves the request locally on the leader, or else forwards it. Retries until the deadline while that is
        safe."""
        if self._context.alone():
            REQUEST_NAME.set(RequestName(forwarded.name, forwarded.at_ms))
            return await handler(request)
        extra: dict[str, Any] = {"idempotency_key": forwarded.key} if forwarded.key else {}
        # returns early when the leader changes
        pause: Callable[[float], Awaitable[Any]] = self._context.leadership.change
        try:
            async for attempt in AsyncRetrying(
                retry=retry_if_exception_type(NotNow),
                wait=wait_random_exponential(multiplier=0.02, max=0.25),
                stop=stop_before_delay(max(forwarded.left(), 0.05)),
                sleep=pause,
                reraise=True,
            ):
                with attempt:
                    response = await self._try_once(request, handler, forwarded)
        except NotNow as error:
            if forwarded.unknown:
                raise ProblemError(504, f"{error}; it may have been done", **extra) from None
            raise ProblemError(503, f"{error}; nothing was done", headers={NOT_LEADER: "1"}, **extra) from None
        if forwarded.unknown and response.status in _INCONCLUSIVE:
            raise ProblemError(504, "an earlier attempt got no response: it may have been done", **extra)
        return response

    async def _try_once(
        self, request: web.Request, handler: Handler, forwarded: ForwardedRequest
    ) -> web.StreamResponse:
        context, own_id = self._context, self._context.settings.node_id
        if not context.dispatcher.leads and context.leadership.leader.node in (None, own_id):
            await context.leadership.change(max(min(forwarded.left(), LOOK_SECONDS), 0.0))
        if context.dispatcher.leads:
            return await self._answer_as_leader(request, handler, forwarded)
        leader = context.leadership.leader
        if leader.node is None or leader.node == own_id:
            raise NotNow("there is no leader now")
        if forwarded.hops >= MAX_HOPS:
            raise ProblemError(503, "this node is not the leader; nothing was done", headers={NOT_LEADER: "1"})
        return await self._forward_to(request, leader, forwarded)

    async def _answer_as_leader(
        self, request: web.Request, handler: Handler, forwarded: ForwardedRequest
    ) -> web.StreamResponse:
        """Runs the handler on the leader. Raises NotNow if leadership is lost and the request may go to the next
        leader."""
        REQUEST_NAME.set(RequestName(forwarded.name, forwarded.at_ms))
        try:
            return await handler(request)
        except (CoordinationError, ProblemError, Overloaded, Stopped) as error:
            problem = problem_of(error, forwarded.key)
            if problem.status not in (503, 504) or isinstance(problem, Defect):
                if forwarded.unknown and problem.status in _INCONCLUSIVE:
                    raise ProblemError(
                        504, f"{problem.detail}; an earlier attempt may have been done", **problem.extra
                    ) from error
                raise problem from error
            if problem.status == 504 and forwarded.key is None:
                raise problem from error
            # The replica may already know of a leader change that the dispatcher learns of later.
            forwarded.unknown = forwarded.unknown or problem.status == 504
            raise NotNow(problem.detail.removesuffix("; nothing was done")) from None

    async def _forward_to(
        self, request: web.Request, leader: KnownLeader, forwarded: ForwardedRequest
    ) -> web.StreamResponse:
        """Returns the complete response of `leader`, which for a page may be any node with a copy. Raises NotNow if the
        request may be resent, and Problem 504 if its outcome is unknown."""
        is_read = request.method in _READ_METHODS
        remaining = forwarded.left()
        if leader.address is None or remaining <= 0:
            raise NotNow(f"the leader {leader.node} cannot be reached")
        headers = _request_headers(request.headers)
        headers.update(
            {
                HOPS: str(forwarded.hops + 1),
                DEADLINE: str(int(remaining * 1000)),
                FORWARDED_BY: self._context.settings.node_id,
                caller_header.HEADER: caller_header.encode(CALLER.get()),
            }
        )
        if forwarded.key is not None:
            headers.setdefault("Idempotency-Key", forwarded.key)
            # From now on the request may reach a leader twice, for example from the socket buffer of a partitioned one.
            headers[ASKED_AS] = forwarded.name = forwarded.name or secrets.token_hex(12)
            headers[ASKED_AT] = str(forwarded.at_ms)

        def client_gone() -> bool:
            return forwarded.longer > 0 and (request.transport is None or request.transport.is_closing())

        address = leader.address
        connect_seconds = CONNECT_SECONDS + self._context.peers.delays.extra_seconds(address)

        async def exchange() -> tuple[aiohttp.ClientResponse, bytes]:
            async with self._context.peers.session.request(
                request.method,
                URL(self._context.peers.url(address, _target(request)), encoded=True),
                data=io.BytesIO(forwarded.body) if forwarded.body or request.method == "POST" else None,
                headers=headers,
                skip_auto_headers=("User-Agent", "Accept", "Accept-Encoding", "Content-Type"),
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=connect_seconds),
            ) as response:
                return response, await response.read()

        try:
            async with asyncio.timeout(remaining + forwarded.longer + (0.0 if is_read else LATE_SECONDS)):
                # For a request that cannot be resent, it is worth waiting for a deposed leader, which may report that
                # nothing was done.
                repeatable = is_read or forwarded.key is not None
                patience = remaining if policy_for(request).awaits_deposed else 0.0 if repeatable else LATE_SECONDS
                leadership = self._context.leadership
                response, body = await leadership.unless_deposed(exchange(), gone=client_gone, last_word=patience)
        except AskerGone:
            raise ConnectionResetError("the client disconnected") from None
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, aiohttp.InvalidURL, ValueError) as error:
            raise NotNow(f"the leader {leader.node} cannot be reached: {tls.describe_error(error)}") from None
        except (Deposed, TimeoutError, aiohttp.ClientError, OSError):
            if not is_read and forwarded.key is None:
                raise ProblemError(504, f"the leader {leader.node} did not respond: it may have been done") from None
            forwarded.unknown = forwarded.unknown or not is_read
            raise NotNow(f"the leader {leader.node} did not respond") from None
        if response.status == 503 and (response.headers.get(NOT_LEADER) or forwarded.key is not None):
            raise NotNow(f"{leader.node} does not lead any more, or is stopping")
        if response.status == 504 and forwarded.key is not None:
            forwarded.unknown = True
            raise NotNow(f"the leader {leader.node} was deposed")
        response_headers = _response_headers(response.headers, head=request.method == "HEAD")
        return web.Response(body=body, status=response.status, headers=response_headers)

    async def _page(self, request: web.Request, handler: Handler, hops: int) -> web.StreamResponse:
        """Serves a status endpoint from the leader if it responds quickly, or else from the local copy."""
        context = self._context
        if context.dispatcher.leads or context.alone() or hops:
            return await handler(request)
        leader = context.leadership.leader
        leaders = [leader] if leader.node not in (None, context.settings.node_id) else []
        page = await self._first_page(request, leaders, hops, PAGE_SECONDS)
        if page is None and not context.has_copy():  # use another node's copy
            copies = [copy for copy in context.cluster.copies() if copy[0] != leader.node][:MAX_ASKED]
            # There is no local fallback, so a slow response is better than none.
            page = await self._first_page(
                request, [KnownLeader(leader.term, *copy) for copy in copies], hops, WRITE_SECONDS
            )
            if page is None and policy_for(request).needs_copy:
                raise ProblemError(503, "this node has no copy of the queue, and no node that has one can be reached")
        return page if page is not None else await handler(request)

    async def _first_page(
        self, request: web.Request, nodes: Sequence[KnownLeader], hops: int, seconds: float
    ) -> web.StreamResponse | None:
        """Requests a page from these nodes concurrently. Returns the first response, or None after the timeout."""
        deadline = time.monotonic() + seconds
        requests = [
            asyncio.ensure_future(self._forward_to(request, node, ForwardedRequest(hops=hops, deadline=deadline)))
            for node in nodes
        ]
        try:
            for finished in asyncio.as_completed(requests):
                try:
                    page = await finished
                except (NotNow, ProblemError):
                    continue
                if page.status < 500:
                    return page
            return None
        finally:
            await cancel_all(requests)

    def _received_at(self, request: web.Request) -> int:
        """When the request came to the first node, in unix milliseconds. Raises Problem (400)."""
        given = _number(request, ASKED_AT, 15, "must be unix milliseconds")
        return int((time.time() - self._context.seconds_in_socket()) * 1000) if given is None else given

    @staticmethod
    def _hops(request: web.Request) -> int:
        return _number(request, HOPS, 2, "must be a small number") or 0


def _request_name(request: web.Request) -> str:
    """Returns the request id set by the caller or the first node, or an empty string. Raises Problem (400)."""
    name = request.headers.get(ASKED_AS, "")
    if name and not (len(name) <= 40 and name.isascii() and name.isalnum()):
        raise ProblemError(400, "must be a few letters and digits", field=ASKED_AS)
    return name


def _target(request: web.Request) -> str:
    """Returns the raw path and query. Raises Problem (400) unless it starts with a slash, because any other request
    target could change the address that it is appended to."""
    raw = request.rel_url.raw_path_qs
    if not raw.startswith("/"):
        raise ProblemError(400, "the request target must start with a slash", field="(request)")
    return quote(raw.encode("utf-8", "surrogateescape"), safe=string.punctuation)


def _request_headers(headers: CIMultiDictProxy[str]) -> CIMultiDict[str]:
    passed = without(headers.items(), _NOT_PASSED_ON)
    return CIMultiDict([(name, value) for name, value in passed if not name.lower().startswith(_OWN_PREFIX)])


def _response_headers(headers: CIMultiDictProxy[str], *, head: bool) -> CIMultiDict[str]:
    return CIMultiDict(without(headers.items(), _NOT_PASSED_BACK - ({"content-length"} if head else set())))
