"""The HTTP client for requests to other nodes, with msgpack bodies, the cluster's token and deadlines."""

from __future__ import annotations

import asyncio
import json
import ssl
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote

import aiohttp
import msgpack

from coordination.http.endpoint import bearer
from p2p.cluster.lock_out import RemovedNodeGuard
from p2p.cluster.refused_nodes import ASKER, CLOCK, ROTATED
from p2p.cluster.slow_peers import Connector, Delays, Patience
from p2p.system.tls import describe_error

PACKED = "application/msgpack"
CONNECT_SECONDS = 1.0
KEPT_CONNECTIONS = 64
RELAY_CONNECTIONS = 1_024
# No connection; no response in time; a broken connection; an error response.
FAILURES = ("unreachable", "timeout", "broken", "refused")
NO_ROUTE = "no route to it is known"


class PeerRoute(NamedTuple):
    """Where to send a request for a node. `address` is that of the node or of an anchor, or None for the tunnel that
    the node holds to this one. An anchor forwards a request whose path starts with `prefix`, which is empty
    for the node's own address."""

    address: str | None
    prefix: str = ""


def routes(node: str, address: str | None, anchors: Iterable[str], *, has_tunnel: bool) -> list[PeerRoute]:
    """In the order to try them: the node's own address, or else its tunnel to this node and then its other anchors."""
    if address is not None:
        return [PeerRoute(address)]
    prefix = f"/peer/tunnel/{quote(node, safe='')}"
    return [PeerRoute(anchor, prefix) for anchor in ([None, *anchors] if has_tunnel else anchors)]


class PeerUnreachable(Exception):
    """No response arrived. `sent` means that the peer may have received the request."""

    def __init__(self, address: str, describe_error: str, *, sent: bool) -> None:
        super().__init__(f"{address}: {describe_error}")
        self.sent = sent


class PeerRefused(Exception):
    """The peer responded with an error. `field` names the invalid field, if any."""

    def __init__(self, status: int, detail: str, field: str | None = None) -> None:
        super().__init__(f"{status}: {detail}")
        self.status, self.detail, self.field = status, detail, field


