"""Keep-alive handling."""

from __future__ import annotations

from pathlib import Path

from tests.unit.p2p.api.boxes import boxes


async def test_unreadable_body_gets_connection_close(tmp_path: Path) -> None:
    """Otherwise the client's next request on the connection would be reset."""
    head = b"POST /jobs HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: 5\r\n"
    async with boxes(tmp_path, "a") as only:
        told = await only.a.raw(head + b"Content-Encoding: gzip\r\n\r\nplain")
    assert told.startswith(b"HTTP/1.1 400 ") and b"\r\nConnection: close\r\n" in told
