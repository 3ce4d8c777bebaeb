"""Idle or rejected TLS connections cannot block other clients or hide log lines."""

from __future__ import annotations

import asyncio
import socket
import ssl

import pytest

from p2p.api.server import listener, tls_listener
from tests.support.patience import HUNG


class Greeting(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.transport.write(b"hello")
        self.transport.close()


async def test_oldest_incomplete_handshake_is_closed_at_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_listener, "MAX_HANDSHAKES", 2)
    said: list[str] = []
    port = socket.create_server(("127.0.0.1", 0))
    trust = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    door = tls_listener.TlsListener(port, Greeting, trust, log_refusal=lambda _, sentence: said.append(sentence))
    door.open()
    callers = [await asyncio.open_connection(*port.getsockname()) for _ in range(3)]
    (oldest, _), _, (newest, speak) = callers
    try:
        async with asyncio.timeout(HUNG):
            speak.write(b"GET")
            assert await newest.read() == b"hello"
            assert await oldest.read() == b""
    finally:
        for _, writer in callers:
            writer.close()
        await door.close()
    assert said[0] == "2 TLS handshakes are incomplete; the newest is from 127.0.0.1"


def test_rejections_are_rate_limited_per_cause(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level("INFO", logger=listener.log.name):
        for _ in range(3):
            for cause in ("plain", "expired"):
                listener._log_refusal(cause, f"refused 10.0.0.1: {cause}")
    assert caplog.messages == ["refused 10.0.0.1: plain", "refused 10.0.0.1: expired"]
