"""Webhook delivery to a real receiver, including its failure modes."""

from __future__ import annotations

import asyncio
import logging
import socket
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from email.utils import formatdate

import pytest
from pydantic import SecretStr

from config.settings import AlertSettings
from coordination.events import EventBus
from p2p.monitoring.alerting.delivery.notice import AlertNotice
from p2p.monitoring.alerting.delivery.notifier import AlertNotifier
from p2p.monitoring.alerting.delivery.webhook import Webhook, body, proxy_of, text
from p2p.system.retry_after import seconds_of
from tests.support.patience import HUNG
from tests.unit.p2p.monitoring.alerting.receiver import CUT, HANG, Receiver, cleared, raised, until

PAUSE = 0.02


@asynccontextmanager
async def notifying(
    receiver: Receiver,
    *,
    pause: float = PAUSE,
    on_settled: Callable[[str, float, str], None] = lambda *told: None,
    **settings: object,
) -> AsyncIterator[tuple[EventBus, AlertNotifier]]:
    """Yield an event bus and a subscribed notifier that sends to `receiver`."""
    chosen = AlertSettings.model_validate({"webhooks": [receiver.url], "timeout_seconds": 0.3, **settings})
    notifier, bus = AlertNotifier(chosen, "n1", on_settled=on_settled, pause_seconds=pause), EventBus()
    await notifier.start()
    bus.subscribe(notifier.on_events)
    try:
        yield bus, notifier
    finally:
        await notifier.stop()


async def test_alert_is_sent_in_slack_format() -> None:
    async with Receiver() as receiver, notifying(receiver) as (bus, notifier):
        now = time.time()
        bus.publish([raised("disk_low", "5 MB <left> & falling", severity="critical", at=now, source="disk")])
        await receiver.until(lambda: len(receiver.taken) == 1)
        bus.publish([cleared("disk_low", severity="critical", at=now + 120, since=now, source="disk")])
        await receiver.until(lambda: len(receiver.taken) == 2)
        first, second = receiver.taken
        assert first["text"] == ":rotating_light: critical: `disk_low` on n1: 5 MB &lt;left&gt; &amp; falling"
        assert first["metadata"]["event_type"] == "p2p_alert_raised"
        payload = first["metadata"]["event_payload"]
        assert payload["message"] == "5 MB <left> & falling"  # data, not markup
        assert (payload["key"], payload["node"], payload["severity"]) == ("n1/disk_low", "n1", "critical")
        assert set(first) == {"text", "metadata"} and receiver.user_agent == "p2p-orchestrator"
        assert all(isinstance(value, str | int | float) for value in payload.values())
        assert second["text"] == ":white_check_mark: cleared: `disk_low` on n1, after 2 min"
        assert second["metadata"]["event_payload"]["key"] == payload["key"]
    assert notifier.stats["alerts_told"] == 2


@pytest.mark.parametrize("least", ["warning", "critical"])
async def test_escalation_includes_the_previous_severity(least: str) -> None:
    """A receiver of critical alerts never got the warning, so it sees no previous severity."""
    async with Receiver() as receiver, notifying(receiver, min_severity=least) as (bus, _):
        now = time.time()
        bus.publish([raised("a", at=now)])
        bus.publish([raised("a", severity="critical", at=now, was="warning")])
        bus.publish([raised("of another's", severity="critical", at=now, leader="n2")])
        await receiver.until(lambda: len(receiver.taken) == (2 if least == "warning" else 1))
        bus.publish([cleared("a", severity="critical", at=now + 60, since=now)])
        await receiver.until(lambda: ("cleared", "a") in receiver.told)
        told = [body["metadata"]["event_payload"] for body in receiver.taken]
    which = [("raised", "warning", ""), ("raised", "critical", "warning"), ("cleared", "critical", "")]
    if least == "critical":
        which = [("raised", "critical", ""), which[-1]]
    assert [(row["state"], row["severity"], row["was"]) for row in told] == which
    assert len({row["id"] for row in told}) == len(told)
    assert len({row["key"] for row in told}) == 1
    begun = ":rotating_light: critical (was warning): " if least == "warning" else ":rotating_light: critical: "
    assert any(body["text"].startswith(begun) for body in receiver.taken)


@pytest.mark.parametrize(
    "steps",
    [(500, 503), (HANG,), (CUT, CUT), (429,), (408, 502)],
    ids=["fails twice", "hangs", "cut off", "429", "408"],
)
async def test_delivery_is_retried_until_the_receiver_recovers(steps: tuple[int | str, ...]) -> None:
    async with Receiver(*steps) as receiver, notifying(receiver) as (bus, notifier):
        bus.publish([raised("a", at=time.time())])
        await receiver.until(lambda: receiver.told == [("raised", "a")])
        assert len(receiver.bodies) == len(steps) + 1
        assert notifier.stats["alert_tries_failed"] == len(steps)
    assert notifier.stats["alerts_given_up"] == 0


