"""Posts notices to incoming webhooks in Slack's format, which Mattermost, Rocket.Chat and others also accept.

The body has a human-readable ``text``, and the notice's fields as Slack *message metadata*. A webhook's URL is a
credential, so only its host is ever shown.
"""

from __future__ import annotations

import asyncio
import os
import re
import time
import urllib.request
from urllib.parse import urlsplit

import aiohttp
from yarl import URL

from config.settings import is_loopback
from config.urls import USER_AGENT
from p2p.monitoring.alerting.delivery.notice import AlertNotice, DeliveryFailed
from p2p.system.retry_after import seconds_of

MAX_TEXT = 2_000  # the limit of Discord; Slack accepts more
LATE_SECONDS = 90.0
_MENTION = re.compile(r"@(?=(?:all|channel|everyone|here)\b)", re.IGNORECASE)
ICONS = {"info": ":information_source:", "warning": ":warning:", "critical": ":rotating_light:"}
_RETRY_STATUSES = frozenset({408, 425, 429})  # all other 4xx statuses are permanent failures


class Webhook:
    """One URL. `number` distinguishes several webhooks of one host."""

    def __init__(self, url: str, number: int, *, timeout_seconds: float) -> None:
        self.name = f"webhook {number} ({urlsplit(url).hostname})"
        self._url, self._timeout_seconds = url, timeout_seconds
        proxy = proxy_of(url)
        self._proxy = URL(proxy).with_user(None) if proxy is not None else None
        self._proxy_auth = aiohttp.BasicAuth.from_url(URL(proxy)) if proxy is not None else None
        self._session: aiohttp.ClientSession | None = None

    async def send(self, notice: AlertNotice) -> None:
        """Raises DeliveryFailed, whose message omits the URL and the response body, which may contain the URL."""
        if self._session is None:
            self._session = aiohttp.ClientSession(
                cookie_jar=aiohttp.DummyCookieJar(), headers={"User-Agent": USER_AGENT}
            )
        try:
            async with (
                asyncio.timeout(self._timeout_seconds),
                self._session.post(
                    self._url,
                    json=body(notice),
                    allow_redirects=False,
                    proxy=self._proxy,
                    proxy_auth=self._proxy_auth,
                ) as answer,
            ):
                status, after = answer.status, seconds_of(answer.headers.get("Retry-After"))
        except (aiohttp.ClientConnectorError, aiohttp.InvalidURL) as error:
            number = getattr(getattr(error, "os_error", None), "errno", None)
            why = os.strerror(number) if number is not None and number > 0 else type(error).__name__
            who = "its proxy" if isinstance(error, aiohttp.ClientProxyConnectionError) else "it"
            raise DeliveryFailed(f"{who} cannot be reached: {why}", retry=True) from None
        except TimeoutError:
            why = f"no response within {self._timeout_seconds:g} s"
            raise DeliveryFailed(why, retry=True, maybe_delivered=True) from None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise DeliveryFailed(f"no response: {type(error).__name__}", retry=True, maybe_delivered=True) from None
        if status >= 300:
            retry = status >= 500 or status in _RETRY_STATUSES
            raise DeliveryFailed(f"it responded with {status}", retry=retry, retry_after=after if retry else 0.0)

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()


def proxy_of(url: str) -> str | None:
    """The proxy for this URL from the environment, by curl's rules. aiohttp's ``trust_env`` is not used, because it
    also sends passwords from ``~/.netrc``."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    proxy = urllib.request.getproxies().get(parts.scheme)
    if not proxy or is_loopback(host) or urllib.request.proxy_bypass(host):
        return None
    proxy = proxy if "://" in proxy else f"http://{proxy}"
    return proxy if urlsplit(proxy).scheme in ("http", "https") else None  # aiohttp does not support SOCKS


def body(notice: AlertNotice) -> dict[str, object]:
    return {
        "text": text(notice, late_seconds=time.time() - notice.at),
        "metadata": {"event_type": f"p2p_alert_{notice.state}", "event_payload": notice.as_json()},
    }


def text(notice: AlertNotice, *, late_seconds: float = 0.0) -> str:
    """A human-readable line. A message that was delayed states its age."""
    where = f"`{escaped(notice.alert)}` on {escaped(notice.node)}"
    ago = f" ({duration(late_seconds)} ago)" if late_seconds >= LATE_SECONDS else ""
    if notice.job:
        return (
            f"{ICONS[notice.severity]} {_cut(escaped(notice.message), MAX_TEXT - 200)}{ago}\n`{notice.job['command']}`"
        )
    if notice.state == "cleared":
        return f":white_check_mark: cleared{ago}: {where}, after {duration(notice.at - notice.since)}"
    still = f" (for {duration(notice.at - notice.since)})" if notice.state == "standing" else ago
    worse = f" (was {notice.was})" if notice.was else ""
    line = f"{ICONS[notice.severity]} {notice.severity}{worse}: {where}{still}: {escaped(notice.message)}"
    return _cut(line, MAX_TEXT)


def _cut(line: str, limit: int) -> str:
    return line if len(line) <= limit else re.sub(r"&\w*$", "", line[: limit - 1]) + "…"


def escaped(message: str) -> str:
    """Escapes markup, so that a job's name or error cannot notify a whole channel, disguise a link, or pose as the
    command below it. Slack reads <…> as links and mentions. Mattermost and Discord read […](…) as a link, and react to
    a bare @channel or @everyone."""
    message = message.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    message = message.replace("`", "'").replace("](", "]\u200b(")
    return _MENTION.sub("@\u200b", message)


def duration(seconds: float) -> str:
    if seconds < 90:
        return f"{max(seconds, 0):.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 5400 else f"{seconds / 3600:.1f} h"
