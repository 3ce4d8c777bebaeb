"""The HTTP client for gossip.

Pings are hedged on a second connection after 300 ms, since one lost packet would use up most of a probe's timeout.
A slow or far peer gets more time before that, because the losing connection is closed.
"""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any, NamedTuple, cast

import aiohttp

from coordination.http.endpoint import bearer
from p2p.cluster.lock_out import RemovedNodeGuard
from p2p.cluster.membership.config import MAX_MESSAGE_BYTES
from p2p.cluster.refused_nodes import ASKER
from p2p.cluster.slow_peers import Connector, Patience
from p2p.cluster.transport.gossip_timing import GossipTiming, TimedResponse
from p2p.system.tasks import cancel_all
from p2p.system.tls import describe_error

PATH = "/peer/gossip"
CONTENT_TYPE = "application/msgpack"
SECOND_CONNECTION_SECONDS = 0.3
LATE_SECONDS = 20.0  # enough for two handshakes and a request that each wait for seconds in a full uplink
MOST_LATE = 2  # for one address
KEEP_ALIVE_SECONDS = 75.0  # members are probed in rounds: at 30 of them each comes up every half minute
MAX_CONNECTIONS = 128
MAX_CONNECTIONS_PER_HOST = 8
CHUNK_BYTES = 64 << 10


class ExchangeFailed(Exception):
    """No usable response. `status` is the HTTP status, if any. `refused` means that the connection was refused.
    `problem` is the body of a 400, 401 or 403."""

    def __init__(
        self,
        describe_error: str,
        status: int | None = None,
        *,
        refused: bool = False,
        problem: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(describe_error)
        self.status, self.refused, self.problem = status, refused, problem or {}


class GossipResponse(NamedTuple):
    body: bytes
    timing: GossipTiming


class Poster:
    """Every request carries the cluster's token, which is never logged."""

    def __init__(self, *, node: str, token: str | None, tls: ssl.SSLContext | None, lock_out: RemovedNodeGuard) -> None:
        self._lock_out = lock_out
        self._headers = {"Content-Type": CONTENT_TYPE, ASKER: node, **bearer(token)}
        self._scheme = "https" if tls else "http"
        self._tls = tls
        self._patience = Patience()
        self._late: list[str] = []  # the address of each request that is past its limit
        self._session: aiohttp.ClientSession | None = None

    async def open(self) -> None:
        connector = Connector(
            self._patience,
            limit=MAX_CONNECTIONS,
            limit_per_host=MAX_CONNECTIONS_PER_HOST,
            keepalive_timeout=KEEP_ALIVE_SECONDS,
            ssl=self._tls if self._tls else True,
        )
        self._session = aiohttp.ClientSession(
            connector=connector,
            headers=self._headers,
            timeout=aiohttp.ClientTimeout(total=None),
            trust_env=False,
            response_class=TimedResponse,
            middlewares=(self._lock_out.guard,),
        )

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    def use_token(self, token: str | None) -> None:
        self._headers |= bearer(token)
        if self._session is not None:
            self._session.headers.update(bearer(token))

    async def post(
        self, address: str, body: bytes, seconds: float, *, hedge_seconds: float | None, on_late: Callable[[], None]
    ) -> GossipResponse:
        """Adds a second connection after `hedge_seconds`, if given. Raises ExchangeFailed.

        After `seconds` it calls `on_late`, and two requests for each address keep waiting. Otherwise a link whose delay
        has grown beyond the limit could never be measured.
        """
        extra = self._patience.extra_seconds(address)
        attempt = partial(self._request, "POST", address, PATH, {}, body)
        exchange = asyncio.create_task(attempt() if hedge_seconds is None else _hedged(attempt, hedge_seconds + extra))
        try:
            await asyncio.wait([exchange], timeout=seconds)
            if not exchange.done():
                self._patience.timed_out(address, extra)
                on_late()
                await self._wait_longer(address, exchange)
            if not exchange.done():
                raise ExchangeFailed(f"no response within {seconds:.1f} s")
            return exchange.result()
        finally:
            await cancel_all({exchange})

    async def _wait_longer(self, address: str, exchange: asyncio.Task[GossipResponse]) -> None:
        if self._late.count(address) >= MOST_LATE or len(self._late) >= MAX_CONNECTIONS // 4:
            return
        self._late.append(address)
        try:
            await asyncio.wait([exchange], timeout=LATE_SECONDS)
        finally:
            self._late.remove(address)

    async def get(self, address: str, path: str, query: Mapping[str, str], seconds: float) -> bytes:
        """Returns the response body, or raises ExchangeFailed."""
        try:
            async with asyncio.timeout(seconds):
                return (await self._request("GET", address, path, query, None)).body
        except TimeoutError:
            raise ExchangeFailed(f"no response within {seconds:.1f} s") from None

    async def _request(
        self, method: str, address: str, path: str, query: Mapping[str, str], body: bytes | None
    ) -> GossipResponse:
        try:
            return await self._once(method, address, path, query, body)
        except (aiohttp.ServerDisconnectedError, ConnectionResetError):
            pass  # probably a stale keep-alive connection; gossip is safe to resend
        except (aiohttp.ClientError, OSError, ValueError) as error:  # ValueError: a malformed address
            raise _failed(error) from None
        try:
            return await self._once(method, address, path, query, body)
        except (aiohttp.ClientError, OSError) as error:
            raise _failed(error) from None

    async def _once(
        self, method: str, address: str, path: str, query: Mapping[str, str], body: bytes | None
    ) -> GossipResponse:
        assert self._session is not None, "the poster was not opened"
        url = f"{self._scheme}://{address}{path}"
        async with self._session.request(method, url, params=query, data=body, allow_redirects=False) as answer:
            if answer.status != 200:
                problem = _problem(await _read(answer)) if answer.status in (400, 401, 403) else None
                raise ExchangeFailed(f"HTTP {answer.status}", answer.status, problem=problem)
            return GossipResponse(await _read(answer), cast(TimedResponse, answer).timing)


def _failed(error: Exception) -> ExchangeFailed:
    refused = isinstance(getattr(error, "os_error", error), ConnectionRefusedError)
    return ExchangeFailed(describe_error(error)[:400], refused=refused)


def _problem(body: bytes) -> dict[str, Any] | None:
    try:
        return dict(json.loads(body))
    except (ValueError, TypeError):
        return None


async def _read(answer: aiohttp.ClientResponse) -> bytes:
    received = bytearray()
    async for chunk in answer.content.iter_chunked(CHUNK_BYTES):
        received += chunk
        if len(received) > MAX_MESSAGE_BYTES:
            raise ExchangeFailed(f"the response is larger than {MAX_MESSAGE_BYTES} bytes")
    return bytes(received)


async def _hedged(attempt: Callable[[], Coroutine[Any, Any, GossipResponse]], after_seconds: float) -> GossipResponse:
    """The first response of two attempts. The second starts only if the first is slow."""
    tasks = {asyncio.create_task(attempt())}
    try:
        waiting: set[asyncio.Task[GossipResponse]]
        done, waiting = await asyncio.wait(tasks, timeout=after_seconds)
        if not done:
            second = asyncio.create_task(attempt())
            tasks.add(second)
            waiting.add(second)
        while True:
            for task in done:
                if not waiting or _is_answer(task.exception()):
                    return task.result()
            done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await cancel_all(tasks)


def _is_answer(error: BaseException | None) -> bool:
    """An HTTP error counts as a response, since the other connection would get the same."""
    return error is None or (isinstance(error, ExchangeFailed) and error.status is not None)