@pytest.mark.parametrize("form", ["seconds", "date"])
async def test_retry_after_is_honoured(form: str) -> None:
    due = int(time.time()) + 2
    told = "1" if form == "seconds" else formatdate(due, usegmt=True)
    async with Receiver((429, {"Retry-After": told})) as receiver, notifying(receiver) as (bus, _):
        bus.publish([raised("a", at=time.time())])
        await receiver.until(lambda: bool(receiver.taken))
        assert receiver.at[1] - receiver.at[0] >= 1.0 if form == "seconds" else time.time() >= due


async def test_retry_after_beyond_the_retry_window_is_honoured() -> None:
    async with Receiver(then=(429, {"Retry-After": "3600"})) as receiver, notifying(receiver) as (bus, notifier):
        bus.publish([raised("a", at=time.time())])
        await receiver.until(lambda: len(receiver.bodies) == 1)
        await until(lambda: notifier.stats["alerts_put_off"] == 1)
        assert len(receiver.bodies) == 1


@pytest.mark.system
async def test_notices_delayed_by_an_outage_are_sent_afterwards_if_still_current(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The outage outlasts the retry window. An alert delivered before it and cleared during it still gets its
    clearing."""
    told: list[str] = []
    async with (
        Receiver() as receiver,
        notifying(receiver, give_up_seconds=0.1, on_settled=lambda name, *_: told.append(name)) as (bus, notifier),
    ):
        now = time.time()
        bus.publish([raised("before", at=now)])
        await until(lambda: told == ["before"])
        receiver.then = 500
        with caplog.at_level(logging.WARNING):
            bus.publish([cleared("before", at=now, since=now), *(raised(f"a{n}", at=now) for n in range(4))])
            await until(lambda: notifier.stats["alerts_put_off"] >= 5)
            bus.publish([cleared("a0", at=now, since=now)])
            await until(lambda: told == ["before", "a0"])  # a0 has nothing left to send
            tried = len(receiver.bodies)
            await receiver.until(lambda: len(receiver.bodies) >= tried + 2)  # the receiver is probed periodically
            assert told == ["before", "a0"], "the next leader, or this node after a restart, must still send them"
            assert len(caplog.records) == 1
            assert "cannot yet report that cluster/before is cleared: it responded with 500" in caplog.text
            receiver.then = 200
            await until(lambda: len(told) == 5)
        after = receiver.told[1:]
        assert sorted(after) == [("cleared", "before"), ("raised", "a1"), ("raised", "a2"), ("raised", "a3")]
        assert [r.getMessage() for r in caplog.records[1:]] == ["webhook 1 (127.0.0.1) is responding again"]
    assert notifier.stats["alerts_given_up"] == notifier.stats["alerts_dropped"] == 0


async def test_former_leader_drops_cluster_alerts_delayed_by_an_outage() -> None:
    """The next leader sends them, and may already have sent their clearing."""
    told: list[str] = []
    async with (
        Receiver(then=500) as receiver,
        notifying(receiver, give_up_seconds=0.1, on_settled=lambda name, *_: told.append(name)) as (bus, notifier),
    ):
        now = time.time()
        bus.publish(
            [raised("deep", at=now), raised("disk_low", at=now, source="disk"), cleared("old", at=now, since=1.0)]
        )
        await until(lambda: notifier.stats["alerts_put_off"] >= 3)
        notifier.on_leadership_lost()
        await until(lambda: notifier.waiting() == 2)
        receiver.then = 200
        await until(lambda: notifier.waiting() == 0)
        bus.publish([cleared("deep", at=now, since=now)])  # leader again; the interim leader sent the raising
        await until(lambda: len(receiver.told) == 3)
    assert sorted(receiver.told) == [("cleared", "deep"), ("cleared", "old"), ("raised", "disk_low")]
    assert told == ["disk_low"]


async def test_leader_deposed_between_tries_does_not_retry() -> None:
    """A late raising could follow the next leader's clearing and leave the alert active forever."""
    async with Receiver((500, {"Retry-After": "1"})) as receiver, notifying(receiver) as (bus, notifier):
        now = time.time()
        bus.publish([raised("deep", at=now)])
        await until(lambda: notifier.stats["alert_tries_failed"] == 1)
        notifier.on_leadership_lost()
        await until(lambda: notifier.waiting() == 0)
        assert receiver.told == []
        bus.publish([cleared("deep", at=now, since=now)])  # leader again; the interim leader sent the raising
        await receiver.until(lambda: receiver.told == [("cleared", "deep")])


@pytest.mark.parametrize("status", [400, 403, 404, 410, 302])
async def test_permanent_failure_is_not_retried(status: int) -> None:
    async with Receiver(status) as receiver, notifying(receiver) as (bus, notifier):
        bus.publish([raised("a", at=time.time()), raised("b", at=time.time())])
        await receiver.until(lambda: receiver.told == [("raised", "b")])
        assert len(receiver.bodies) == 2
    assert notifier.stats["alerts_given_up"] == 1


async def test_request_without_a_response_counts_as_possibly_delivered() -> None:
    """The receiver got the raising but never responded, so the clearing is sent."""
    async with Receiver(HANG) as receiver, notifying(receiver, give_up_seconds=0) as (bus, _):
        bus.publish([raised("a", at=time.time())])
        await receiver.until(lambda: len(receiver.bodies) == 1)
        bus.publish([cleared("a", at=time.time(), since=1.0)])
        await receiver.until(lambda: receiver.told == [("cleared", "a")])


async def test_alerts_below_min_severity_are_not_sent() -> None:
    told: list[str] = []
    async with (
        Receiver() as receiver,
        notifying(receiver, min_severity="critical", on_settled=lambda name, *_: told.append(name)) as (bus, _),
    ):
        now = time.time()
        bus.publish([raised("a", at=now), cleared("a", at=now, since=now), raised("b", severity="critical", at=now)])
        await receiver.until(lambda: bool(receiver.taken))
        assert receiver.told == [("raised", "b")]
    assert told == ["a", "b"]


async def test_one_receiver_that_hangs_delays_no_other() -> None:
    async with Receiver(then=HANG) as hung, Receiver() as well:
        settings = AlertSettings(webhooks=(SecretStr(hung.url), SecretStr(well.url)), timeout_seconds=300)
        notifier, bus = AlertNotifier(settings, "n1"), EventBus()
        await notifier.start()
        bus.subscribe(notifier.on_events)
        bus.publish([raised("a", at=time.time()), raised("b", at=time.time())])
        await well.until(lambda: len(well.taken) == 2)
        async with asyncio.timeout(HUNG):  # shutdown does not wait for a hung receiver
            await notifier.stop()


async def test_pending_notices_are_sent_at_shutdown() -> None:
    async with Receiver(503) as receiver:
        async with notifying(receiver, pause=60.0) as (bus, notifier):
            bus.publish([raised("a", at=time.time())])
            await until(lambda: notifier.stats["alert_tries_failed"] == 1)
            bus.publish([raised("b", at=time.time())])
        assert receiver.told == [("raised", "a"), ("raised", "b")]


async def test_notices_undelivered_at_shutdown_are_left_for_the_next_start() -> None:
    told: list[str] = []
    async with Receiver(then=503) as receiver:
        async with notifying(receiver, on_settled=lambda name, *_: told.append(name)) as (bus, _):
            bus.publish([raised("a", at=time.time())])
            await receiver.until(lambda: len(receiver.bodies) >= 1)
        assert told == []


async def test_reminders_are_sent_only_if_configured() -> None:
    rows = [{"alert": "a", "severity": "warning", "message": "…", "source": "queue", "since": time.time() - 7200}]
    async with Receiver() as receiver:
        settings = AlertSettings(webhooks=(SecretStr(receiver.url),), repeat_seconds=60)
        object.__setattr__(settings, "repeat_seconds", 0.05)
        notifier = AlertNotifier(settings, "n1", standing=lambda: rows)
        await notifier.start()
        await receiver.until(lambda: len(receiver.taken) >= 2)
        await notifier.stop()
        assert set(receiver.told) == {("standing", "a")}
        assert "(for 2.0 h)" in receiver.taken[0]["text"]
    assert AlertSettings().repeat_seconds is None


async def test_webhook_url_never_appears_in_logs_or_stats(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    with caplog.at_level(logging.DEBUG):
        steps = [step for wrong in (500, HANG, CUT, 404, 302) for step in (wrong, 200)]
        async with Receiver(*steps) as receiver, notifying(receiver, give_up_seconds=0) as (bus, notifier):
            bus.publish([raised(f"a{n}", at=time.time()) for n in range(10)])
            await receiver.until(lambda: len(receiver.taken) == 8)  # all except the permanent failures
            url = receiver.url

        async def fail(_: object, host: str, *__: object, **___: object) -> None:
            raise socket.gaierror(socket.EAI_NONAME, f"{host} is unknown")

        # Both requests fail before they reach the network.
        monkeypatch.setattr("aiohttp.TCPConnector._resolve_host", fail)
        gone = AlertSettings(
            webhooks=(SecretStr(url), SecretStr(f"https://hooks.invalid/{receiver.SECRET}")), give_up_seconds=0
        )
        notifier, bus = AlertNotifier(gone, "n1"), EventBus()
        await notifier.start()
        bus.subscribe(notifier.on_events)
        bus.publish([raised("c", at=time.time())])
        await until(lambda: notifier.stats["alerts_put_off"] == 2)
        await notifier.stop()
    logged = [r for r in caplog.records if r.name.startswith("p2p")]
    assert len(logged) >= 7, caplog.text
    assert receiver.SECRET not in caplog.text + repr(gone) + str(notifier.stats)
    assert f"http://127.0.0.1:{url.split(':')[2].split('/')[0]}/" not in caplog.text


async def test_webhook_uses_the_http_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(host: str, *_: object, **__: object) -> None:
        raise OSError(f"{host} is the proxy's to look up")

    async with Receiver() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url.partition("/services")[0])
        monkeypatch.setattr(socket, "getaddrinfo", refuse)
        begun = AlertNotice("raised", "cluster/a", "a", "info", "it broke", "queue", "n1", 1.0, 1.0)
        outside = Webhook("http://hooks.invalid/services/x", 1, timeout_seconds=HUNG)
        try:
            await outside.send(begun)
        finally:
            await outside.close()
        assert proxy.told == [("raised", "a")]


PROXIES = {"https_proxy": "http://me:secret@10.0.0.1:3128", "http_proxy": "socks5://10.0.0.2", "no_proxy": ".lan"}


@pytest.mark.parametrize(
    ("url", "proxy"),
    [
        ("https://hooks.example.com/x", "http://me:secret@10.0.0.1:3128"),
        ("https://chat.lan/x", None),
        ("https://127.0.0.1/x", None),
        ("https://localhost/x", None),
        ("http://hooks.example.com/x", None),  # aiohttp does not support SOCKS
    ],
)
def test_which_proxy_a_webhook_goes_through(monkeypatch: pytest.MonkeyPatch, url: str, proxy: str | None) -> None:
    for name, value in PROXIES.items():
        monkeypatch.setenv(name, value)
    assert proxy_of(url) == proxy


def test_text_is_truncated_without_splitting_entities() -> None:
    long = AlertNotice("raised", "cluster/a", "a", "info", "&" * 5_000, "queue", "n1", 1.0, 1.0)
    told = text(long)
    assert len(told) <= 2_000, "Discord's length limit"
    assert told.replace("&amp;", "").count("&") == 0, "no entity is cut in the middle"
    assert body(long)["metadata"]["event_payload"]["message"] == "&" * 5_000  # type: ignore[index]


@pytest.mark.parametrize("call", ["@channel", "@here", "@all", "@Everyone", "<!channel>"])
def test_channel_wide_mentions_are_neutralised(call: str) -> None:
    told = text(AlertNotice("raised", "cluster/a", "a", "info", f"error: {call} failed", "queue", "n1", 1.0, 1.0))
    assert call not in told and call.strip("<!>@")[1:] in told


def test_quoted_text_becomes_neither_code_nor_a_labelled_link() -> None:
    told = text(AlertNotice("raised", "cluster/a", "a", "info", "run `make` or [this](/x)", "queue", "n1", 1.0, 1.0))
    assert told.endswith("run 'make' or [this]\u200b(/x)")


def test_late_notification_shows_its_delay() -> None:
    begun = AlertNotice("raised", "n1/a", "a", "warning", "it broke", "disk", "n1", 1_000.0, 1_000.0)
    over = AlertNotice("cleared", "n1/a", "a", "warning", "it broke", "disk", "n1", 1_000.0, 1_030.0)
    assert text(begun, late_seconds=3_700) == ":warning: warning: `a` on n1 (62 min ago): it broke"
    assert text(over, late_seconds=3_670) == ":white_check_mark: cleared (61 min ago): `a` on n1, after 30 s"
    assert "ago" in str(body(begun)["text"]) and "ago" not in text(begun, late_seconds=5)


@pytest.mark.parametrize(
    ("header", "seconds"),
    [
        (None, 0),
        ("", 0),
        ("30", 30),
        (" 7 ", 7),
        ("-3", 0),
        ("soon", 0),
        ("9" * 30, 86_400),
        ("Wed, 21 Oct 2015 07:28:00 GMT", 0),
    ],
)
def test_retry_after_is_seconds_or_a_date(header: str | None, seconds: float) -> None:
    assert seconds_of(header) == seconds
