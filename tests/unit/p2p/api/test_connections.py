"""What a client that keeps its connections must be told."""

from __future__ import annotations

from pathlib import Path

from tests.unit.p2p.api.boxes import boxes


async def test_a_connection_that_ends_after_a_body_that_cannot_be_read_says_so(tmp_path: Path) -> None:
    """Else the next request over it is reset."""
    head = b"POST /jobs HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: 5\r\n"
    async with boxes(tmp_path, "a") as only:
        told = await only.a.raw(head + b"Content-Encoding: gzip\r\n\r\nplain")
    assert told.startswith(b"HTTP/1.1 400 ") and b"\r\nConnection: close\r\n" in told
