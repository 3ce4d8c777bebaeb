"""Spot notices, read from a mock of each provider's metadata service."""

from __future__ import annotations

import time
from types import SimpleNamespace

import pytest
from pydantic import ValidationError

from config.settings import SpotNoticeSettings
from p2p.loops import spot_notices
from p2p.loops.spot_notices import LEAST_NOTICE_SECONDS, PROVIDERS, SpotNoticeLoop
from p2p.node.worker import _notice_seconds
from tests.support.servers.metadata_mock import azure_event, metadata_service

each_provider = pytest.mark.parametrize("provider", PROVIDERS)


@pytest.fixture
def metadata(monkeypatch):
    monkeypatch.setattr(spot_notices, "REQUEST_SECONDS", 600)
    with metadata_service() as service:
        yield service


class Watch:
    def __init__(self, provider, endpoint, **fields):
        self.notices, self.breaches = [], {}
        alerts = SimpleNamespace(reconcile=lambda _, breaches, *a, **k: setattr(self, "breaches", breaches))
        settings = SpotNoticeSettings(provider=provider, endpoint=endpoint, **fields)
        self.loop = SpotNoticeLoop(settings, lambda seconds, why: self.notices.append(seconds), alerts, lambda: 0)

    async def turns(self, count=2):
        for _ in range(count):
            await self.loop.turn()
        return self.notices


@each_provider
async def test_a_notice_is_passed_on_once_with_its_time(metadata, provider):
    watch = Watch(provider, metadata.url)
    assert (await watch.turns(), watch.loop.errors) == ([], 0)
    metadata.reclaimed_at = time.time() + 3_600
    (seconds,) = await watch.turns()
    assert seconds == 30 if provider == "gcp" else 3_000 < seconds <= 3_600


@each_provider
@pytest.mark.parametrize("length", [10, 120])
async def test_configured_length_counts_unless_the_notice_has_a_time(metadata, provider, length):
    metadata.reclaimed_at = time.time() + 3_600
    (seconds,) = await Watch(provider, metadata.url, notice_seconds=length).turns()
    assert seconds == length if provider == "gcp" else 3_000 < seconds <= 3_600


@pytest.mark.parametrize(
    ("fields", "seconds"),
    [({"provider": "gcp"}, 30), ({"provider": "aws"}, 120), ({"provider": "gcp", "notice_seconds": 120}, 120)],
)
def test_saves_are_compared_with_the_length_of_the_notice(fields, seconds):
    assert _notice_seconds(SimpleNamespace(spot_notices=SpotNoticeSettings(**fields))) == seconds


async def test_an_expired_aws_token_is_replaced(metadata):
    watch = Watch("aws", metadata.url)
    await watch.turns()
    metadata.token, metadata.reclaimed_at = "second", time.time() - 1
    assert await watch.turns() == [LEAST_NOTICE_SECONDS]


async def test_azure_reboots_and_the_events_of_other_machines_are_ignored(metadata):
    metadata.events = [azure_event("Reboot", "pool_3", time.time()), azure_event("Preempt", "pool_30", time.time())]
    watch = Watch("azure", metadata.url)
    assert await watch.turns() == []
    metadata.events.append(azure_event("Terminate", "POOL_3", None))
    assert await watch.turns() == [LEAST_NOTICE_SECONDS]


@each_provider
@pytest.mark.parametrize("response", [(200, "<html>"), (200, "[1]"), (200, "{}"), (302, ""), (404, ""), (503, "")])
async def test_any_other_response_is_no_notice_and_raises_an_alert(metadata, monkeypatch, provider, response):
    monkeypatch.setattr(spot_notices, "ALERT_AFTER_SECONDS", 0)
    watch, metadata.override = Watch(provider, metadata.url), response
    assert await watch.turns() == []
    assert metadata.url in watch.breaches["spot_notices"]


async def test_alert_clears_when_the_service_responds(metadata, monkeypatch):
    monkeypatch.setattr(spot_notices, "ALERT_AFTER_SECONDS", 0)
    monkeypatch.setenv("http_proxy", f"{metadata.url}/as-a-proxy")
    watch, metadata.override = Watch("gcp", metadata.url), (503, "")
    await watch.turns()
    metadata.override = None
    await watch.turns()
    assert watch.breaches == {}


def test_notices_are_off_by_default():
    assert SpotNoticeSettings().provider is None


@pytest.mark.parametrize("fields", [{"endpoint": "http://127.0.0.1:1"}, {"provider": "aws", "endpoint": "127.0.0.1"}])
def test_an_endpoint_needs_a_provider_and_a_scheme(fields):
    with pytest.raises(ValidationError, match="endpoint"):
        SpotNoticeSettings(**fields)


@pytest.mark.parametrize(("provider", "length"), [(None, 120), ("gcp", 0), ("gcp", float("nan")), ("gcp", 1e9)])
def test_a_length_needs_a_provider_and_a_usable_value(provider, length):
    with pytest.raises(ValidationError, match="notice_seconds"):
        SpotNoticeSettings(provider=provider, notice_seconds=length)