class PeerClient:
    """The node calls `start` and `stop`."""

    def __init__(
        self,
        token: str | None,
        tls: ssl.SSLContext | None = None,
        *,
        node: str = "",
        on_rotated: Callable[[str], None] = lambda address: None,
    ) -> None:
        self._tls = tls
        self.scheme = "https" if tls is not None else "http"
        # Responses are relayed unchanged to clients, which may not accept compression.
        self._headers = {"Accept-Encoding": "identity", ASKER: node, **bearer(token)}
        self._session: aiohttp.ClientSession | None = None
        self._relay_session: aiohttp.ClientSession | None = None
        self.lock_out = RemovedNodeGuard()
        self._patience = Patience()
        self.delays = Delays()
        self.on_rotated = on_rotated  # the peer at this address rejected the token as rotated
        self.requests = 0
        self.failures = dict.fromkeys(FAILURES, 0)

    async def start(self) -> None:
        self._session, self._relay_session = self._new_session(KEPT_CONNECTIONS), self._new_session(RELAY_CONNECTIONS)

    def _new_session(self, most: int) -> aiohttp.ClientSession:
        connector = Connector(
            self._patience, limit=0, limit_per_host=most, keepalive_timeout=30.0, ssl=self._tls or True
        )
        return aiohttp.ClientSession(
            connector=connector,
            headers=self._headers,
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
            middlewares=(self.lock_out.guard,),
        )

    async def stop(self) -> None:
        for session in filter(None, (self._session, self._relay_session)):
            await session.close()

    def use_token(self, token: str | None) -> None:
        self._headers |= bearer(token)
        for session in filter(None, (self._session, self._relay_session)):
            session.headers.update(bearer(token))

    @property
    def session(self) -> aiohttp.ClientSession:
        assert self._session is not None, "the peers' session has not been started"
        return self._session

    @property
    def relay_session(self) -> aiohttp.ClientSession:
        """For the requests of clients. Many stay open for long, and must not use up the connections of `session`."""
        assert self._relay_session is not None, "the peers' session has not been started"
        return self._relay_session

    def url(self, address: str, path: str) -> str:
        return f"{self.scheme}://{address}{path}"

    async def fetch(self, address: str, path: str, *, seconds: float) -> bytes:
        """The body of a 200 response. Raises PeerUnreachable or PeerRefused."""
        self.requests += 1
        try:
            async with asyncio.timeout(seconds), self.session.get(self.url(address, path)) as answer:
                raw = await answer.read()
        except TimeoutError:
            self.failures["timeout"] += 1
            raise PeerUnreachable(address, f"no response within {seconds:g} s", sent=True) from None
        except (aiohttp.ClientError, OSError) as error:
            self.failures["broken"] += 1
            raise PeerUnreachable(address, describe_error(error), sent=True) from None
        if answer.status != 200:
            self.failures["refused"] += 1
            raise PeerRefused(answer.status, str(answer.reason))
        return raw

    async def call(
        self,
        method: str,
        address: str,
        path: str,
        body: Any = None,
        *,
        seconds: float,
        headers: Mapping[str, str] | None = None,
        patient: bool = False,
        measures: bool = False,
        most_bytes: int | None = None,
    ) -> Any:
        """The decoded body of a 2xx response. Raises PeerUnreachable or PeerRefused.

        A `patient` call gets more than `seconds` if the peer has been slow. It suits a caller that would only retry.
        A call that `measures` may spend all its time on connecting, and its duration is recorded in `delays`.
        """
        extra = self._patience.extra_seconds(address) if patient else 0.0
        delay = self.delays.extra_seconds(address) if patient else 0.0
        seconds += max(extra, delay)
        connect_seconds = seconds if measures else min(seconds, CONNECT_SECONDS + delay)
        began = time.monotonic()
        raw = msgpack.packb(body) if body is not None else None
        self.requests += 1
        try:
            async with (
                asyncio.timeout(seconds),
                self.session.request(
                    method,
                    self.url(address, path),
                    data=raw,
                    headers={"Content-Type": PACKED, "Accept": PACKED, CLOCK: _time_ms(), **(headers or {})},
                    allow_redirects=False,
                    timeout=aiohttp.ClientTimeout(total=None, sock_connect=connect_seconds),
                ) as answer,
            ):
                unpacked = unpack(answer.content_type, await _read(answer, most_bytes))
                if answer.status >= 300:
                    self.failures["refused"] += 1
                    problem = unpacked if isinstance(unpacked, dict) else {}
                    if problem.get("field") == ROTATED:
                        self.on_rotated(address)
                    raise PeerRefused(answer.status, str(problem.get("detail", answer.reason)), problem.get("field"))
                if measures:
                    self.delays.responded(address, time.monotonic() - began)
                return unpacked
        except (
            aiohttp.ClientConnectorError,
            aiohttp.ClientSSLError,
            aiohttp.ConnectionTimeoutError,
            aiohttp.InvalidURL,
        ) as error:
            self.failures["unreachable"] += 1
            raise PeerUnreachable(address, describe_error(error), sent=False) from None
        except TimeoutError:
            self.failures["timeout"] += 1
            if patient:
                self._patience.timed_out(address, extra)
            raise PeerUnreachable(address, f"no response within {seconds:g} s", sent=True) from None
        except (aiohttp.ClientError, OSError, ValueError, RecursionError) as error:
            self.failures["broken"] += 1
            raise PeerUnreachable(address, describe_error(error), sent=True) from None


async def _read(answer: aiohttp.ClientResponse, most_bytes: int | None) -> bytes:
    """Raises ValueError for a longer body."""
    if most_bytes is None:
        return await answer.read()
    body = bytearray()
    async for chunk in answer.content.iter_any():
        body += chunk
        if len(body) > most_bytes:
            raise ValueError(f"the response is larger than {most_bytes} bytes")
    return bytes(body)


def _time_ms() -> str:
    return str(time.time_ns() // 1_000_000)


def unpack(content_type: str, raw: bytes) -> Any:
    """Decodes a msgpack response or a JSON error. Raises ValueError."""
    if content_type == PACKED:
        try:
            return msgpack.unpackb(raw, strict_map_key=False)
        except msgpack.UnpackException as error:
            raise ValueError(f"the response is not msgpack: {error}") from None
    if content_type.endswith("json"):
        return json.loads(raw)
    return None
