"""The stall-tolerant clock that async tests use."""

from __future__ import annotations

import asyncio
import socket
import threading
import time

import pytest


def stand_still(seconds: float) -> None:
    threading.Event().wait(seconds)


async def test_a_stall_does_not_use_up_a_time_limit() -> None:
    receiver, other = socket.socketpair()
    with receiver, other:
        receiver.setblocking(False)
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(0.5):
            stand_still(0.6)
            loop.call_soon(other.send, b"x")
            assert await loop.sock_recv(receiver, 1) == b"x"


async def test_a_time_limit_still_expires_and_not_early() -> None:
    began = time.monotonic()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(asyncio.Event().wait(), 0.1)
    assert time.monotonic() - began >= 0.1


@pytest.mark.wall_clock
async def test_wall_clock_marker_selects_the_real_clock() -> None:
    loop = asyncio.get_running_loop()
    began = loop.time()
    stand_still(0.1)
    assert loop.time() - began >= 0.1
