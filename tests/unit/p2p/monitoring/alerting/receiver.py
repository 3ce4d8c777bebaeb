"""A scripted webhook receiver on loopback that can respond, fail, hang or send Retry-After."""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import Callable
from typing import Any

from aiohttp import web

from coordination.events import Event
from coordination.events import EventType as E
from tests.support.patience import HUNG
from tests.support.servers.serving import Served

HANG = "hang"
CUT = "cut"
Step = int | str | tuple[int, dict[str, str]]


class Receiver:
    """Handles each request with the next of `steps`, and all later requests with `then`."""

    SECRET = "T0KEN-of-the-channel"

    def __init__(self, *steps: Step, then: Step = 200) -> None:
        self.steps, self.then = deque(steps), then
        self.bodies: list[dict[str, Any]] = []  # all requests, in order
        self.taken: list[dict[str, Any]] = []  # requests that got a 200 response
        self.at: list[float] = []
        self.changed = asyncio.Event()

    async def __aenter__(self) -> Receiver:
        app = web.Application()
        app.router.add_post("/services/{secret}", self._post)
        self._served = Served(app)
        await self._served.start()
        self.url = f"http://{self._served.address}/services/{self.SECRET}"
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._served.stop()

    async def _post(self, request: web.Request) -> web.Response:
        body = json.loads(await request.read())
        assert request.content_type == "application/json"
        self.user_agent = request.headers["User-Agent"]
        self.bodies.append(body)
        self.at.append(asyncio.get_running_loop().time())
        step = self.steps.popleft() if self.steps else self.then
        status, headers = step if isinstance(step, tuple) else (step, {})
        if status == 200:
            self.taken.append(body)
        self.changed.set()
        if status == HANG:
            await asyncio.sleep(3600)
        if status == CUT:
            assert request.transport is not None
            request.transport.abort()
        return web.Response(status=int(status) if status != CUT else 500, headers=headers, text=str(request.url))

    async def until(self, what: Callable[[], bool], *, seconds: float = 10.0) -> None:
        async with asyncio.timeout(HUNG):
            while not what():
                self.changed.clear()
                await self.changed.wait()

    @property
    def told(self) -> list[tuple[str, str]]:
        """The (state, alert) pairs of the accepted notifications."""
        payloads = [body["metadata"]["event_payload"] for body in self.taken]
        return [(payload["state"], payload["alert"]) for payload in payloads]


def raised(
    name: str,
    message: str = "it broke",
    *,
    severity: str = "warning",
    at: float,
    source: str = "queue",
    **more: object,
) -> Event:
    fields = {"alert": name, "severity": severity, "message": message, "source": source, "since": at, **more}
    return Event(E.ALERT_RAISED, round(at * 1000), fields)


def cleared(name: str, *, at: float, severity: str = "warning", since: float, source: str = "queue") -> Event:
    fields = {"alert": name, "severity": severity, "message": "it broke", "source": source, "since": since}
    return Event(E.ALERT_CLEARED, round(at * 1000), fields)


async def until(what: Callable[[], bool], *, seconds: float = 20.0) -> None:
    """Poll a condition that has no event to wait on."""
    async with asyncio.timeout(HUNG):
        while not what():
            await asyncio.sleep(0.01)
