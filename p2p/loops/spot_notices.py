"""Polls a cloud's instance metadata service for the notice that this machine is about to be reclaimed.

The requests follow the providers' documentation: "Spot Instance interruption notices" (AWS), "Create and use Spot VMs"
(Google Cloud) and "Scheduled Events for Linux VMs" (Azure). They use no proxy and follow no redirect.
"""

from __future__ import annotations

import asyncio
import json
import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import ClassVar

import aiohttp

from config.settings import SpotNoticeSettings
from coordination.alert_catalogue import SPOT_NOTICES
from coordination.alerts import AlertBook
from p2p.loops.base import Loop

INTERVAL_SECONDS = 1.0  # the shortest notice is 30 s
REQUEST_SECONDS = 3.0
ALERT_AFTER_SECONDS = 180.0  # Azure may take two minutes to respond to the first request
MOST_BYTES = 1 << 20
LEAST_NOTICE_SECONDS = 5.0  # granted even if the notice has already expired by this machine's clock
LINK_LOCAL = "http://169.254.169.254"


class UnexpectedResponse(Exception):
    """The response does not match the provider's documentation."""


class SpotNoticeSource(ABC):
    """One cloud's metadata service. `notice_seconds` is the length of a notice that has no usable time."""

    default_endpoint: ClassVar[str] = LINK_LOCAL
    default_seconds: ClassVar[float] = 30.0

    def __init__(self, settings: SpotNoticeSettings) -> None:
        self.endpoint = (settings.endpoint or self.default_endpoint).rstrip("/")
        self.notice_seconds = settings.notice_seconds or self.default_seconds

    @abstractmethod
    async def seconds_left(self, session: aiohttp.ClientSession) -> float | None:
        """The time until the machine is reclaimed, or None if there is no notice."""

    async def _request(
        self, session: aiohttp.ClientSession, method: str, path: str, headers: Mapping[str, str], *expected: int
    ) -> tuple[int, str]:
        """Raises UnexpectedResponse for a status other than 200 and the `expected` ones."""
        async with session.request(method, self.endpoint + path, headers=headers, allow_redirects=False) as response:
            body = b""
            while len(body) < MOST_BYTES and (more := await response.content.read(MOST_BYTES)):
                body += more
        if response.status not in (200, *expected):
            raise UnexpectedResponse(f"HTTP {response.status} for {path}")
        return response.status, body.decode(errors="replace").strip()

    def _until(self, text: object, parse: Callable[[str], datetime]) -> float:
        with suppress(ValueError, OverflowError):
            at = parse(str(text))
            return at.replace(tzinfo=at.tzinfo or UTC).timestamp() - time.time()
        return self.notice_seconds


class Aws(SpotNoticeSource):
    """Uses a session token (IMDSv2), which every instance accepts and many require."""

    default_seconds = 120.0
    _token: str | None = None

    async def seconds_left(self, session: aiohttp.ClientSession) -> float | None:
        if self._token is None:
            lifetime = {"X-aws-ec2-metadata-token-ttl-seconds": "21600"}
            _, self._token = await self._request(session, "PUT", "/latest/api/token", lifetime)
        token, self._token = self._token, None  # it is requested again after any failure, such as 401 for its expiry
        path, headers = "/latest/meta-data/spot/instance-action", {"X-aws-ec2-metadata-token": token}
        status, body = await self._request(session, "GET", path, headers, 404)
        self._token = token
        if status == 404:
            return None
        notice = json.loads(body)
        if notice["action"] not in ("stop", "terminate", "hibernate"):
            raise UnexpectedResponse(f"the unknown action {str(notice['action'])[:40]!r}")
        return self._until(notice.get("time"), datetime.fromisoformat)


class Gcp(SpotNoticeSource):
    """The notice has no time. The machine gets up to 30 s, unless it has a ``preemptionNoticeDuration``."""

    default_endpoint = "http://metadata.google.internal"

    async def seconds_left(self, session: aiohttp.ClientSession) -> float | None:
        path = "/computeMetadata/v1/instance/preempted"
        _, body = await self._request(session, "GET", path, {"Metadata-Flavor": "Google"})
        if body not in ("TRUE", "FALSE"):
            raise UnexpectedResponse(f"neither TRUE nor FALSE for {path}")
        return self.notice_seconds if body == "TRUE" else None


class Azure(SpotNoticeSource):
    """A machine also receives the events of others in its scale set. Reboots and freezes are not notices."""

    _name: str | None = None

    async def seconds_left(self, session: aiohttp.ClientSession) -> float | None:
        headers = {"Metadata": "true"}
        if self._name is None:
            path = "/metadata/instance/compute/name?api-version=2021-02-01&format=text"
            self._name = (await self._request(session, "GET", path, headers))[1].casefold()
        _, body = await self._request(session, "GET", "/metadata/scheduledevents?api-version=2020-07-01", headers)
        times = [
            self._until(event["NotBefore"], parsedate_to_datetime) if event.get("NotBefore") else 0.0
            for event in json.loads(body)["Events"]
            if event["EventType"] in ("Preempt", "Terminate") and self._name in map(str.casefold, event["Resources"])
        ]
        return min(times, default=None)


PROVIDERS: dict[str, type[SpotNoticeSource]] = {"aws": Aws, "gcp": Gcp, "azure": Azure}


class SpotNoticeLoop(Loop):
    """Calls `on_notice` once, with the remaining seconds and the reason."""

    name = "SpotNoticeLoop"

    def __init__(
        self,
        settings: SpotNoticeSettings,
        on_notice: Callable[[float, str], None],
        alerts: AlertBook,
        now_ms: Callable[[], int],
    ) -> None:
        super().__init__(INTERVAL_SECONDS)
        assert settings.provider is not None
        self._cloud, self._provider = settings.provider, PROVIDERS[settings.provider](settings)
        self._on_notice, self._alerts, self._now_ms = on_notice, alerts, now_ms
        self._failing_since = math.inf  # monotonic

    async def turn(self) -> None:
        if self.stats["notices"]:
            return
        breaches = {}
        try:
            async with aiohttp.ClientSession() as session, asyncio.timeout(self._patience()):
                seconds = await self._provider.seconds_left(session)
        except (aiohttp.ClientError, TimeoutError, UnexpectedResponse, ValueError, LookupError, TypeError) as error:
            problem = f"cannot read {self._cloud} spot notices from {self._provider.endpoint}: {_in_words(error)}"
            self._failed(UnexpectedResponse(problem))
            self._failing_since = min(self._failing_since, time.monotonic())
            if time.monotonic() - self._failing_since >= ALERT_AFTER_SECONDS:
                breaches[SPOT_NOTICES.name] = f"{problem}. This machine would be reclaimed without warning"
        else:
            self._failing_since = math.inf
            if seconds is not None and not self.stats["notices"]:  # `poll` may have run meanwhile
                self.stats["notices"] += 1
                self._on_notice(max(seconds, LEAST_NOTICE_SECONDS), f"{self._cloud} spot notice")
        self._alerts.reconcile(SPOT_NOTICES.source, breaches, self._now_ms())

    async def poll(self) -> None:
        """Polls immediately, for a caller that cannot wait long."""
        try:
            async with asyncio.timeout(REQUEST_SECONDS):
                await self.turn()
        except TimeoutError:
            self._failed(UnexpectedResponse(f"cannot read {self._cloud} spot notices: no response"))

    def _patience(self) -> float:
        """The request timeout. It grows after a failure, because the service may still be starting."""
        return REQUEST_SECONDS + min(max(time.monotonic() - self._failing_since, 0.0), ALERT_AFTER_SECONDS)


def _in_words(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "no response"
    return str(error) if isinstance(error, aiohttp.ClientError | UnexpectedResponse) else "the response is malformed"
